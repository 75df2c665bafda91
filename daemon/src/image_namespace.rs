//! The header with which one daemon tells another whose private images a call is about. Without it, a call is about the
//! shared images.

use tonic::Request;
use tonic::metadata::MetadataValue;

const HEADER: &str = "rswarm-image-namespace-bin";

/// A request about the images of a namespace.
pub fn request<T>(message: T, namespace: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(namespace) = namespace {
        request.metadata_mut().insert_bin(HEADER, MetadataValue::from_bytes(namespace.as_bytes()));
    }
    request
}

/// The namespace that a request names. Trust it only from managers and cluster admins.
pub fn from_request<T>(request: &Request<T>) -> Option<String> {
    let bytes = request.metadata().get_bin(HEADER)?.to_bytes().unwrap_or_default();
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
