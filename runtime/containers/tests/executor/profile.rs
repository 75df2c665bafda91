//! Tests of a container's privileges, user and options.

use super::bench::{Bench, Claim, claims};
use rswarm_containers::executor::{Error, NetworkTraffic};
use rswarm_control::model::{Device, Seccomp, Ulimit};
use rswarm_shim::cgroup::CgroupLayout;
use rswarm_shim::protocol::CONFIG_FILE;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub const CLAIMS: &[Claim] = claims![
    the_default_profile_holds_inside,
    dangerous_system_calls_are_rejected,
    a_capability_allows_its_system_calls,
    a_users_policy_replaces_the_default_one,
    a_32_bit_program_runs,
    a_program_whose_file_asks_for_a_capability_runs,
    the_user_is_looked_up_in_the_image,
    a_network_namespace_is_joined,
    a_container_on_its_nodes_network_sees_the_nodes_interfaces_and_names,
    names_are_generated,
    a_domain_completes_the_hostname,
    privileges_are_given_only_when_asked_for,
    options_of_a_container_hold_inside,
    annotations_are_in_the_specification,
    a_device_gives_only_the_requested_access,
    invalid_devices_and_settings_of_the_machine_are_rejected,
];

fn restricts_devices() -> bool {
    CgroupLayout::detect(Path::new("/sys/fs/cgroup")).is_some_and(|layout| layout.restricts_devices())
}

fn the_default_profile_holds_inside(bench: &mut Bench) {
    let request = bench.request(&["profile"]);
    let output = bench.succeeds(request);
    let has =
        |line: &str| assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    // Docker's default capabilities, without `MKNOD` if device access is unrestricted.
    let capabilities = if restricts_devices() { "00000000a80425fb" } else { "00000000a00425fb" };
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        has(&format!("{set}: {capabilities}"));
    }
    has("CapInh: 0000000000000000");
    has("CapAmb: 0000000000000000");
    has("NoNewPrivs: 1");
    has("Seccomp: 2");
    has("pid 1");
    has("fds 0 1 2");
    has("interfaces lo");
    for path in ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/proc/interrupts"] {
        has(&format!("empty or absent {path}"));
    }
    has("no entries in /sys/firmware");
    for path in ["/proc/sys/kernel/hostname", "/proc/sysrq-trigger", "/sys/kernel/uevent_seqnum"] {
        has(&format!("cannot write {path}"));
    }
    for path in ["/dev/mem", "/dev/kmsg", "/dev/loop-control", "/dev/kvm"] {
        has(&format!("cannot open {path}"));
    }
    for path in ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/ptmx"] {
        has(&format!("can open {path}"));
    }
    has("port 80 can be bound");
    has("cannot use a new device node");
    let mut request = bench.request(&["profile"]);
    request.user = "web".into();
    let (_, output) = bench.run(request);
    assert!(
        output.contains("port 80 can be bound") && output.contains("CapEff: 0000000000000000"),
        "{output}"
    );
}

fn dangerous_system_calls_are_rejected(bench: &mut Bench) {
    let request = bench.request(&["calls"]);
    let output = bench.succeeds(request);
    assert!(output.lines().count() > 20);
    for line in output.lines() {
        let expected =
            if line.starts_with("clone3") || line.starts_with("unknown") { "ENOSYS" } else { "EPERM" };
        assert!(line.ends_with(expected), "{line}");
    }
}

fn a_capability_allows_its_system_calls(bench: &mut Bench) {
    let mut request = bench.request(&["grasp"]);
    request.options.cap_add = vec!["SYS_ADMIN".into()];
    let output = bench.succeeds(request);
    assert!(output.starts_with("mount ok\nhostname ok\n"), "{output}");
    let request = bench.request(&["grasp"]);
    assert!(bench.run(request).1.starts_with("mount EPERM\nhostname EPERM\n"));
}

fn a_users_policy_replaces_the_default_one(bench: &mut Bench) {
    let policy = |action: &str| {
        let call = format!(r#"{{"names": ["kcmp"], "action": "{action}", "errnoRet": 38}}"#);
        Seccomp::Custom(format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{call}]}}"#))
    };
    let mut compared = |chosen| {
        let mut request = bench.request(&["compare"]);
        request.options.seccomp = chosen;
        bench.run(request)
    };
    // Some kernels do not have this call.
    let unfiltered = compared(Seccomp::Unconfined);
    assert_eq!(compared(Seccomp::Default), (0, "kcmp EPERM\n".to_owned()));
    assert_eq!(compared(policy("SCMP_ACT_ALLOW")), unfiltered);
    assert_eq!(compared(policy("SCMP_ACT_ERRNO")), (0, "kcmp ENOSYS\n".to_owned()));
    let unknown = "SCMP_ACT_MAYBE";
    bench.refuses(&|request| request.options.seccomp = policy(unknown), "unknown action `SCMP_ACT_MAYBE`");
}

/// Writes an i386 binary that prints `32` and exits with code 7.
fn write_old_program(path: &Path) {
    const AT: u32 = 0x1_0000;
    const HEADERS: u32 = 84;
    let text = AT + HEADERS + 34;
    let mut code = vec![0xb8, 4, 0, 0, 0, 0xbb, 1, 0, 0, 0, 0xb9];
    code.extend(text.to_le_bytes());
    code.extend([0xba, 3, 0, 0, 0, 0xcd, 0x80, 0xb8, 1, 0, 0, 0, 0xbb, 7, 0, 0, 0, 0xcd, 0x80]);
    code.extend(b"32\n");
    let mut file = b"\x7fELF\x01\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    let length = HEADERS + code.len() as u32;
    file.extend([2_u16, 3].into_iter().flat_map(u16::to_le_bytes));
    file.extend([1, AT + HEADERS, 52, 0, 0].into_iter().flat_map(u32::to_le_bytes));
    file.extend([52_u16, 32, 1, 0, 0, 0].into_iter().flat_map(u16::to_le_bytes));
    file.extend([1, 0, AT, AT, length, length, 5, 0x1000].into_iter().flat_map(u32::to_le_bytes));
    file.extend(code);
    fs::write(path, file).unwrap();
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
}

fn a_32_bit_program_runs(bench: &mut Bench) {
    let path = bench.image().join("bin/old");
    write_old_program(&path);
    if std::process::Command::new(&path).output().is_err() {
        return rswarm_testing::skip_optional!("this machine runs no programs of i386");
    }
    let mut request = bench.request(&[]);
    request.args = vec!["/bin/old".into()];
    assert_eq!(bench.run(request), (7, "32\n".to_owned()));
}

fn a_program_whose_file_asks_for_a_capability_runs(bench: &mut Bench) {
    let path = bench.image().join("bin/ping");
    fs::copy(bench.image().join("bin/inside"), &path).unwrap();
    // Revision 2 with the effective flag, then the permitted and inheritable sets, low words first.
    let net_raw = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    let flags = rustix::fs::XattrFlags::empty();
    if let Err(error) = rustix::fs::setxattr(&path, "security.capability", &net_raw, flags) {
        return rswarm_testing::skip!("files have no capabilities here: {error}");
    }
    for user in ["", "web"] {
        let mut request = bench.request(&["exit", "3"]);
        request.args[0] = "/bin/ping".into();
        request.user = user.into();
        assert_eq!(bench.run(request).0, 3, "user {user:?}");
    }
}

fn the_user_is_looked_up_in_the_image(bench: &mut Bench) {
    for (user, message) in [
        ("", "0:0 [] home=/root"),
        ("web", "33:34 [40] home=/srv"),
        ("33", "33:34 [40] home=/srv"),
        ("1000", "1000:0 [] home=/"),
        ("1000:1001", "1000:1001 [] home=/"),
        ("web:logs", "33:40 [] home=/srv"),
    ] {
        let mut request = bench.request(&["who"]);
        request.user = user.into();
        request.workdir = "/srv/made/for/it".into();
        let output = bench.succeeds(request);
        assert!(output.contains(&format!("{message} in /srv/made/for/it")), "{user}: {output}");
        if !user.is_empty() {
            assert!(output.contains("CapEff: 0000000000000000"), "{user}: {output}");
        }
        assert!(output.contains("stdout can be opened anew"), "{user}: {output}");
    }
}

fn a_network_namespace_is_joined(bench: &mut Bench) {
    let (sender, namespace) = std::sync::mpsc::channel();
    let (done, wait) = std::sync::mpsc::channel::<()>();
    let owner = std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let path = format!("/proc/{}/task/{}/ns/net", std::process::id(), nix::unistd::gettid());
        sender.send(PathBuf::from(path)).unwrap();
        // The thread exits when the sender is dropped.
        let _ = wait.recv();
    });
    let path = namespace.recv().unwrap();
    let mut request = bench.request(&["network"]);
    request.netns = Some(path.clone());
    let inside = bench.run(request).1;
    assert_eq!(inside.trim(), fs::read_link(path).unwrap().to_str().unwrap());
    let request = bench.request(&["network"]);
    assert_ne!(bench.run(request).1, inside);
    drop(done);
    owner.join().unwrap();
}

fn a_container_on_its_nodes_network_sees_the_nodes_interfaces_and_names(bench: &mut Bench) {
    let mut on_host = |argv: &[&str]| {
        let mut request = bench.request(argv);
        request.options.host_network = true;
        request.options.hosts = vec![("db".into(), "10.0.0.9".parse().unwrap())];
        bench.succeeds(request)
    };
    let ours = fs::read_link("/proc/self/ns/net").unwrap();
    assert_eq!(on_host(&["network"]).trim(), ours.to_str().unwrap());
    let interfaces = || -> BTreeSet<String> {
        let listed = fs::read_dir("/sys/class/net").unwrap();
        listed.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    // Other tests may add and remove interfaces meanwhile.
    let before = interfaces();
    let output = on_host(&["interfaces"]);
    let after = interfaces();
    for name in before.intersection(&after) {
        assert!(output.lines().any(|found| found == name), "{name} is missing from\n{output}");
    }
    let output = on_host(&["names"]);
    let files = ["hosts", "resolv.conf"].map(|name| fs::read_to_string(Path::new("/etc").join(name)));
    let lines = files.iter().flatten().flat_map(|text| text.lines());
    for line in lines.filter(|line| !line.is_empty()).chain(["10.0.0.9\tdb"]) {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
    let mut request = bench.request(&["hang"]);
    request.options.host_network = true;
    let id = bench.start(request).unwrap();
    let traffic = bench.wait(bench.executor.traffic(&id)).unwrap();
    assert_eq!(traffic, NetworkTraffic::default(), "the node's traffic is not the container's");
}

fn names_are_generated(bench: &mut Bench) {
    let mut request = bench.request(&["names"]);
    request.hostname = "web-1".into();
    request.addresses = vec!["10.0.0.7".parse().unwrap()];
    request.options.hosts = vec![("db".into(), "10.0.0.9".parse().unwrap())];
    request.options.dns.servers = vec!["10.0.0.1".parse().unwrap()];
    request.options.dns.search = vec!["example.org".into()];
    request.options.dns.options = vec!["ndots:0".into()];
    request.env = vec!["COLOUR=blue".into()];
    let output = bench.succeeds(request);
    for line in [
        "kernel web-1",
        "HOSTNAME=web-1",
        "COLOUR=blue",
        "web-1",
        "127.0.0.1\tlocalhost",
        "10.0.0.7\tweb-1",
        "10.0.0.9\tdb",
        "nameserver 10.0.0.1",
        "search example.org",
        "options ndots:0",
    ] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
}

fn a_domain_completes_the_hostname(bench: &mut Bench) {
    let mut request = bench.request(&["names"]);
    request.hostname = "web-1".into();
    request.addresses = vec!["10.0.0.7".parse().unwrap()];
    request.options.domainname = "example.org".into();
    let output = bench.succeeds(request);
    for line in ["kernel web-1", "domain example.org", "10.0.0.7\tweb-1.example.org web-1"] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
}

fn privileges_are_given_only_when_asked_for(bench: &mut Bench) {
    let mut request = bench.request(&["profile"]);
    request.options.cap_drop = vec!["ALL".into()];
    request.options.cap_add = vec!["CAP_NET_BIND_SERVICE".into()];
    request.options.seccomp = Seccomp::Unconfined;
    request.options.new_privileges = true;
    let (_, output) = bench.run(request);
    for line in ["CapBnd: 0000000000000400", "CapEff: 0000000000000400", "NoNewPrivs: 0", "Seccomp: 0"] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
    let mut request = bench.request(&["profile"]);
    request.options.new_privileges = true;
    let output = bench.succeeds(request);
    assert!(output.contains("NoNewPrivs: 0") && output.contains("Seccomp: 2"), "{output}");
}

fn options_of_a_container_hold_inside(bench: &mut Bench) {
    let mut request = bench.request(&["options"]);
    request.user = "web".into();
    request.options.groups = vec!["www".into(), "55".into()];
    let ulimit = |name: &str, soft, hard| (name.to_owned(), Ulimit { soft, hard });
    request.options.ulimits =
        [ulimit("nofile", 100, 200), ulimit("core", 0, 0), ulimit("nproc", 50, 60)].into();
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    request.options.sysctls = [pair("net.ipv4.ip_default_ttl", "42"), pair("kernel.shmmni", "77")].into();
    request.options.shm_bytes = Some(1 << 20);
    request.options.oom_score_adj = 321;
    request.options.cap_add = vec!["NET_ADMIN".into()];
    request.options.cap_drop = vec!["CHOWN".into(), "MKNOD".into()];
    let (code, output) = bench.run(request);
    assert_eq!(code, 0, "{output}");
    for line in [
        "groups [34, 40, 55]",
        "Max open files 100 200 files",
        "Max core file size 0 0 bytes",
        "Max processes 50 60 processes",
        "net.ipv4.ip_default_ttl 42",
        "kernel.shmmni 77",
        "shm 1048576",
        "oom 321",
        "CapBnd: 00000000a00435fa",
    ] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
    let mut request = bench.request(&["exit", "0"]);
    request.options.groups = vec!["ghosts".into()];
    match bench.start(request) {
        Err(Error::Start { code: 125, message }) => {
            assert!(message.contains("group \"ghosts\" is not in the image's /etc/group"), "{message}");
        }
        other => panic!("{other:?}"),
    }
}

fn annotations_are_in_the_specification(bench: &mut Bench) {
    let mut request = bench.request(&["exit", "0"]);
    request.annotations = [("com.example.tier".into(), "front".into())].into();
    let id = bench.start(request).unwrap();
    let path = bench.config.root_dir.join("containers").join(id).join(CONFIG_FILE);
    let spec: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert_eq!(spec["annotations"], serde_json::json!({"com.example.tier": "front"}));
}

fn a_device_gives_only_the_requested_access(bench: &mut Bench) {
    // Use names that differ from those of the default devices.
    let device = |source: &str, target: &str, access: &str| Device {
        source: source.into(),
        target: target.into(),
        access: access.into(),
    };
    let mut request = bench.request(&["open", "/dev/made/kmsg", "/dev/net/tun", "/dev/null"]);
    request.options.devices = vec![device("/dev/kmsg", "/dev/made/kmsg", "w")];
    let tun = Path::new("/dev/net/tun").exists();
    if tun {
        request.options.devices.push(device("/dev/net/tun", "/dev/net/tun", "rwm"));
    }
    let limited = bench.executor.unenforced_limits_reason().is_none();
    let output = bench.succeeds(request);
    let has = |line: &str| assert!(output.lines().any(|found| found == line), "{line:?} not in\n{output}");
    has("/dev/made/kmsg write ok");
    if limited {
        has("/dev/made/kmsg read EPERM");
    }
    has("/dev/null read ok");
    if tun {
        has("/dev/net/tun read ok");
    }
}

fn invalid_devices_and_settings_of_the_machine_are_rejected(bench: &mut Bench) {
    let device = |source: &str, target: &str| Device {
        source: source.into(),
        target: target.into(),
        access: "rwm".into(),
    };
    bench.refuses(
        &|request| request.options.devices = vec![device("/proc/version", "/dev/x")],
        "not a device",
    );
    bench.refuses(&|request| request.options.devices = vec![device("/no/such", "/dev/x")], "device /no/such");
    bench.refuses(
        &|request| request.options.devices = vec![device("/dev/null", "/dev/../x")],
        "not an absolute path",
    );
    let sysctl = |name: &str| [(name.to_owned(), "1".to_owned())].into();
    bench.refuses(&|request| request.options.sysctls = sysctl("kernel.panic"), "not namespaced");
    let mut request = bench.request(&["exit", "0"]);
    request.options.sysctls = sysctl("net.no.such");
    match bench.start(request) {
        Err(Error::Start { message, .. }) => assert!(message.contains("no such setting"), "{message}"),
        other => panic!("{other:?}"),
    }
}
