//! The files of a release, built from this binary and installed into an empty root.

#[path = "packages/source_commit.rs"]
mod source_commit;

use rswarm_packages::{Release, Target, Toolchain};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const COMMIT: &str = env!("RSWARM_BUILD_COMMIT");

/// One test, because compressing the binary takes long.
#[test]
fn a_release_installs_into_an_empty_root_with_its_notices_and_sbom() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("release");
    let binary = Path::new(env!("CARGO_BIN_EXE_rswarm"));
    let toolchain = Toolchain::detect(Target::host().unwrap()).unwrap();
    let release = rswarm_packages::build_release(binary, &toolchain, &directory).unwrap();
    let verified =
        run(Command::new("sha256sum").arg("--check").arg(&release.checksums).current_dir(&directory));
    assert_eq!(verified.lines().count(), 5, "{verified}");

    let root = scratch.path().join("tarball");
    run(Command::new("sh").arg(&release.installer).arg("--root").arg(&root).arg(&directory));
    check_installation(&root, "usr/local", "site-functions");
    check_notices_and_sbom(&root.join("usr/local"), &release);

    check_deb(&scratch.path().join("deb"), &release);
    check_rpm(&scratch.path().join("rpm"), &release);
}

fn check_rpm(root: &Path, release: &Release) {
    if Command::new("rpm").arg("--version").output().is_err() {
        return rswarm_testing::skip_missing_program!("rpm is not installed");
    }
    // The root has no shell for the scriptlets, and no accounts.
    let rpm = |args: &[&str], package: &OsStr| {
        run(Command::new("rpm")
            .arg("--root")
            .arg(root)
            .args(["--dbpath", "/var/lib/rpm"])
            .args(args)
            .arg(package))
    };
    rpm(&["--install", "--nodeps", "--noscripts"], release.rpm.as_ref());
    check_installation(root, "usr", "site-functions");
    assert_eq!(rpm(&["--verify", "--nodeps"], "rswarm".as_ref()), "");
    rpm(&["--erase", "--noscripts"], "rswarm".as_ref());
    assert!(!root.join("usr/bin/rswarm").exists() && !root.join("usr/share/doc/rswarm").exists());
}

fn check_deb(root: &Path, release: &Release) {
    if Command::new("dpkg").arg("--version").output().is_err() {
        return rswarm_testing::skip_missing_program!("dpkg is not installed");
    }
    for directory in ["var/lib/dpkg/updates", "var/lib/dpkg/info"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    fs::write(root.join("var/lib/dpkg/status"), "").unwrap();
    let dpkg = |action: &str, package: &OsStr| {
        let mut dpkg = Command::new("dpkg");
        dpkg.arg("--root").arg(root).args(["--force-script-chrootless", "--force-not-root"]);
        // Container images configure dpkg to leave out documentation.
        run(dpkg.args(["--path-include=/usr/share/*", action]).arg(package));
    };
    dpkg("--install", release.deb.as_ref());
    check_installation(root, "usr", "vendor-completions");
    dpkg("--remove", "rswarm".as_ref());
    assert!(!root.join("usr/bin/rswarm").exists());
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Checks that everything is there, and that the binary runs.
fn check_installation(root: &Path, prefix: &str, zsh_directory: &str) {
    let path = |file: &str| root.join(prefix).join(file);
    let text = |file: &str| fs::read_to_string(path(file)).unwrap();
    let binary = path("bin/rswarm");
    assert_eq!(fs::metadata(&binary).unwrap().permissions().mode() & 0o7777, 0o755);
    assert_eq!(run(Command::new(&binary).arg("--version")), format!("rswarm {VERSION}\n"));
    let version = run(Command::new(&binary).arg("--socket").arg(root.join("none.sock")).arg("version"));
    assert!(version.starts_with(&format!("Client:  {VERSION} ({COMMIT})\n")), "{version}");

    for (file, expected) in [
        ("lib/systemd/system/rswarm.service", &*format!("ExecStart=/{prefix}/bin/rswarm daemon\n")),
        ("share/bash-completion/completions/rswarm", "service"),
        ("share/fish/vendor_completions.d/rswarm.fish", "service"),
        (&format!("share/zsh/{zsh_directory}/_rswarm"), "service"),
        ("share/doc/rswarm/CHANGELOG.md", VERSION),
        ("share/doc/rswarm/copyright", "Apache License"),
        ("share/doc/rswarm/THIRD-PARTY-NOTICES", "GNU LESSER GENERAL PUBLIC LICENSE"),
        ("share/doc/rswarm/rust-standard-library.html", "Rust Standard Library"),
    ] {
        assert!(text(file).contains(expected), "{file} lacks {expected:?}");
    }
    for page in ["man1/rswarm.1", "man1/rswarm-service-create.1", "man5/rswarm.toml.5"] {
        let file = fs::File::open(path(&format!("share/man/{page}.gz"))).unwrap();
        assert!(
            std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap().contains(".TH "),
            "{page}"
        );
    }
}

fn check_notices_and_sbom(prefix: &Path, release: &Release) {
    let doc = |name: &str| fs::read_to_string(prefix.join("share/doc/rswarm").join(name)).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    assert_eq!(doc("sbom.cdx.json"), fs::read_to_string(&release.sbom).unwrap());
    let sbom: Value = serde_json::from_str(&doc("sbom.cdx.json")).unwrap();
    let application = &sbom["metadata"]["component"];
    assert_eq!(application["version"], VERSION);
    assert_eq!(application["properties"][0]["value"], COMMIT);

    let components = sbom["components"].as_array().unwrap();
    let has = |name: &str| components.iter().any(|component| component["name"] == name);
    for linked in ["glibc", "rust-std", "ring", "tokio", "rswarm-shim"] {
        assert!(has(linked), "{linked}");
    }
    for test_or_build_only in ["bollard", "protox", "serde_derive"] {
        assert!(!has(test_or_build_only), "{test_or_build_only}");
    }
    let references: BTreeSet<_> = components.iter().map(|component| text(&component["bom-ref"])).collect();
    let edges = sbom["dependencies"].as_array().unwrap().iter();
    let used: BTreeSet<_> = edges.flat_map(|edge| edge["dependsOn"].as_array().unwrap()).map(text).collect();
    assert_eq!(used, references);

    let notices = doc("THIRD-PARTY-NOTICES");
    for component in components.iter().filter(|component| component.get("purl").is_some()) {
        let heading = format!("\n{} {}\n=", text(&component["name"]), text(&component["version"]));
        assert!(notices.contains(&heading), "{heading}");
    }
    assert!(notices.contains("--- zstd/LICENSE"), "the license of a bundled C library is missing");
}
