//! The gRPC metadata header that tells another daemon which namespace's private images a call refers to. Without the
//! header, a call refers to the shared images.

use tonic::Request;
use tonic::metadata::MetadataValue;

const HEADER: &str = "rswarm-image-namespace-bin";

/// Wraps `message` in a request that refers to the private images of `namespace`, or to the shared images for `None`.
pub fn request<T>(message: T, namespace: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(namespace) = namespace {
        request.metadata_mut().insert_bin(HEADER, MetadataValue::from_bytes(namespace.as_bytes()));
    }
    request
}

/// Reads the image namespace from a request's metadata. Trust it only if the caller is a manager or a cluster admin.
pub fn from_request<T>(request: &Request<T>) -> Option<String> {
    let bytes = request.metadata().get_bin(HEADER)?.to_bytes().unwrap_or_default();
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
