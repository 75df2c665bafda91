//! Tests of containers with a user namespace: root in the container has no privileges on the host, and files on disk
//! keep their container IDs.

use super::bench::{Bench, Claim, TIMEOUT, claims, inside_command};
use rswarm_containers::executor::{Error, ExecOptions, Mount, State};
use rswarm_containers::files;
use rswarm_control::model::{Seccomp, Userns};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const CLAIMS: &[Claim] = claims![
    root_in_a_user_namespace_has_no_privileges_outside,
    files_keep_their_container_uids,
    the_default_profile_applies_in_a_user_namespace,
    files_are_copied_with_container_uids,
    two_containers_never_share_a_range_of_user_ids,
    layers_that_cannot_be_id_mapped_get_the_same_owners,
];

/// Whether this machine cannot map user ids; if so, the reason is printed.
pub fn cannot(bench: &mut Bench) -> bool {
    let mut request = bench.request(&["exit", "0"]);
    request.options.userns = Userns::Auto;
    match bench.start(request) {
        Ok(_) => false,
        Err(Error::Start { message, .. }) if message.contains("ID-mapped mount") => {
            rswarm_testing::skip!("{message}");
            true
        }
        Err(error) => panic!("{error}"),
    }
}

/// A line of `/proc/PID/status`, with host IDs.
fn status(bench: &Bench, id: &str, name: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{}/status", bench.pid(id))).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn first(bench: &Bench, id: &str) -> u32 {
    let map = fs::read_to_string(format!("/proc/{}/uid_map", bench.pid(id))).unwrap();
    let fields: Vec<u32> = map.split_whitespace().map(|word| word.parse().unwrap()).collect();
    assert_eq!((fields[0], fields[2]), (0, 65_536), "{map}");
    assert!(fields[1] >= 0x7000_0000, "{map}");
    fields[1]
}

fn root_in_a_user_namespace_has_no_privileges_outside(bench: &mut Bench) {
    if cannot(bench) {
        return;
    }
    // A file that only the machine's root may read, in a directory that everyone may list.
    let outside = bench.directory.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::set_permissions(&outside, fs::Permissions::from_mode(0o755)).unwrap();
    for (user, uid) in [("", 0), ("web", 33)] {
        let mut request = bench.request(&["hang"]);
        request.options.userns = Userns::Auto;
        request.user = user.into();
        let id = bench.start(request).unwrap();
        let base = first(bench, &id);
        let (uid, gid) = (base + uid, base + if uid == 0 { 0 } else { 34 });
        assert_eq!(status(bench, &id, "Uid:"), format!("{uid} {uid} {uid} {uid}"));
        assert_eq!(status(bench, &id, "Gid:"), format!("{gid} {gid} {gid} {gid}"));
        let groups = if user.is_empty() { String::new() } else { format!("{}", base + 40) };
        assert_eq!(status(bench, &id, "Groups:"), groups);
        // An exec process has no additional privileges, whichever user it runs as.
        let who = |user: &str| {
            let (mut reader, writer) = std::io::pipe().unwrap();
            let null = || OwnedFd::from(File::open("/dev/null").unwrap());
            let exec = ExecOptions {
                args: inside_command(&["who"]),
                user: Some(user.into()),
                ..ExecOptions::default()
            };
            let exit = bench.wait(bench.executor.exec(&id, exec, [null(), writer.into(), null()])).unwrap();
            let mut output = String::new();
            reader.read_to_string(&mut output).unwrap();
            (exit.code, output)
        };
        let (code, output) = who("0");
        assert_eq!(code, 0, "{output}");
        assert!(output.contains("0:0 [] home=/root"), "{output}");
        let (code, output) = who("web");
        assert_eq!(code, 0, "{output}");
        assert!(output.contains("33:34 [40] home=/srv"), "{output}");
        bench.wait(bench.executor.stop(&id, Duration::ZERO)).unwrap();
    }
    let mut request = bench.request(&["who"]);
    request.options.userns = Userns::Auto;
    request.user = "70000".into();
    match bench.start(request) {
        Err(Error::Start { message, .. }) => {
            assert!(message.contains("user or group 70000 is not mapped"), "{message}")
        }
        other => panic!("{other:?}"),
    }
}

fn files_keep_their_container_uids(bench: &mut Bench) {
    if cannot(bench) {
        return;
    }
    let volume = bench.directory.path().join("volume");
    fs::create_dir(&volume).unwrap();
    fs::write(volume.join("old"), "of root").unwrap();
    fs::set_permissions(volume.join("old"), fs::Permissions::from_mode(0o600)).unwrap();
    let mount = |source: &Path, target: &str| Mount::Bind {
        source: source.into(),
        target: target.into(),
        readonly: false,
    };
    // Each container can read the files of the previous one, with or without a user namespace.
    for (number, userns) in [(1, Userns::Auto), (2, Userns::Host), (3, Userns::Auto)] {
        let mut request = bench.request(&["owners", &number.to_string()]);
        request.options.userns = userns;
        request.mounts = vec![
            mount(&volume, "/volume"),
            Mount::Tmpfs {
                target: "/scratch".into(),
                size_bytes: None,
                mode: 0o755,
                exec: false,
                owner: (0, 0),
            },
        ];
        request.hostname = "named".into();
        let id = request.id.clone();
        let (code, output) = bench.run(request);
        assert_eq!(code, 0, "{output}");
        let has =
            |line: &str| assert!(output.lines().any(|found| found == line), "{line:?} not in\n{output}");
        has("/ 0:0");
        has("/bin/inside 0:0");
        has("/volume/old 0:0 of root");
        has("/etc/hostname 0:0 named");
        has("/dev/null 0:0");
        has("/scratch 0:0");
        has("made 0:0");
        has("given 33:34");
        for earlier in 1..number {
            has(&format!("/volume/given-{earlier} 33:34 given"));
        }
        // The ids on the disk are the same in each case.
        let upper = bench.config.root_dir.join("containers").join(id).join("upper");
        for (path, ids) in [
            (volume.join(format!("given-{number}")), (33, 34)),
            (upper.join("data/made"), (0, 0)),
            (upper.join("data/given"), (33, 34)),
        ] {
            let data = fs::metadata(&path).unwrap();
            assert_eq!((data.uid(), data.gid()), ids, "{}", path.display());
        }
    }
    assert!(!bench.image().join("data/made").exists());
    // A mount that cannot be ID-mapped is rejected, instead of showing the wrong owners.
    let mut request = bench.request(&["exit", "0"]);
    request.options.userns = Userns::Auto;
    request.mounts = vec![mount(Path::new("/proc/self/fdinfo"), "/mapped")];
    match bench.start(request) {
        Err(Error::Start { code: 125, message }) => {
            assert!(message.contains("ID-mapped mount"), "{message}");
        }
        other => panic!("{other:?}"),
    }
}

fn the_default_profile_applies_in_a_user_namespace(bench: &mut Bench) {
    if cannot(bench) {
        return;
    }
    let mut request = bench.request(&["profile"]);
    request.options.userns = Userns::Auto;
    let output = bench.succeeds(request);
    for line in [
        "CapEff: 00000000a80425fb",
        "CapBnd: 00000000a80425fb",
        "NoNewPrivs: 1",
        "Seccomp: 2",
        "pid 1",
        "fds 0 1 2",
        "cannot write /proc/sys/kernel/hostname",
        "cannot write /proc/sysrq-trigger",
        "cannot open /dev/mem",
        "cannot open /dev/kmsg",
        "can open /dev/null",
        "can open /dev/ptmx",
        "port 80 can be bound",
        "cannot use a new device node",
    ] {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
    // Even with all capabilities, root in the container can do nothing outside.
    let mut request = bench.request(&["grasp"]);
    request.options.userns = Userns::Auto;
    request.options.cap_add = vec!["ALL".into()];
    request.options.seccomp = Seccomp::Unconfined;
    let (code, output) = bench.run(request);
    assert_eq!((code, output.as_str()), (0, "mount EPERM\nhostname EPERM\nnetwork EPERM\nnode EPERM\n"));
    // An init and a terminal work as usual.
    let mut request = bench.request(&["orphans"]);
    request.options.userns = Userns::Auto;
    request.init = true;
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    assert_eq!(bench.wait(bench.executor.stop(&id, TIMEOUT)).unwrap().unwrap().code, 7);
    let mut request = bench.request(&["terminal"]);
    request.options.userns = Userns::Auto;
    request.tty = true;
    request.user = "web".into();
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "24x80 on /dev/pts/0\r");
}

fn files_are_copied_with_container_uids(bench: &mut Bench) {
    if cannot(bench) {
        return;
    }
    let mut request = bench.request(&["wait-for", "/data/arrived"]);
    request.options.userns = Userns::Auto;
    let id = bench.start(request).unwrap();
    let from = tempfile::tempdir().unwrap();
    fs::write(from.path().join("arrived"), "hello").unwrap();
    std::os::unix::fs::chown(from.path().join("arrived"), Some(33), Some(34)).unwrap();
    let archive = |root: &files::Root, path: &str| {
        let mut archive = Vec::new();
        files::pack(root, Path::new(path), false, &mut archive).unwrap();
        archive
    };
    let here = files::open_directory(from.path()).unwrap().into();
    let sent = archive(&here, "/arrived");
    let root = bench.wait(bench.executor.root(&id, true)).unwrap();
    let put = |name: &str, archive: bool| {
        let target =
            files::Target { name: Some(name.into()), preserves_owners: archive, ..files::Target::default() };
        files::unpack(&root, Path::new("/data/"), &target, &sent[..]).unwrap();
    };
    let owner = |path: &Path| fs::metadata(path).map(|data| (data.uid(), data.gid())).unwrap();
    let upper = bench.config.root_dir.join("containers").join(&id).join("upper/data");
    put("plain", false);
    put("kept", true);
    assert_eq!((owner(&upper.join("plain")), owner(&upper.join("kept"))), ((0, 0), (33, 34)));
    // This thread still has its own user id.
    let mine = from.path().join("mine");
    fs::write(&mine, "").unwrap();
    assert_eq!(owner(&mine), (0, 0));
    // Copy files back out, both while the container runs and after it exits.
    let back = |root: &files::Root| {
        let target =
            files::Target { name: Some("back".into()), preserves_owners: true, ..files::Target::default() };
        files::unpack(&here, Path::new("/"), &target, &archive(root, "/data/kept")[..]).unwrap();
        owner(&from.path().join("back"))
    };
    assert_eq!(back(&root), (33, 34));
    put("arrived", false);
    assert_eq!(bench.wait(bench.executor.wait(&id)).unwrap().code, 3);
    let remains = bench.wait(bench.executor.root(&id, false)).unwrap();
    assert_eq!(back(&remains), (33, 34));
}

fn two_containers_never_share_a_range_of_user_ids(bench: &mut Bench) {
    if cannot(bench) {
        return;
    }
    let ids: Vec<String> = (0..3)
        .map(|_| {
            let mut request = bench.request(&["hang"]);
            request.options.userns = Userns::Auto;
            bench.start(request).unwrap()
        })
        .collect();
    let mut firsts: Vec<u32> = ids.iter().map(|id| first(bench, id)).collect();
    // A restarted daemon knows which container has which range.
    bench.reopen();
    let mut request = bench.request(&["hang"]);
    request.options.userns = Userns::Auto;
    let id = bench.start(request).unwrap();
    firsts.push(first(bench, &id));
    let mut distinct = firsts.clone();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct.len(), firsts.len(), "{firsts:?}");
    // A free range is used again.
    bench.wait(bench.executor.remove(&ids[0])).unwrap();
    let mut request = bench.request(&["hang"]);
    request.options.userns = Userns::Auto;
    let id = bench.start(request).unwrap();
    assert_eq!(first(bench, &id), firsts[0]);
    assert!(matches!(bench.executor.inspect(&id).unwrap().state, State::Running(_)));
    assert!(PathBuf::from(format!("/proc/{}", bench.pid(&id))).exists());
}

/// A ramfs, which no kernel can ID-map. A layer on it fails as all layers do before Linux 5.19.
struct Ramfs(PathBuf);

impl Ramfs {
    fn mount(path: PathBuf) -> Self {
        fs::create_dir(&path).unwrap();
        let flags = nix::mount::MsFlags::empty();
        nix::mount::mount(Some("ramfs"), &path, Some("ramfs"), flags, None::<&str>).unwrap();
        Self(path)
    }
}

impl Drop for Ramfs {
    fn drop(&mut self) {
        nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH).unwrap();
    }
}

fn layers_that_cannot_be_id_mapped_get_the_same_owners(bench: &mut Bench) {
    /// `cap_net_bind_service=ep`, in the second revision of the format.
    const CAPABILITIES: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    if cannot(bench) {
        return;
    }
    let layer = Ramfs::mount(bench.directory.path().join("ramfs"));
    let tool = bench.image().join("bin/tool");
    fs::write(&tool, "tool").unwrap();
    std::os::unix::fs::chown(&tool, Some(33), Some(34)).unwrap();
    fs::set_permissions(&tool, fs::Permissions::from_mode(0o4755)).unwrap();
    rustix::fs::setxattr(&tool, "security.capability", &CAPABILITIES, rustix::fs::XattrFlags::empty())
        .unwrap();
    fs::hard_link(&tool, bench.image().join("bin/link")).unwrap();
    let volume = bench.directory.path().join("volume");
    fs::create_dir(&volume).unwrap();
    fs::write(volume.join("old"), "of root").unwrap();
    let mut request = |argv: &[&str]| {
        let mut request = bench.request(argv);
        request.options.userns = Userns::Auto;
        request.hostname = "named".into();
        request.lower_dirs.push(layer.0.clone());
        let scratch = Mount::Tmpfs {
            target: "/scratch".into(),
            size_bytes: None,
            mode: 0o755,
            exec: false,
            owner: (0, 0),
        };
        request.mounts =
            vec![Mount::Bind { source: volume.clone(), target: "/volume".into(), readonly: false }, scratch];
        request
    };
    let [writer, waiter] = [request(&["owners", "1"]), request(&["hang"])];

    let writer_id = writer.id.clone();
    let output = bench.succeeds(writer);
    for line in
        ["/ 0:0", "/bin/inside 0:0", "/volume/old 0:0 of root", "/etc/hostname 0:0 named", "given 33:34"]
    {
        assert!(output.lines().any(|found| found == line), "{line:?} is missing from\n{output}");
    }
    let remains = bench.wait(bench.executor.root(&writer_id, false)).unwrap();
    for path in ["/data/given", "/volume/given-1", "/bin/tool"] {
        let mut archive = Vec::new();
        files::pack(&remains, Path::new(path), false, &mut archive).unwrap();
        let header = tar::Header::from_byte_slice(&archive[..512]);
        assert_eq!((header.uid().unwrap(), header.gid().unwrap()), (33, 34), "{path}");
    }

    let id = bench.start(waiter).unwrap();
    let directory = bench.config.root_dir.join("containers").join(&id);
    assert!(
        !directory.join("upper/bin/tool").exists(),
        "the writable layer has only the container's changes"
    );
    assert!(
        fs::metadata(directory.join("owners/upper/bin/inside")).unwrap().blocks() <= 8,
        "no data is copied"
    );
    for name in ["tool", "link"] {
        let path = format!("/proc/{}/root/bin/{name}", bench.pid(&id));
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid() - first(bench, &id), metadata.mode() & 0o7777), (33, 0o4755));
        assert_eq!(fs::read_to_string(&path).unwrap(), "tool");
        let mut capabilities = [0; 20];
        rustix::fs::getxattr(&path, "security.capability", &mut capabilities[..]).unwrap();
        assert_eq!(capabilities, CAPABILITIES);
    }
    assert_eq!(fs::metadata(&tool).unwrap().uid(), 33, "the image is unchanged");
}
