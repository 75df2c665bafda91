//! Failpoints at which a simulation can inject a power failure.

use std::io;

/// Marks a failpoint. Fails only if a simulation has just cut the power here; a no-op in release builds.
#[inline]
pub(crate) fn check_failpoint(point: &'static str) -> io::Result<()> {
    #[cfg(feature = "sim")]
    return crate::sim::check_failpoint(point);
    #[cfg(not(feature = "sim"))]
    {
        let _ = point;
        Ok(())
    }
}
