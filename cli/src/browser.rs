//! Opens URLs in the user's browser.

use std::env;
use std::process::Stdio;
use tokio::process::Command;

/// Starts a browser, if the machine has one. Callers print the URL in any case.
pub fn open(url: &str) {
    // A URL from a server must not select another application.
    if has_display() && (url.starts_with("https://") || url.starts_with("http://")) {
        let mut browser = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
        browser.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // Tokio reaps a dropped child.
        drop(browser.spawn());
    }
}

/// Whether a graphical browser can be launched. Browsers do not start as root.
fn has_display() -> bool {
    let is_set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_desktop = if cfg!(target_os = "macos") {
        !is_set("SSH_CONNECTION")
    } else {
        is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
    };
    !nix::unistd::Uid::effective().is_root() && has_desktop
}
