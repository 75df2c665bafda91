//! Requests that a worker forwards to a manager for its local clients, with secrets hidden and the logs of other nodes
//! omitted. On managers, the response is complete.

use rswarm_proto::headers::MASKED;
use tonic::Request;
use tonic::metadata::MetadataValue;

/// Builds a request that accepts a masked response, which hides secrets and omits other nodes' logs.
pub(crate) fn masked_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(MASKED, MetadataValue::from_static("1"));
    request
}
