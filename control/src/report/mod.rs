//! What users are told: problems, explanations, warnings, alerts and the results of dry runs.

pub mod alerts;
pub mod drain;
pub mod dry_run;
pub mod explain;
pub mod headroom;
pub mod interpreted_secrets;
pub mod problems;
pub mod route_status;
pub(crate) mod service_warnings;
pub(crate) mod set_report;
pub mod unschedulable;
