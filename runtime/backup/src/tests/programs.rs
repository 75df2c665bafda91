//! Compatibility with restic, and with the S3 servers of rclone and SeaweedFS.

use super::storage::{CLIENT, s3_config};
use super::*;
use crate::{DirectoryStorage, PruneOutcome, S3Config, S3Storage};
use rswarm_testing::{skip, skip_missing_program};
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn command(directory: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words).current_dir(directory).env_clear().env("HOME", directory);
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

fn serve(command: &mut Command) -> io::Result<Server> {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Server)
}

fn free_ports<const N: usize>() -> [u16; N] {
    [(); N]
        .map(|()| TcpListener::bind("127.0.0.1:0").unwrap())
        .map(|listener| listener.local_addr().unwrap().port())
}

fn exercise_s3(port: u16) {
    let config = |prefix| s3_config(&format!("http://127.0.0.1:{port}"), prefix);
    let connect = |config| Arc::new(S3Storage::new(CLIENT.clone(), config).unwrap());
    let deadline = Instant::now() + Duration::from_secs(90);
    while let Err(error) = connect(config("probe")).write("config", "ready".into()) {
        assert!(Instant::now() < deadline, "{error}");
        std::thread::sleep(Duration::from_millis(100));
    }
    let volumes = connect(config("a b/volumes"));
    assert!(volumes.repositories().unwrap().is_empty());
    let [_, repository] = ["a b/volumes/db2", "a b/volumes/db"]
        .map(|prefix| Repository::open_or_init(connect(config(prefix)), "password").unwrap());
    let forget = [backup(&repository, &numbered(0..30)).unwrap().id];
    let trees = [numbered([1]), all_file_types()].map(|tree| (backup(&repository, &tree).unwrap().id, tree));
    assert!(matches!(repository.prune(&forget).unwrap(), PruneOutcome::Done { freed_bytes: 1_000_000.. }));
    trees.iter().for_each(|(id, tree)| assert_restores(&repository, id, tree));
    assert_eq!(volumes.repositories().unwrap(), ["db", "db2"]);
    for (config, expected) in [
        (S3Config { secret_access_key: "wrong".into(), ..config("") }, "rejected the credentials"),
        (S3Config { access_key_id: "wrong".into(), ..config("") }, "rejected the credentials"),
        (S3Config { bucket: "missing".into(), ..config("") }, "bucket does not exist"),
    ] {
        let error = Repository::open(connect(config), "").err().expect(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn restic_checks_restores_extends_and_prunes_our_repositories() {
    let help = command(Path::new("/"), "restic help").output();
    if !help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--insecure-no-password")) {
        return skip_missing_program!("restic 0.17 or later is not installed");
    }
    for (password, is_created_by_restic) in [("", false), ("password", true)] {
        let directory = tempfile::tempdir().unwrap();
        let location = directory.path().join("repository");
        let target = directory.path().join("target");
        fs::create_dir(&target).unwrap();
        if fs::metadata(&target).unwrap().uid() != 0 {
            return skip!("restoring owners and devices needs root");
        }
        let restic = |arguments: &str| {
            let mut command = command(&target, &format!("restic --no-cache -r ../repository {arguments}"));
            command.args(password.is_empty().then_some("--insecure-no-password"));
            let output = command.env("RESTIC_PASSWORD", password).output().unwrap();
            assert!(output.status.success(), "{arguments}: {output:?}");
        };
        if is_created_by_restic {
            restic("init");
        }
        let repository =
            Repository::open_or_init(Arc::new(DirectoryStorage::new(location)), password).unwrap();
        let tree = all_file_types();
        let [ours, forgotten, _] =
            [&tree, &numbered(0..30), &numbered([1])].map(|tree| backup(&repository, tree).unwrap().id);
        repository.prune(&[forgotten]).unwrap();
        restic(&format!("restore {ours} --sparse --target ."));
        assert!(fs::metadata(target.join("sparse")).unwrap().blocks() < 4096);
        restic("backup .");
        restic(&format!("forget {ours} --prune --max-unused 0"));
        let theirs = repository.snapshots().unwrap().into_iter().find(|it| it.cluster.is_empty()).unwrap().id;
        let mut restored = restore(&repository, &theirs).unwrap();
        assert_eq!(restored.len(), tree.len());
        for (restored, original) in restored.iter_mut().zip(&tree).skip(1) {
            restored.0.xattrs.sort();
            assert_eq!(restored.0, original.0);
            assert!(restored.1 == original.1);
        }
        let again = backup(&repository, &tree).unwrap().id;
        repository.prune(&[theirs]).unwrap();
        assert_restores(&repository, &again, &tree);
        restic("check --read-data");
    }
}

#[test]
fn rclone_stores_repositories() {
    let directory = tempfile::tempdir().unwrap();
    let [port] = free_ports();
    let help = command(directory.path(), "rclone serve s3 --help").output();
    if !help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--auth-key")) {
        return skip_missing_program!("rclone 1.65 or later is not installed");
    }
    fs::create_dir(directory.path().join("bucket")).unwrap();
    let line = format!("rclone serve s3 --addr 127.0.0.1:{port} --auth-key test-key-id,test-secret .");
    let _server = serve(&mut command(directory.path(), &line)).unwrap();
    exercise_s3(port);
}

#[test]
fn seaweedfs_stores_repositories() {
    let directory = tempfile::tempdir().unwrap();
    let ports = free_ports::<8>();
    let mut weed = command(directory.path(), "weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3");
    weed.args(["-master.volumeSizeLimitMB=64", "-volume.max=32", "-master.telemetry=false"]);
    weed.args(["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
    for (service, ports) in ["s3", "master", "volume", "filer"].into_iter().zip(ports.chunks(2)) {
        weed.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
    }
    weed.env("AWS_ACCESS_KEY_ID", "test-key-id").env("AWS_SECRET_ACCESS_KEY", "test-secret");
    let Ok(_server) = serve(&mut weed) else { return skip_missing_program!("weed is not installed") };
    exercise_s3(ports[0]);
}
