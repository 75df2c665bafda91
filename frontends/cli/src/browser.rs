//! Opens URLs in the user's browser.

use std::env;
use std::process::Stdio;
use tokio::process::Command;

/// Starts a browser, if the machine has one. Callers print the URL in any case.
pub fn open(url: &str) {
    // Open only HTTP(S) URLs, so that a server cannot launch another application through the URL scheme.
    if has_display() && (url.starts_with("https://") || url.starts_with("http://")) {
        let mut browser = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
        browser.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // There is no need to wait for the browser: Tokio reaps a dropped child process.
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
