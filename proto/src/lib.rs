//! Messages on the wire and on disk: the generated types and services, and all conversions between them and
//! the model of `rswarm-control`. Values are validated here, once.

pub mod access_token;
pub mod backup;
pub mod build_commit;
pub mod convert;
pub mod errors;
pub mod headers;
pub mod names;
pub mod request_level;
pub mod rpc;
pub mod secret;
pub mod shared_view;
pub mod store;
pub mod upload;
pub mod windows;

pub use convert::{Invalid, Problem};

/// The generated messages, clients and servers of `rswarm.v1`. `build/renames.rs` gives a few of them other names.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("rswarm.v1");

    /// The messages that managers write to disk.
    pub mod store {
        tonic::include_proto!("rswarm.v1.store");
    }
}

/// The calls of etcd's API that benchmarks use.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod etcd {
    tonic::include_proto!("etcdserverpb");
}

/// The 1-based sequence number of a cluster epoch (called `incarnation` in messages). Each forced restart raises it.
pub fn epoch_number(epoch: u64) -> u64 {
    (epoch >> 32) + 1
}
