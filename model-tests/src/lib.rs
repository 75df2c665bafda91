//! A cluster in one process ([`world`]), and a search for violations of the guarantees in docs/guarantees.md.
//!
//! ```text
//! generator ─► history ─► files ─► simulated clients ─► world ─┐
//!                 │          └───► real clients ──────► lab ───┴─► observation ─► oracle ─► law
//!                 └◄─────────────────────── shrink ◄─────────────────────────────────────────┘
//! ```

#![allow(missing_docs, reason = "only this package's tests use the crate")]

#[macro_use]
mod words;

pub mod files;
mod forks;
mod generator;
pub mod history;
pub mod image;
pub mod known;
pub mod law;
pub mod meetings;
pub mod observation;
pub mod oracle;
pub mod request_kinds;
pub mod run;
pub mod search;
pub mod shrink;
pub mod simulated;
mod transcript;
pub mod verb;
pub mod world;
