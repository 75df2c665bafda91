//! Starting the binary from systemd where SELinux is enabled.

use std::path::Path;

/// The program through which systemd has to start `binary`, if any. Policies let systemd execute what is labeled as a
/// program, but nothing in a home directory such as `~/.cargo/bin`. The service that `env` starts is unconfined, and may.
pub fn launcher(binary: &Path) -> Option<&'static str> {
    if !Path::new("/sys/fs/selinux/enforce").exists() {
        return None;
    }
    let mut label = [0; 256];
    let length = rustix::fs::getxattr(binary, "security.selinux", &mut label[..]).unwrap_or(0);
    (!is_program_label(&label[..length])).then_some("/usr/bin/env")
}

/// A label has the form `USER:ROLE:TYPE:LEVEL`.
fn is_program_label(label: &[u8]) -> bool {
    label.split(|byte| matches!(byte, b':' | 0)).nth(2) == Some(b"bin_t")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_in_a_directory_for_programs_needs_no_launcher() {
        for (label, expected) in [
            ("system_u:object_r:bin_t:s0\0", true),
            ("system_u:object_r:bin_t\0", true),
            ("unconfined_u:object_r:admin_home_t:s0\0", false),
            ("unconfined_u:object_r:home_bin_t:s0\0", false),
            ("", false),
        ] {
            assert_eq!(is_program_label(label.as_bytes()), expected, "{label}");
        }
    }
}
