//! Tests of files that containers get from memory: secrets and configs.

use super::bench::{Bench, Claim, claims, until};
use rswarm_containers::executor::MemoryFile;
use rswarm_control::model::{RedactedBytes, Userns};
use std::fs::{self, File};
use std::io::{Read as _, read_to_string};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

pub const CLAIMS: &[Claim] = claims![
    a_secret_has_its_owner_and_mode_and_is_nowhere_on_the_disk,
    a_changed_file_is_whole_and_its_container_gets_the_signal,
    a_secret_belongs_to_the_containers_own_users,
    a_socket_leads_to_the_daemon_that_listens_last,
];

const TARGET: &str = "/run/secrets/db.password";

fn file(text: &str) -> MemoryFile {
    MemoryFile {
        target: TARGET.into(),
        uid: 33,
        gid: 34,
        mode: 0o440,
        bytes: RedactedBytes(text.as_bytes().into()),
        signal: None,
    }
}

/// The host path of a file in a running container.
pub fn inside(bench: &Bench, id: &str, path: &str) -> PathBuf {
    format!("/proc/{}/root{path}", bench.pid(id)).into()
}

/// Collects the files under `directory` that contain `needle`.
pub fn holders(directory: PathBuf, needle: &[u8], found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            holders(entry.path(), needle, found);
        } else if kind.is_file() {
            let bytes = fs::read(entry.path()).unwrap();
            found.extend(bytes.windows(needle.len()).any(|part| part == needle).then(|| entry.path()));
        }
    }
}

fn a_secret_has_its_owner_and_mode_and_is_nowhere_on_the_disk(bench: &mut Bench) {
    let mut request = bench.request(&["hang"]);
    request.memory_files = vec![file("hunter2-hunter2")];
    request.privileges.read_only_root = true;
    let id = bench.start(request).unwrap();
    let path = inside(bench, &id, TARGET);
    assert_eq!(fs::read_to_string(&path).unwrap(), "hunter2-hunter2");
    let found = fs::metadata(&path).unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (33, 34, 0o440));
    let rejected = File::options().write(true).open(&path).unwrap_err();
    assert_eq!(rejected.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    let mut holding = Vec::new();
    holders(bench.config.root_dir.clone(), b"hunter2-hunter2", &mut holding);
    assert!(holding.is_empty(), "{holding:?}");

    // The file exists for as long as its container runs, even across daemon restarts.
    let memory = bench.config.run_dir.join(".memory");
    bench.reopen();
    assert!(memory.exists());
    bench.wait(bench.executor.kill(&id, 9)).unwrap();
    bench.wait(bench.executor.wait(&id)).unwrap();
    until("the file is gone with its container", || !memory.exists());
}

fn a_changed_file_is_whole_and_its_container_gets_the_signal(bench: &mut Bench) {
    let mut request = bench.request(&["obey", "1"]);
    let other = MemoryFile { target: "/etc/deep/other.conf".into(), ..file("other") };
    request.memory_files = vec![file("old"), other.clone()];
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    let path = inside(bench, &id, TARGET);
    let mounts = |bench: &Bench| {
        let all = fs::read_to_string(format!("/proc/{}/mountinfo", bench.pid(&id))).unwrap();
        all.lines().filter(|line| line.contains(TARGET)).count()
    };
    let covers = mounts(bench);
    let mut held = File::open(&path).unwrap();
    let mut first = [0; 1];
    held.read_exact(&mut first).unwrap();

    // A restarted daemon can update files too.
    bench.reopen();
    let change = |bench: &Bench, text: &str, signal| {
        let changed = MemoryFile { signal, ..file(text) };
        bench.wait(bench.executor.change_files(&id, vec![changed, other.clone()])).unwrap();
    };
    change(bench, "new and longer", None);
    assert_eq!(fs::read_to_string(&path).unwrap(), "new and longer");
    assert_eq!(read_to_string(&mut held).unwrap(), "ld", "an open file stays as it is");
    assert_eq!(fs::read_to_string(inside(bench, &id, "/etc/deep/other.conf")).unwrap(), "other");
    assert!(File::options().write(true).open(&path).is_err(), "the new file is writable");
    if mounts(bench) > covers {
        eprintln!("this kernel cannot replace a mount: the old one stays beneath the new");
    }

    // Unchanged content triggers no signal.
    change(bench, "new and longer", Some(9));
    change(bench, "newest", Some(1));
    assert_eq!(bench.wait(bench.executor.wait(&id)).unwrap().code, 7);
    change(bench, "too late", Some(1));
    until("the files of an ended container are gone", || !bench.config.run_dir.join(".memory").exists());
}

fn a_secret_belongs_to_the_containers_own_users(bench: &mut Bench) {
    if super::users::cannot(bench) {
        return;
    }
    let mut request = bench.request(&["hang"]);
    request.options.userns = Userns::Auto;
    request.memory_files = vec![file("own")];
    let id = bench.start(request).unwrap();
    let root = fs::metadata(inside(bench, &id, "/bin")).unwrap().uid();
    let found = fs::metadata(inside(bench, &id, TARGET)).unwrap();
    assert!(root > 0);
    assert_eq!((found.uid() - root, found.gid() - root), (33, 34));
    let alien = MemoryFile { uid: 70_000, ..file("x") };
    let mut request = bench.request(&["hang"]);
    request.options.userns = Userns::Auto;
    request.memory_files = vec![alien];
    let error = bench.wait(bench.executor.create(request)).unwrap_err().to_string();
    assert!(error.contains(TARGET) && error.contains("70000"), "{error}");
}

fn a_socket_leads_to_the_daemon_that_listens_last(bench: &mut Bench) {
    const SOCKET: &str = "/run/api.sock";
    let mut request = bench.request(&["hang"]);
    request.api_socket_paths = vec![SOCKET.into()];
    let id = request.id.clone();
    bench.wait(bench.executor.create(request)).unwrap();
    let listen = |bench: &Bench| bench.wait(bench.executor.listen(&id, vec![SOCKET.into()])).unwrap();
    let first = listen(bench);
    bench.wait(bench.executor.start(&id)).unwrap();
    let path = inside(bench, &id, SOCKET);
    UnixStream::connect(&path).unwrap();

    drop(first);
    bench.reopen();
    assert!(UnixStream::connect(&path).is_err(), "nobody listens");
    let second = listen(bench);
    UnixStream::connect(&path).unwrap();
    drop(second);

    bench.wait(bench.executor.kill(&id, 9)).unwrap();
    bench.wait(bench.executor.wait(&id)).unwrap();
    until("the socket is gone with its container", || !bench.config.run_dir.join(".memory").exists());
}
