//! Each feature's rules, as functions of the state. They propose no changes on their own, and all later stages use
//! them.

pub mod access;
pub mod accounts;
pub(crate) mod api_programs;
pub mod audit;
pub mod autolock;
pub mod certificates;
pub mod disk;
pub(crate) mod disruption;
pub mod health;
pub mod hidden;
pub mod host_network;
pub mod http;
pub mod images;
pub mod load;
pub(crate) mod lookup;
pub mod membership;
pub mod one_off;
pub mod policy;
pub(crate) mod replacement;
pub mod scrape;
pub(crate) mod stability;
pub(crate) mod support;
pub mod template;
pub mod uploads;
pub mod volume_copies;
pub(crate) mod volume_use;
pub mod writers;
