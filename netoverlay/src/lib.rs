//! The overlay network, which carries packets and connections between the nodes of a cluster.
//!
//! The sans-IO modules ([`table`], [`decide`]) define what is routable and how packets, DNS names and connections are
//! handled. The others do the I/O: [`peer`] between nodes, [`device`] and [`network`] in the kernel, [`ingress`] for
//! published ports and `resolver` for DNS. [`Overlay`] ties them together.

pub mod decide;
pub mod device;
mod handover;
pub mod host;
pub mod ingress;
pub mod network;
mod overlay;
pub mod peer;
mod resolver;
mod supervisor;
pub mod table;
#[cfg(test)]
mod testing;
mod view;

pub use handover::Sockets;
pub use overlay::{
    AttachRequest, Config, Error, Event, LocalSandbox, Overlay, PendingAttachment, Problem, ProblemKind,
    Status,
};
