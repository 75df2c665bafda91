//! The points at which a simulation can cut the power.

use std::io;

/// Marks a point in the code. Fails only if a simulation has just cut the power here; does nothing in a
/// release.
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
