//! The output of commands: values, templates, tables, lists and progress.

pub(crate) mod backup_progress;
pub mod diff;
pub mod filter;
pub mod inspect;
pub mod listing;
pub mod order;
pub mod progress;
pub(crate) mod raw_mode;
pub mod table;
pub mod template;
pub mod terminal;
pub mod units;

pub use filter::Filter;
pub use listing::{ListFormat, ListOptions};
pub use order::natural_cmp;
pub use rswarm_formats::docker::value::{self, Struct, Value};
pub use rswarm_formats::short::glob;
