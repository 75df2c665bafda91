//! Small helpers that know nothing of the cluster's objects.

pub mod csv;
pub(crate) mod diff;
pub mod huge_pages;
pub mod monotonic;
pub mod spelling;
