//! Names the author of a request.

use nix::unistd::Uid;

/// The author recorded in the change history, as `user@host`. It is not verified, because the owner of the socket is
/// trusted.
pub fn change_author() -> String {
    let mut names =
        ["SUDO_USER", "USER", "LOGNAME"].into_iter().filter_map(|variable| std::env::var(variable).ok());
    let user = names.find(|name| !name.is_empty()).unwrap_or_else(|| fallback_user_name(Uid::current()));
    format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy())
}

/// The username to use if the environment has none. Without libc's NSS modules, only root's name can be resolved.
fn fallback_user_name(id: Uid) -> String {
    if id.is_root() { "root".into() } else { id.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_has_a_name_without_an_environment() {
        assert_eq!([0, 1000].map(|id| fallback_user_name(Uid::from_raw(id))), ["root", "1000"]);
    }
}
