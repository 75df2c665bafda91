//! Renders and parses objects in the Docker API's JSON format, which `inspect` and `--format json` also print. Field
//! names match what Docker tools expect, and are stable: fields can be added, but not renamed or removed.

pub mod audit;
pub mod container;
pub mod container_id;
pub mod file_object;
pub mod health;
pub mod lists;
pub mod network;
pub mod node;
pub mod read;
pub mod schedules;
pub mod service;
pub mod spelling;
pub mod task;
pub mod task_list;
pub mod value;

mod declared;
mod fields;
mod lines;
mod profile;

pub use declared::Keys;
pub use fields::get_ignoring_case;

use rswarm_control::model::Meta;
use value::Struct;

/// A structure with the fields that every object has.
pub fn base_object(kind: &'static str, id: impl std::fmt::Display, meta: &Meta) -> Struct {
    meta.add_to(Struct::new(kind).with("ID", id.to_string()))
}
