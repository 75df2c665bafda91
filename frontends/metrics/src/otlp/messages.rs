//! The subset of OTLP messages that rswarm sends. Field numbers match the opentelemetry-proto project.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Attribute {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(message, optional, tag = "2")]
    pub(super) value: Option<Text>,
}

/// OTLP's `AnyValue`, which is always a string here.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Text {
    #[prost(string, tag = "1")]
    pub(super) text: String,
}

/// The object that measurements, logs and spans are about.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub(super) attributes: Vec<Attribute>,
}

/// The instrumentation scope that produced the metrics, logs or spans.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Scope {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) version: String,
}

/// Defines the request messages for metrics, logs and traces, which differ only in their item type.
macro_rules! requests {
    ($($(#[$doc:meta])* $request:ident, $of_resource:ident, $of_scope:ident, $item:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Message)]
        pub(super) struct $request {
            #[prost(message, repeated, tag = "1")]
            pub(super) resources: Vec<$of_resource>,
        }

        #[derive(Clone, PartialEq, Message)]
        pub(super) struct $of_resource {
            #[prost(message, optional, tag = "1")]
            pub(super) resource: Option<Resource>,
            #[prost(message, repeated, tag = "2")]
            pub(super) scopes: Vec<$of_scope>,
        }

        #[derive(Clone, PartialEq, Message)]
        pub(super) struct $of_scope {
            #[prost(message, optional, tag = "1")]
            pub(super) scope: Option<Scope>,
            #[prost(message, repeated, tag = "2")]
            pub(super) items: Vec<$item>,
        }

        impl $request {
            /// Adds the items about a resource, if there are any.
            pub(super) fn add(&mut self, resource: Resource, items: Vec<$item>) {
                if !items.is_empty() {
                    let scope = Some(Scope { name: "rswarm".into(), version: env!("CARGO_PKG_VERSION").into() });
                    let scopes = vec![$of_scope { scope, items }];
                    self.resources.push($of_resource { resource: Some(resource), scopes });
                }
            }
        }
    )*};
}

requests! {
    /// The body of a request with metrics.
    Metrics, MetricsOfResource, MetricsOfScope, Metric;
    /// The body of a request with logs.
    Logs, LogsOfResource, LogsOfScope, LogRecord;
    /// The body of a request with traces.
    Traces, TracesOfResource, TracesOfScope, Span;
}

/// A metric has either a gauge or a sum.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Metric {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) unit: String,
    #[prost(message, optional, tag = "5")]
    pub(super) gauge: Option<Gauge>,
    #[prost(message, optional, tag = "7")]
    pub(super) sum: Option<Sum>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Gauge {
    #[prost(message, repeated, tag = "1")]
    pub(super) points: Vec<Point>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Sum {
    #[prost(message, repeated, tag = "1")]
    pub(super) points: Vec<Point>,
    /// The aggregation temporality; 2 means cumulative.
    #[prost(int32, tag = "2")]
    pub(super) temporality: i32,
    #[prost(bool, tag = "3")]
    pub(super) is_monotonic: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Point {
    #[prost(fixed64, tag = "2")]
    pub(super) start_ns: u64,
    #[prost(fixed64, tag = "3")]
    pub(super) at_ns: u64,
    /// The value. It is an `Option` because protobuf would otherwise omit a zero.
    #[prost(double, optional, tag = "4")]
    pub(super) value: Option<f64>,
    #[prost(message, repeated, tag = "7")]
    pub(super) attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LogRecord {
    #[prost(fixed64, tag = "1")]
    pub(super) at_ns: u64,
    /// The OTLP severity number: 9 for INFO, 13 for WARN, 17 for ERROR.
    #[prost(int32, tag = "2")]
    pub(super) severity: i32,
    #[prost(message, optional, tag = "5")]
    pub(super) body: Option<Text>,
    #[prost(message, repeated, tag = "6")]
    pub(super) attributes: Vec<Attribute>,
    #[prost(fixed64, tag = "11")]
    pub(super) observed_at_ns: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) trace: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) parent: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(super) name: String,
    /// 1 means `SPAN_KIND_INTERNAL`.
    #[prost(int32, tag = "6")]
    pub(super) kind: i32,
    #[prost(fixed64, tag = "7")]
    pub(super) start_ns: u64,
    #[prost(fixed64, tag = "8")]
    pub(super) end_ns: u64,
    #[prost(message, repeated, tag = "9")]
    pub(super) attributes: Vec<Attribute>,
    #[prost(message, optional, tag = "15")]
    pub(super) status: Option<Status>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Status {
    #[prost(string, tag = "2")]
    pub(super) message: String,
    /// 1 for success, 2 for an error.
    #[prost(int32, tag = "3")]
    pub(super) code: i32,
}

/// The response to an accepted request, which has the same layout for all signals.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PartialSuccess {
    #[prost(int64, tag = "1")]
    pub(super) rejected: i64,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// `google.rpc.Status`, the response to a rejected request.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ErrorResponse {
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

/// Builds attributes from key-value pairs, omitting empty values.
pub(super) fn attributes<const N: usize>(pairs: [(&str, &str); N]) -> Vec<Attribute> {
    let pairs = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    pairs
        .map(|(key, value)| Attribute { key: key.to_owned(), value: Some(Text { text: value.to_owned() }) })
        .collect()
}
