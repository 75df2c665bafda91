//! `install.sh`, with a small release in a directory or on a loopback server.

use sha2::{Digest, Sha256};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A release to install, and a root to install it into.
struct Fixture {
    release: TempDir,
    root: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self { release: TempDir::new().unwrap(), root: TempDir::new().unwrap() };
        fixture.publish("first");
        fixture
    }

    /// Writes a tarball whose binary has this content, and checksums that also list another architecture.
    fn publish(&self, binary: &str) {
        let mut tar = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), Default::default()));
        for (path, mode) in [("usr/local/bin/rswarm", 0o755), ("usr/local/share/man/man1/rswarm.1.gz", 0o644)]
        {
            let mut header = tar::Header::new_gnu();
            header.set_size(binary.len() as u64);
            header.set_mode(mode);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(0);
            tar.append_data(&mut header, path, binary.as_bytes()).unwrap();
        }
        let bytes = tar.into_inner().unwrap().finish().unwrap();
        let sum = Sha256::digest(&bytes);
        let sums = format!("{:064}  rswarm-1.2.3-riscv64.tar.gz\n{sum:x}  {}\n", 0, tarball_name());
        fs::write(self.file("SHA256SUMS"), sums).unwrap();
        fs::write(self.file(&tarball_name()), bytes).unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.release.path().join(name)
    }

    /// Runs the script, and returns its error message if it fails.
    fn install(&self, location: impl AsRef<Path>) -> Result<(), String> {
        let scratch = TempDir::new().unwrap();
        let mut script = Command::new("sh");
        script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/install.sh")).arg("--root").arg(self.root.path());
        let output =
            script.arg(location.as_ref()).env("no_proxy", "127.0.0.1").env("TMPDIR", scratch.path()).output();
        let output = output.unwrap();
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0, "temporary files remain");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    }

    fn installed(&self) -> String {
        fs::read_to_string(self.root.path().join("usr/local/bin/rswarm")).unwrap()
    }

    fn corrupt(&self) {
        let mut bytes = fs::read(self.file(&tarball_name())).unwrap();
        // This is gzip's timestamp, so only the checksum can reveal the change.
        bytes[4] ^= 1;
        fs::write(self.file(&tarball_name()), bytes).unwrap();
    }

    /// Serves the release over HTTP until the tests exit, and returns its URL.
    fn serve(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let directory = self.release.path().to_owned();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let name = request[0].split(' ').nth(1).unwrap().trim_start_matches('/');
                let (status, body) =
                    fs::read(directory.join(name)).map_or((404, Vec::new()), |body| (200, body));
                write!(stream, "HTTP/1.0 {status} \r\nContent-Length: {}\r\n\r\n", body.len()).unwrap();
                stream.write_all(&body).unwrap();
            }
        });
        url
    }
}

fn tarball_name() -> String {
    format!("rswarm-1.2.3-{}.tar.gz", std::env::consts::ARCH)
}

#[test]
fn it_installs_and_upgrades_without_changing_existing_directories() {
    let fixture = Fixture::new();
    let local = fixture.root.path().join("usr/local");
    fs::create_dir_all(local.join("man")).unwrap();
    fs::create_dir(local.join("share")).unwrap();
    symlink("../man", local.join("share/man")).unwrap();

    assert_eq!(fixture.install(fixture.release.path()), Ok(()));
    assert_eq!(fixture.installed(), "first");
    assert_eq!(fs::metadata(local.join("bin/rswarm")).unwrap().permissions().mode() & 0o7777, 0o755);
    assert!(local.join("man/man1/rswarm.1.gz").exists());

    let running = fs::File::open(local.join("bin/rswarm")).unwrap();
    fixture.publish("second");
    assert_eq!(fixture.install(fixture.release.path()), Ok(()));
    assert_eq!(fixture.installed(), "second");
    assert_eq!(std::io::read_to_string(running).unwrap(), "first");
}

#[test]
fn it_installs_nothing_from_a_release_that_it_cannot_verify() {
    type Damage = fn(&Fixture);
    let cases: [(Damage, &str); 4] = [
        (Fixture::corrupt, "checksum mismatch"),
        (|fixture| fs::remove_file(fixture.file("SHA256SUMS")).unwrap(), "cannot get"),
        (|fixture| fs::write(fixture.file("SHA256SUMS"), "<html>").unwrap(), "lists 0 tarballs"),
        (|fixture| fs::remove_file(fixture.file(&tarball_name())).unwrap(), "cannot get"),
    ];
    for (damage, expected) in cases {
        let fixture = Fixture::new();
        damage(&fixture);
        let error = fixture.install(fixture.release.path()).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(fs::read_dir(fixture.root.path()).unwrap().count(), 0, "{expected}");
    }
}

#[test]
fn the_binary_and_the_unit_get_their_selinux_labels() {
    let fixture = Fixture::new();
    let programs = TempDir::new().unwrap();
    symlink("/bin/echo", programs.path().join("restorecon")).unwrap();
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
    let mut script = Command::new("sh");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/install.sh")).arg("--root").arg(fixture.root.path());
    let output = script.arg(fixture.release.path()).env("PATH", path).output().unwrap();

    let root = fixture.root.path().display();
    let arguments = format!("-R {root}/usr/local/bin/rswarm {root}/usr/local/lib/systemd\n");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with(&arguments), "{output:?}");
}

#[test]
fn sudo_finds_the_binary() {
    for (sudoers, needs_link) in [
        ("Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin\n", true),
        ("Defaults\tsecure_path=\"/usr/local/sbin:/usr/local/bin:/usr/bin\"\n", false),
        ("# Defaults secure_path = /usr/bin\n", false),
    ] {
        let fixture = Fixture::new();
        fs::create_dir(fixture.root.path().join("etc")).unwrap();
        fs::write(fixture.root.path().join("etc/sudoers"), sudoers).unwrap();
        for version in ["first", "second"] {
            fixture.publish(version);
            assert_eq!(fixture.install(fixture.release.path()), Ok(()));
            let linked = fs::read_to_string(fixture.root.path().join("usr/bin/rswarm")).ok();
            assert_eq!(linked.as_deref(), needs_link.then_some(version), "{sudoers}");
        }
    }
}

#[test]
fn it_does_not_shadow_the_debian_package() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.root.path().join("usr/bin")).unwrap();
    fs::write(fixture.root.path().join("usr/bin/rswarm"), "").unwrap();
    assert!(fixture.install(fixture.release.path()).unwrap_err().contains("package manager"));
    assert!(!fixture.root.path().join("usr/local").exists());
}

#[test]
fn it_downloads_from_a_url_and_a_corrupt_upgrade_keeps_the_installed_version() {
    if ["curl", "wget"].iter().all(|client| Command::new(client).arg("--version").output().is_err()) {
        return rswarm_testing::skip_missing_program!("curl is not installed");
    }
    let fixture = Fixture::new();
    let url = fixture.serve();
    assert_eq!(fixture.install(&url), Ok(()));
    assert!(fixture.install(format!("{url}missing")).unwrap_err().contains("cannot get"));

    fixture.publish("second");
    fixture.corrupt();
    assert!(fixture.install(&url).unwrap_err().contains("checksum mismatch"));
    assert_eq!(fixture.installed(), "first");
}
