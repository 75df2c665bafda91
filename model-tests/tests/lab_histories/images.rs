//! Builds the images of a history from busybox.

use crate::lab::run;
use rswarm_model_tests::history::{Key, Step};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const CHECK: &str =
    "#!/bin/sh\ngrep -q listening /tmp/state || { echo \"cannot log in with $PRIVATE\"; exit 1; }\n";

/// Writes an archive for `image load`. Its containers have the lab's name in the variable `LAB`.
pub fn build(directory: &Path, lab: &str, steps: &[Step]) -> PathBuf {
    let root = directory.join("root");
    for name in ["bin", "tmp"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    for (name, text) in [("program", include_str!("program.sh")), ("check", CHECK)] {
        fs::write(root.join(name), text).unwrap();
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let shell = |line: &str| run(Command::new("sh").args(["-ec", line]).current_dir(directory));
    shell("cp /bin/busybox root/bin; root/bin/busybox --install root/bin; tar -C root -cf layer.tar .");
    let digest = format!("sha256:{}", &shell("sha256sum layer.tar")[..64]);
    let architecture = shell("dpkg --print-architecture");

    let images = steps
        .iter()
        .flat_map(|step| Key::SERVICES.into_iter().chain([Key::Image]).filter_map(|key| step.image(key)));
    let mut manifest = Vec::new();
    for (number, image) in BTreeSet::from_iter(images).into_iter().enumerate() {
        let config = json!({
            "architecture": architecture.trim(),
            "os": "linux",
            "config": {"Env": ["PATH=/bin", format!("LAB={lab}"), format!("IMAGE={image}")], "Cmd": ["/program"]},
            "rootfs": {"type": "layers", "diff_ids": [digest]},
        });
        fs::write(directory.join(format!("{number}.json")), config.to_string()).unwrap();
        manifest.push(json!({"Config": format!("{number}.json"), "Layers": ["layer.tar"], "RepoTags": [image.to_string()]}));
    }
    fs::write(directory.join("manifest.json"), json!(manifest).to_string()).unwrap();
    shell("tar -cf images.tar layer.tar *.json");
    directory.join("images.tar")
}
