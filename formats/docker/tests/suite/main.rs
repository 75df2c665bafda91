//! Compose files, short forms, and the JSON of Docker's clients: each is read, written, and read again.

mod compose;
mod compose_build;
mod compose_load;
mod compose_paths;
mod compose_schedules;
mod manual_keys;
mod round_trip;
mod short_forms;
mod sparse_specs;
mod spelling;
#[path = "../../../../proto/tests/strategies/mod.rs"]
#[allow(dead_code, reason = "most of them are for other objects")]
mod strategies;
