//! Rewrites "unknown method" errors from an older leader to say that the leader needs an upgrade. Otherwise the client
//! would blame the daemon that it connected to.

use tonic::body::Body;
use tonic::{Code, Status};

/// The message prefixes with which daemon versions report an unknown method. They send no reason code, so the text must
/// be matched. tonic's router sends an empty message instead.
const UNKNOWN_METHOD_PREFIXES: [&str; 2] = ["no such call:", "unknown RPC method:"];

/// Rewrites the leader's error message if it reports an unknown method. The status stays `Unimplemented`, because
/// clients rely on it to trigger their fallbacks.
pub(super) fn explain_unknown_method(response: http::Response<Body>) -> http::Response<Body> {
    let is_unknown_method = Status::from_header_map(response.headers()).is_some_and(|status| {
        let message = status.message();
        status.code() == Code::Unimplemented
            && (message.is_empty() || UNKNOWN_METHOD_PREFIXES.iter().any(|it| message.starts_with(it)))
    });
    if !is_unknown_method {
        return response;
    }
    Status::unimplemented(
        "the leader's version of rswarm is too old for this command\nhelp: upgrade all managers; `rswarm node ls` \
         shows the leader",
    )
    .into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_method_is_blamed_on_the_leader() {
        for (code, message, is_blamed) in [
            (Code::Unimplemented, "", true),
            (Code::Unimplemented, "no such call: /rswarm.v1.Control/SearchLogs", true),
            (Code::Unimplemented, "node n2 is too old", false),
            (Code::NotFound, "", false),
        ] {
            let response = explain_unknown_method(Status::new(code, message).into_http());
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!((status.code(), status.message().starts_with("the leader")), (code, is_blamed));
        }
    }
}
