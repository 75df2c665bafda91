//! Integration tests that run a gateway between clients and tasks.

mod clients;
mod odd;
mod proxy;
mod serve;
