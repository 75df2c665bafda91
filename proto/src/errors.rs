//! Errors as text.

/// The prefix of the error for a cluster request on a node that is not in a cluster.
pub const NO_CLUSTER: &str = "this node is not part of a cluster";
/// The prefix of the error for a manager-only request on a worker.
pub const IS_WORKER: &str = "this node is a worker";

/// An error with its causes on one line. A cause that its predecessor's text already contains is left out.
pub fn words(error: &anyhow::Error) -> String {
    let mut chain: Vec<String> = Vec::new();
    for cause in error.chain().map(ToString::to_string) {
        if !chain.last().is_some_and(|last| last.ends_with(&cause)) {
            chain.push(cause);
        }
    }
    chain.join(": ")
}
