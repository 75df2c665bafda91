//! The Git commit that this binary was built from.
//!
//! The binary crate sets it at startup, because a constant here would rebuild every crate after each commit.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit. Only the first call has an effect.
pub fn set(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit, or the empty string in a binary that records none.
pub fn get() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}
