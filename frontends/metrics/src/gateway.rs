//! Metrics of the HTTP requests that this node's gateway has served.

use super::text::{Kind, Labels, Series, TextEncoder};
use rswarm_proto::v1 as pb;

const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// Adds the requests of each version of each service.
pub(super) fn add(text: &mut TextEncoder, http: &pb::HttpCounts) {
    let labels = |count: &pb::HttpCount| {
        Labels::single("service", &count.service).with("version", &count.version.to_string())
    };
    let requests = http.counts.iter().flat_map(|count| {
        let classes = STATUS_CLASSES.iter().zip(&count.classes).filter(|(_, requests)| **requests > 0);
        classes.map(move |(class, requests)| (labels(count).with("class", class), *requests as f64))
    });
    let help = "Requests by service, version and status class.";
    text.add(Kind::Counter, "rswarm_http_requests_total", help, requests);
    let aborted = http.counts.iter().filter(|count| count.aborted > 0);
    let aborted = aborted.map(|count| (Labels::single("service", &count.service), count.aborted as f64));
    text.add(Kind::Counter, "rswarm_http_aborted_requests_total", "Requests aborted by the client.", aborted);
    let broken =
        http.counts.iter().filter(|count| count.broken > 0).map(|count| (labels(count), count.broken as f64));
    let help = "Responses that broke off, or had a gRPC server error.";
    text.add(Kind::Counter, "rswarm_http_broken_responses_total", help, broken);
    let latencies = http.counts.iter().map(|count| {
        let bounds = http.latencies_ms.iter().map(|bound| f64::from(*bound) / 1e3);
        Series {
            labels: labels(count),
            buckets: bounds.zip(count.latencies.iter().copied()).collect(),
            count: count.latencies.iter().sum(),
            sum: count.latency_us as f64 / 1e6,
        }
    });
    let help = "Time until the response started.";
    text.add_histogram("rswarm_http_request_duration_seconds", help, latencies);
}

#[cfg(test)]
mod tests {
    use super::super::tests::requests;
    use super::super::text::{Format, MetricSubset};
    use super::*;
    use expect_test::expect;

    #[test]
    fn requests_are_shown_by_version() {
        let mut text = TextEncoder::new(Format::Prometheus, MetricSubset::All);
        add(&mut text, &requests());
        add(&mut text, &pb::HttpCounts::default());
        expect![[r##"
            # HELP rswarm_http_requests_total Requests by service, version and status class.
            # TYPE rswarm_http_requests_total counter
            rswarm_http_requests_total{service="web",version="7",class="2xx"} 3
            rswarm_http_requests_total{service="web",version="7",class="5xx"} 1
            # HELP rswarm_http_aborted_requests_total Requests aborted by the client.
            # TYPE rswarm_http_aborted_requests_total counter
            rswarm_http_aborted_requests_total{service="web"} 2
            # HELP rswarm_http_broken_responses_total Responses that broke off, or had a gRPC server error.
            # TYPE rswarm_http_broken_responses_total counter
            rswarm_http_broken_responses_total{service="web",version="7"} 1
            # HELP rswarm_http_request_duration_seconds Time until the response started.
            # TYPE rswarm_http_request_duration_seconds histogram
            rswarm_http_request_duration_seconds_bucket{service="web",version="7",le="0.005"} 1
            rswarm_http_request_duration_seconds_bucket{service="web",version="7",le="1"} 3
            rswarm_http_request_duration_seconds_bucket{service="web",version="7",le="+Inf"} 4
            rswarm_http_request_duration_seconds_sum{service="web",version="7"} 2.5
            rswarm_http_request_duration_seconds_count{service="web",version="7"} 4
        "##]]
        .assert_eq(&text.finish().concat());
    }
}
