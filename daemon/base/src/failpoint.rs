//! Failpoints for tests. `RSWARM_DIES_AT=init.founded` aborts the daemon at one of the steps that handle certificates
//! and keys. `FAILPOINTS=panic.session`, which labs pass through, makes a component of the daemon panic once when it
//! starts. Builds without debug assertions ignore both.

/// All failpoints: the steps of autolock, of replacing any small file, of `init`, of `join`, and of a renewal.
pub const FAILPOINTS: [&str; 16] = [
    "autolock.saved",
    "autolock.rekeyed",
    "autolock.unwrapped",
    "identity.opened",
    "identity.written",
    "identity.synced",
    "identity.named",
    "identity.durable",
    "init.claimed",
    "init.founded",
    "init.saved",
    "join.issued",
    "join.claimed",
    "join.saved",
    "renewal.issued",
    "renewal.saved",
];

fn armed_failpoint() -> Option<String> {
    cfg!(debug_assertions).then(|| std::env::var("RSWARM_DIES_AT").ok()).flatten()
}

/// Whether a `renewal.*` failpoint is set, in which case the node's certificate is treated as due for renewal.
#[inline]
pub fn forces_renewal() -> bool {
    armed_failpoint().is_some_and(|at| at.starts_with("renewal."))
}

/// Aborts the process if the failpoint `point` is set.
#[inline]
pub fn abort_if_armed(point: &str) {
    debug_assert!(FAILPOINTS.contains(&point), "{point} is not a registered failpoint");
    if armed_failpoint().is_some_and(|at| at == point) {
        std::process::abort();
    }
}

/// Panics if the failpoint of `part` is set. Called when a component starts for the first time.
pub fn panic_if_armed(part: &str) {
    let points =
        cfg!(debug_assertions).then(|| std::env::var("FAILPOINTS").ok()).flatten().unwrap_or_default();
    let panics = points.split(',').any(|point| point.strip_prefix("panic.") == Some(part));
    assert!(!panics, "failpoint triggered");
}
