//! Error hints for nodes in a lab (a local test cluster), whose network and configuration `rswarm lab up` controls.

use std::io;

/// Set on the nodes of a lab (a local test cluster): `true` if the lab has Internet access, otherwise `false`.
const INTERNET_ENV_VAR: &str = "RSWARM_LAB_INTERNET";

/// Text to append to advice about `rswarm.toml`; empty outside of a lab.
pub fn config_hint() -> &'static str {
    match std::env::var_os(INTERNET_ENV_VAR) {
        Some(_) => " (in a lab, pass that file to `rswarm lab up --config`)",
        None => "",
    }
}

/// Appends a hint to a DNS or routing error if this node is in a lab cluster without Internet access.
pub(crate) fn add_offline_hint(error: io::Error) -> io::Error {
    if std::env::var_os(INTERNET_ENV_VAR).is_none_or(|internet| internet != "false") {
        return error;
    }
    let hint = "this lab has no Internet access: create it with `rswarm lab up --internet`";
    io::Error::new(error.kind(), format!("{error}; {hint}"))
}
