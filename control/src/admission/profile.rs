//! Checks a container's profile (its options besides image and command) and a task's resource limits.

use super::Refused;
use super::validate::{invalid, is_path};
use crate::model::{
    Bounds, Device, LOG_DRIVERS, LogDriver, Profile, Seccomp, Ulimit, Userns, cdi_name, is_namespaced,
};
use crate::spelling::shown;

/// Maximum number of entries of each kind in a profile.
const EACH_MAX: usize = 256;
/// Maximum length of a text in a profile, in bytes.
const TEXT_MAX: usize = 4096;
/// The smallest shared memory, one page.
const SHM_BYTES_MIN: u64 = 4096;
/// Maximum length of a domain name in the kernel, in bytes.
const DOMAINNAME_MAX: usize = 64;

pub(super) fn check(profile: &Profile) -> Result<(), Refused> {
    let Profile { groups, hosts, dns, cap_add, cap_drop, sysctls, ulimits, devices, .. } = profile;
    for (what, count) in [
        ("groups", groups.len()),
        ("hosts", hosts.len()),
        ("dns", dns.servers.len() + dns.search.len() + dns.options.len()),
        ("capabilities", cap_add.len() + cap_drop.len()),
        ("sysctls", sysctls.len()),
        ("devices", devices.len()),
    ] {
        if count > EACH_MAX {
            return invalid(format!("{what}: more than {EACH_MAX} are not possible"));
        }
    }
    let names = hosts.iter().map(|(name, _)| name);
    let words = groups.iter().chain(names).chain(&dns.search).chain(&dns.options);
    let domainname = Some(&profile.domainname).filter(|name| !name.is_empty());
    if let Some(word) = words.chain(domainname).chain(cap_add).chain(cap_drop).find(|word| !is_word(word)) {
        return invalid(format!(
            "`{}`: names of groups, hosts, domains, DNS options and capabilities hold no spaces",
            shown(word)
        ));
    }
    for (name, value) in sysctls {
        if !is_namespaced(name) {
            return invalid(format!(
                "sysctl `{}`: this is not a setting of a container's own namespaces; such are net.*, fs.mqueue.*, and \
                 kernel.shm*, kernel.msg* and kernel.sem",
                shown(name)
            ));
        }
        if value.len() > TEXT_MAX || value.contains(['\0', '\n']) {
            return invalid(format!("sysctl {name}: its value is one line"));
        }
    }
    for (name, Ulimit { soft, hard }) in ulimits {
        if !Ulimit::NAMES.contains(&name.as_str()) {
            return invalid(format!(
                "ulimit `{}`: there is none; there are {}",
                shown(name),
                Ulimit::NAMES.join(", ")
            ));
        }
        if soft > hard {
            return invalid(format!("ulimit {name}: the soft limit {soft} is above the hard one {hard}"));
        }
    }
    for device in devices {
        let Device { source, target, access } = device;
        if device.is_cdi() {
            if cdi_name(source).is_none() || !target.is_empty() || !access.is_empty() {
                return invalid(format!(
                    "device: `{}` is neither an absolute path nor a name as in vendor.com/class=name",
                    shown(source)
                ));
            }
            continue;
        }
        if let Some(path) = [source, target].into_iter().find(|path| !is_path(path)) {
            return invalid(format!("device: `{}` is not an absolute path", path.escape_debug()));
        }
        if access.is_empty() || access.chars().any(|c| !"rwm".contains(c)) {
            return invalid(format!("device {source}: `{access}` is no access; write some of r, w and m"));
        }
    }
    if profile.domainname.len() > DOMAINNAME_MAX {
        return invalid(format!("domainname: more than {DOMAINNAME_MAX} bytes are not possible"));
    }
    if profile.shm_bytes.is_some_and(|bytes| bytes < SHM_BYTES_MIN) {
        return invalid(format!("shm size: less than {SHM_BYTES_MIN} bytes are not possible"));
    }
    if !(-1000..=1000).contains(&profile.oom_score_adj) {
        return invalid(format!("oom score: {} does not lie between -1000 and 1000", profile.oom_score_adj));
    }
    if let Seccomp::Custom(text) = &profile.seccomp
        && text.len() > Seccomp::TEXT_MAX
    {
        return invalid(format!("seccomp: a profile has at most {} bytes", Seccomp::TEXT_MAX));
    }
    if profile.apparmor.len() > 255 || !profile.apparmor.bytes().all(|byte| byte.is_ascii_graphic()) {
        return invalid(format!("apparmor: `{}` is not the name of a profile", shown(&profile.apparmor)));
    }
    if profile.userns == Userns::Auto && (profile.privileged || profile.host_pid || profile.host_ipc) {
        return invalid(
            "userns auto: a container with its own users cannot be privileged, or share its node's pid or ipc",
        );
    }
    if profile.host_ipc {
        if profile.shm_bytes.is_some() {
            return invalid(
                "shm size: a container that shares its node's ipc also shares its /dev/shm; leave it out",
            );
        }
        let is_ipc = |name: &&String| !name.starts_with("net.") && *name != "kernel.domainname";
        if let Some(name) = sysctls.keys().find(is_ipc) {
            return invalid(format!(
                "sysctl {name}: it would change the node, whose ipc the container shares"
            ));
        }
    }
    log(&profile.log)
}

fn log(log: &LogDriver) -> Result<(), Refused> {
    let name = log.name.as_deref().unwrap_or("local");
    if !LOG_DRIVERS.contains(&name) {
        return invalid(format!(
            "log driver `{}`: there is none; there are {}",
            shown(name),
            LOG_DRIVERS.join(", ")
        ));
    }
    let known = log_options(name);
    for (option, value) in &log.options {
        if !known.contains(&option.as_str()) && !LogDriver::ATTRIBUTE_OPTIONS.contains(&option.as_str()) {
            let known = if known.is_empty() { "none".into() } else { known.join(", ") };
            return invalid(format!("log option `{}`: the driver {name} has {known}", shown(option)));
        }
        let good = match option.as_str() {
            "max-size" => log_bytes(value).is_some_and(|bytes| bytes >= LOG_BYTES_MIN),
            "max-file" => value.parse::<u32>().is_ok_and(|count| (1..=LOG_FILES_MAX).contains(&count)),
            "compress" => ["true", "false"].contains(&value.as_str()),
            _ => is_word(value),
        };
        if !good {
            return invalid(format!(
                "log option {option}: `{}` makes no sense; max-size is 64k or more, such as 10m, max-file 1 to \
                 {LOG_FILES_MAX}, compress true or false",
                shown(value)
            ));
        }
    }
    Ok(())
}

/// The options that a log driver has.
pub fn log_options(driver: &str) -> &'static [&'static str] {
    match driver {
        "local" | "json-file" => &["max-size", "max-file", "compress"],
        "journald" => &["tag"],
        _ => &[],
    }
}

/// Smallest size of a log file. Together with [`LOG_FILES_MAX`] it limits the cost of rotation: a full log
/// renames every file while the container's writes wait.
pub const LOG_BYTES_MIN: u64 = 64 << 10;
/// Largest number of files of a log; see [`LOG_BYTES_MIN`].
pub const LOG_FILES_MAX: u32 = 100;

/// Parses `10m`, `100kb`, `1GiB` or a number of bytes.
pub fn log_bytes(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let lower = lower.strip_suffix("ib").or(lower.strip_suffix('b')).unwrap_or(&lower);
    let (digits, shift) = match lower.strip_suffix(['k', 'm', 'g']) {
        Some(digits) if lower.ends_with('k') => (digits, 10),
        Some(digits) if lower.ends_with('m') => (digits, 20),
        Some(digits) => (digits, 30),
        None => (lower, 0),
    };
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// Sizes of huge pages that some machine supports.
const HUGE_PAGE_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=16 << 30;

pub(super) fn bounds(bounds: &Bounds) -> Result<(), Refused> {
    let Bounds { pids: _, swap: _, io_weight, io, huge_pages, layer_bytes } = bounds;
    if *layer_bytes == Some(0) {
        return invalid(
            "storage: a container needs some room for its own files; leave the limit out for any",
        );
    }
    if *io_weight != 0 && !(10..=1000).contains(io_weight) {
        return invalid(format!("io weight: {io_weight} does not lie between 10 and 1000"));
    }
    if io.len() > EACH_MAX {
        return invalid(format!("io limits: more than {EACH_MAX} devices are not possible"));
    }
    for (index, bound) in io.iter().enumerate() {
        if !is_path(&bound.device) {
            return invalid(format!("io limit: `{}` is not an absolute path", bound.device.escape_debug()));
        }
        if io[..index].iter().any(|other| other.device == bound.device) {
            return invalid(format!("io limit: {} is given twice", bound.device));
        }
    }
    if huge_pages.len() > EACH_MAX {
        return invalid(format!("limits of huge pages: more than {EACH_MAX} sizes are not possible"));
    }
    for (size, bytes) in huge_pages {
        if !size.is_power_of_two() || !HUGE_PAGE_BYTES.contains(size) {
            return invalid(format!(
                "limit of huge pages: there are none of {size} bytes; most machines have 2MB"
            ));
        }
        if bytes % size != 0 {
            return invalid(format!(
                "limit of huge pages: {bytes} bytes are not a number of pages of {size} bytes"
            ));
        }
    }
    Ok(())
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.len() <= TEXT_MAX && !text.chars().any(|c| c.is_whitespace() || c.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut Profile)) -> String {
        let mut profile = Profile::default();
        change(&mut profile);
        check(&profile).expect_err("it makes no sense").to_string()
    }

    #[test]
    fn an_invalid_option_is_refused_by_name() {
        let pair = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        assert!(refused(|p| p.sysctls = pair("kernel.panic", "1")).contains("`kernel.panic`"));
        let limit = Ulimit { soft: 2, hard: 1 };
        assert!(refused(|p| p.ulimits = [("nofile".to_owned(), limit)].into()).contains("above the hard"));
        assert!(refused(|p| p.ulimits = [("files".to_owned(), limit)].into()).contains("there are core"));
        let device = |access: &str| Device {
            source: "/dev/fuse".into(),
            target: "/dev/fuse".into(),
            access: access.into(),
        };
        assert!(refused(|p| p.devices = vec![device("rx")]).contains("`rx` is no access"));
        assert!(refused(|p| p.devices = vec![Device::named("gpu=0")]).contains("vendor.com/class=name"));
        assert!(refused(|p| p.groups = vec!["a b".into()]).contains("no spaces"));
        assert!(refused(|p| p.domainname = "a b".into()).contains("no spaces"));
        assert!(refused(|p| p.domainname = "a".repeat(65)).contains("more than 64"));
        assert!(refused(|p| p.shm_bytes = Some(1)).contains("shm size"));
        assert!(refused(|p| p.seccomp = Seccomp::Custom("x".repeat(65_537))).contains("at most 65536"));
        assert!(refused(|p| p.apparmor = "a\nb".into()).contains("not the name of a profile"));
        let log = |name: &str, options| LogDriver { name: Some(name.into()), options };
        assert!(refused(|p| p.log = log("syslog", Default::default())).contains("there are local"));
        assert!(refused(|p| p.log = log("none", pair("max-size", "1m"))).contains("has none"));
        for (option, value) in
            [("max-size", "1x"), ("max-size", "63k"), ("max-file", "101"), ("max-file", "0")]
        {
            assert!(
                refused(|p| p.log = log("local", pair(option, value))).contains("makes no sense"),
                "{value}"
            );
        }
        let log = log("local", pair("max-size", "1m"));
        check(&Profile {
            log,
            devices: vec![device("rwm"), Device::named("nvidia.com/gpu=0")],
            ..Profile::default()
        })
        .expect("it does");
    }

    #[test]
    fn an_option_is_refused_until_all_managers_know_it() {
        use crate::admission::Request;
        use crate::testing::{Testbed, init, spec};

        let mut testbed = Testbed::new();
        let founder = crate::admission::first_ids(init().id_seed).1;
        let mut mail = spec("mail", 1);
        std::sync::Arc::make_mut(&mut mail.task).containers[0].profile.domainname = "example.org".into();
        let create = Request::CreateService { spec: mail, networks: Vec::new() };
        testbed.alter(founder, |node| node.description.level = 5);
        testbed.tick();
        assert!(testbed.words(&create).contains("(level 5, and they need 6)"));
        testbed.alter(founder, |node| node.description.level = 6);
        testbed.tick();
        assert_eq!(testbed.words(&create), "done");
    }

    #[test]
    fn huge_pages_are_of_a_size_and_whole() {
        let of = |size, bytes| bounds(&Bounds { huge_pages: [(size, bytes)].into(), ..Bounds::default() });
        of(2 << 20, 64 << 20).expect("it makes sense");
        of(1 << 30, 0).expect("none may be used");
        for (size, bytes) in [(3 << 20, 3 << 20), (4096, 4096), (0, 0), (1 << 40, 1 << 40)] {
            assert!(
                of(size, bytes).expect_err("no such size").to_string().contains("there are none"),
                "{size}"
            );
        }
        assert!(of(2 << 20, 3 << 20).expect_err("half a page").to_string().contains("not a number of pages"));
    }

    #[test]
    fn sizes_of_logs_have_units() {
        assert_eq!(log_bytes("10m"), Some(10 << 20));
        assert_eq!(log_bytes("4K"), Some(4096));
        assert_eq!(log_bytes("17"), Some(17));
        for text in ["", "m", "-1", "1t", "99999999999999999999g", "18446744073709551615g"] {
            assert_eq!(log_bytes(text), None, "{text}");
        }
    }
}
