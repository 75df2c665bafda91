//! Validates container options (other than image and command) and a task's resource limits.

use super::Rejection;
use super::validate::{invalid, is_path};
use crate::model::{
    Bounds, Device, LOG_DRIVERS, LogDriver, RuntimeOptions, Seccomp, Ulimit, Userns, is_namespaced,
    parse_cdi_name,
};
use crate::util::spelling::{sanitize_for_display, typo_hint};

/// Maximum number of entries in each list of container options.
const ENTRIES_MAX: usize = 256;
/// Maximum length of a string in the container options, in bytes.
const TEXT_MAX: usize = 4096;
/// Minimum shared memory size: one page.
const SHM_BYTES_MIN: u64 = 4096;
/// Maximum length of a domain name in the kernel, in bytes.
const DOMAINNAME_MAX: usize = 64;

/// The names in capabilities(7), without the `CAP_` prefix, and `ALL`.
const CAPABILITIES: &str = "\
    ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE \
    DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD \
    NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN \
    SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME \
    SYS_TTY_CONFIG WAKE_ALARM";

fn check_capability(name: &str) -> Result<(), Rejection> {
    let upper = name.to_ascii_uppercase();
    let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
    if CAPABILITIES.split(' ').any(|known| known == bare) {
        return Ok(());
    }
    invalid(format!(
        "unknown capability `{}`{}",
        sanitize_for_display(name),
        typo_hint(bare, CAPABILITIES.split(' '))
    ))
}

pub(super) fn check_container_options(profile: &RuntimeOptions) -> Result<(), Rejection> {
    let RuntimeOptions { groups, hosts, dns, cap_add, cap_drop, sysctls, ulimits, devices, .. } = profile;
    for (field_name, count) in [
        ("groups", groups.len()),
        ("hosts", hosts.len()),
        ("dns", dns.servers.len() + dns.search.len() + dns.options.len()),
        ("capabilities", cap_add.len() + cap_drop.len()),
        ("sysctls", sysctls.len()),
        ("devices", devices.len()),
    ] {
        if count > ENTRIES_MAX {
            return invalid(format!("{field_name}: too many entries (maximum {ENTRIES_MAX})"));
        }
    }
    let names = hosts.iter().map(|(name, _)| name);
    let tokens = groups.iter().chain(names).chain(&dns.search).chain(&dns.options);
    let domainname = Some(&profile.domainname).filter(|name| !name.is_empty());
    if let Some(token) =
        tokens.chain(domainname).chain(cap_add).chain(cap_drop).find(|token| !is_token(token))
    {
        return invalid(format!(
            "`{}`: names of groups, hosts, domains, DNS options and capabilities must not contain spaces",
            sanitize_for_display(token)
        ));
    }
    cap_add.iter().chain(cap_drop).try_for_each(|name| check_capability(name))?;
    for (name, value) in sysctls {
        if !is_namespaced(name) {
            return invalid(format!(
                "sysctl `{}` is not namespaced; the allowed sysctls are net.*, fs.mqueue.*, \
                kernel.shm*, kernel.msg* and kernel.sem",
                sanitize_for_display(name)
            ));
        }
        if value.len() > TEXT_MAX || value.contains(['\0', '\n']) {
            return invalid(format!("sysctl {name}: the value must be a single line of at most 4096 bytes"));
        }
    }
    for (name, Ulimit { soft, hard }) in ulimits {
        if !Ulimit::NAMES.contains(&name.as_str()) {
            return invalid(format!(
                "unknown ulimit `{}`; valid names: {}",
                sanitize_for_display(name),
                Ulimit::NAMES.join(", ")
            ));
        }
        if soft > hard {
            return invalid(format!("ulimit {name}: the soft limit {soft} exceeds the hard limit {hard}"));
        }
    }
    for device in devices {
        let Device { source, target, access } = device;
        if device.is_cdi() {
            if parse_cdi_name(source).is_none() || !target.is_empty() || !access.is_empty() {
                return invalid(format!(
                    "device: `{}` is neither an absolute path nor a CDI name such as vendor.com/class=name",
                    sanitize_for_display(source)
                ));
            }
            continue;
        }
        if let Some(path) = [source, target].into_iter().find(|path| !is_path(path)) {
            return invalid(format!("device: `{}` is not an absolute path", path.escape_debug()));
        }
        if access.is_empty() || access.chars().any(|c| !"rwm".contains(c)) {
            return invalid(format!(
                "device {source}: invalid permissions `{access}`; use a combination of r, w and m"
            ));
        }
    }
    if profile.domainname.len() > DOMAINNAME_MAX {
        return invalid(format!("domainname: must not exceed {DOMAINNAME_MAX} bytes"));
    }
    if profile.shm_bytes.is_some_and(|bytes| bytes < SHM_BYTES_MIN) {
        return invalid(format!("shm size: must be at least {SHM_BYTES_MIN} bytes"));
    }
    if !(-1000..=1000).contains(&profile.oom_score_adj) {
        return invalid(format!("oom score: {} is not between -1000 and 1000", profile.oom_score_adj));
    }
    if let Seccomp::Custom(text) = &profile.seccomp
        && text.len() > Seccomp::TEXT_MAX
    {
        return invalid(format!("seccomp: the profile must not exceed {} bytes", Seccomp::TEXT_MAX));
    }
    if profile.apparmor.len() > 255 || !profile.apparmor.bytes().all(|byte| byte.is_ascii_graphic()) {
        return invalid(format!(
            "apparmor: invalid profile name `{}`",
            sanitize_for_display(&profile.apparmor)
        ));
    }
    if profile.userns == Userns::Auto && (profile.privileged || profile.host_pid || profile.host_ipc) {
        return invalid(
            "userns auto: a container with a user namespace cannot be privileged or use the host PID or IPC namespace",
        );
    }
    if profile.host_ipc {
        if profile.shm_bytes.is_some() {
            return invalid(
                "shm size: cannot be set for a container in the host IPC namespace, which shares the node's /dev/shm",
            );
        }
        let is_ipc = |name: &&String| !name.starts_with("net.") && *name != "kernel.domainname";
        if let Some(name) = sysctls.keys().find(is_ipc) {
            return invalid(format!(
                "sysctl {name}: not allowed in the host IPC namespace, because it would affect the node"
            ));
        }
    }
    validate_log_driver(&profile.log)
}

fn validate_log_driver(log: &LogDriver) -> Result<(), Rejection> {
    let name = log.name.as_deref().unwrap_or("local");
    if !LOG_DRIVERS.contains(&name) {
        return invalid(format!(
            "unknown log driver `{}`; supported drivers: {}",
            sanitize_for_display(name),
            LOG_DRIVERS.join(", ")
        ));
    }
    let supported = log_options(name);
    for (option, value) in &log.options {
        if !supported.contains(&option.as_str()) && !LogDriver::ATTRIBUTE_OPTIONS.contains(&option.as_str()) {
            let supported = if supported.is_empty() { "none".into() } else { supported.join(", ") };
            return invalid(format!(
                "unknown log option `{}` for driver {name}; supported options: {supported}",
                sanitize_for_display(option)
            ));
        }
        let is_valid = match option.as_str() {
            "max-size" => parse_log_size(value).is_some_and(|bytes| bytes >= LOG_BYTES_MIN),
            "max-file" => value.parse::<u32>().is_ok_and(|count| (1..=LOG_FILES_MAX).contains(&count)),
            "compress" => ["true", "false"].contains(&value.as_str()),
            _ => is_token(value),
        };
        if !is_valid {
            return invalid(format!(
                "log option {option}: invalid value `{}`; max-size must be at least 64k (such as 10m), max-file 1 to \
                {LOG_FILES_MAX}, and compress true or false",
                sanitize_for_display(value)
            ));
        }
    }
    Ok(())
}

/// The options that a log driver supports.
pub fn log_options(driver: &str) -> &'static [&'static str] {
    match driver {
        "local" | "json-file" => &["max-size", "max-file", "compress"],
        "journald" => &["tag"],
        _ => &[],
    }
}

/// Minimum size of a log file. Together with [`LOG_FILES_MAX`] it limits the cost of rotation, which renames every file
/// while the container's writes are blocked.
pub const LOG_BYTES_MIN: u64 = 64 << 10;
/// Maximum number of files per log; see [`LOG_BYTES_MIN`].
pub const LOG_FILES_MAX: u32 = 100;

/// Parses `10m`, `100kb`, `1GiB` or a number of bytes.
pub fn parse_log_size(text: &str) -> Option<u64> {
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

/// The range of huge page sizes across all supported machines.
const HUGE_PAGE_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=16 << 30;

pub(super) fn validate_limits(bounds: &Bounds) -> Result<(), Rejection> {
    let Bounds { pids: _, swap: _, io_weight, io, huge_pages, layer_bytes } = bounds;
    if *layer_bytes == Some(0) {
        return invalid("storage: the limit must be greater than 0; omit it for no limit");
    }
    if *io_weight != 0 && !(10..=1000).contains(io_weight) {
        return invalid(format!("io weight: {io_weight} is not between 10 and 1000"));
    }
    if io.len() > ENTRIES_MAX {
        return invalid(format!("io limits: too many devices (maximum {ENTRIES_MAX})"));
    }
    for (index, bound) in io.iter().enumerate() {
        if !is_path(&bound.device) {
            return invalid(format!("io limit: `{}` is not an absolute path", bound.device.escape_debug()));
        }
        if io[..index].iter().any(|other| other.device == bound.device) {
            return invalid(format!("io limit: duplicate device {}", bound.device));
        }
    }
    if huge_pages.len() > ENTRIES_MAX {
        return invalid(format!("huge page limits: too many page sizes (maximum {ENTRIES_MAX})"));
    }
    for (size, bytes) in huge_pages {
        if !size.is_power_of_two() || !HUGE_PAGE_BYTES.contains(size) {
            return invalid(format!(
                "huge page limit: invalid page size of {size} bytes; most machines support 2MB"
            ));
        }
        if bytes % size != 0 {
            return invalid(format!(
                "huge page limit: {bytes} bytes is not a multiple of the page size ({size} bytes)"
            ));
        }
    }
    Ok(())
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.len() <= TEXT_MAX && !text.chars().any(|c| c.is_whitespace() || c.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(change: impl FnOnce(&mut RuntimeOptions)) -> String {
        let mut profile = RuntimeOptions::default();
        change(&mut profile);
        check_container_options(&profile).expect_err("it makes no sense").to_string()
    }

    #[test]
    fn an_invalid_option_is_rejected_by_name() {
        let pair = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        assert!(rejected(|p| p.sysctls = pair("kernel.panic", "1")).contains("`kernel.panic`"));
        let limit = Ulimit { soft: 2, hard: 1 };
        assert!(rejected(|p| p.ulimits = [("nofile".to_owned(), limit)].into()).contains("exceeds the hard"));
        assert!(rejected(|p| p.ulimits = [("files".to_owned(), limit)].into()).contains("valid names: core"));
        let device = |access: &str| Device {
            source: "/dev/fuse".into(),
            target: "/dev/fuse".into(),
            access: access.into(),
        };
        assert!(rejected(|p| p.devices = vec![device("rx")]).contains("invalid permissions `rx`"));
        assert!(
            rejected(|p| p.devices = vec![Device::from_cdi_name("gpu=0")]).contains("vendor.com/class=name")
        );
        assert!(rejected(|p| p.groups = vec!["a b".into()]).contains("not contain spaces"));
        assert!(rejected(|p| p.domainname = "a b".into()).contains("not contain spaces"));
        assert!(rejected(|p| p.domainname = "a".repeat(65)).contains("not exceed 64"));
        assert!(rejected(|p| p.shm_bytes = Some(1)).contains("shm size"));
        assert!(rejected(|p| p.seccomp = Seccomp::Custom("x".repeat(65_537))).contains("not exceed 65536"));
        assert!(rejected(|p| p.apparmor = "a\nb".into()).contains("invalid profile name"));
        let log = |name: &str, options| LogDriver { name: Some(name.into()), options };
        assert!(rejected(|p| p.log = log("syslog", Default::default())).contains("supported drivers: local"));
        assert!(
            rejected(|p| p.log = log("none", pair("max-size", "1m"))).contains("supported options: none")
        );
        for (option, value) in
            [("max-size", "1x"), ("max-size", "63k"), ("max-file", "101"), ("max-file", "0")]
        {
            assert!(
                rejected(|p| p.log = log("local", pair(option, value))).contains("invalid value"),
                "{value}"
            );
        }
        let log = log("local", pair("max-size", "1m"));
        check_container_options(&RuntimeOptions {
            log,
            devices: vec![device("rwm"), Device::from_cdi_name("nvidia.com/gpu=0")],
            ..RuntimeOptions::default()
        })
        .expect("it does");
    }

    #[test]
    fn an_option_is_rejected_until_all_managers_know_it() {
        use crate::admission::Request;
        use crate::testing::{Testbed, init, spec};

        let mut testbed = Testbed::new();
        let bootstrap_node = crate::admission::bootstrap_ids(init().id_seed).1;
        let mut mail = spec("mail", 1);
        std::sync::Arc::make_mut(&mut mail.task).containers[0].options.domainname = "example.org".into();
        let create = Request::CreateService { spec: mail, networks: Vec::new() };
        testbed.alter(bootstrap_node, |node| node.description.level = 5);
        testbed.tick();
        assert!(testbed.message(&create).contains("(feature level 5, required: 6)"));
        testbed.alter(bootstrap_node, |node| node.description.level = 6);
        testbed.tick();
        assert_eq!(testbed.message(&create), "done");
    }

    #[test]
    fn huge_page_limits_are_multiples_of_a_valid_page_size() {
        let of = |size, bytes| {
            validate_limits(&Bounds { huge_pages: [(size, bytes)].into(), ..Bounds::default() })
        };
        of(2 << 20, 64 << 20).expect("it makes sense");
        of(1 << 30, 0).expect("none may be used");
        for (size, bytes) in [(3 << 20, 3 << 20), (4096, 4096), (0, 0), (1 << 40, 1 << 40)] {
            assert!(
                of(size, bytes).expect_err("no such size").to_string().contains("invalid page size"),
                "{size}"
            );
        }
        assert!(
            of(2 << 20, 3 << 20)
                .expect_err("half a page")
                .to_string()
                .contains("not a multiple of the page size")
        );
    }

    #[test]
    fn sizes_of_logs_have_units() {
        assert_eq!(parse_log_size("10m"), Some(10 << 20));
        assert_eq!(parse_log_size("4K"), Some(4096));
        assert_eq!(parse_log_size("17"), Some(17));
        for text in ["", "m", "-1", "1t", "99999999999999999999g", "18446744073709551615g"] {
            assert_eq!(parse_log_size(text), None, "{text}");
        }
    }
}
