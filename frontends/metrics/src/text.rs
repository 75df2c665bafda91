//! The Prometheus and OpenMetrics text exposition formats.

use std::borrow::Borrow;
use std::fmt::Write as _;
use std::mem;

/// The size at which the encoder starts a new output chunk.
const CHUNK_BYTES: usize = 256 << 10;
/// The buffer capacity of a chunk, with room for a last line that overshoots `CHUNK_BYTES`.
const CHUNK_CAPACITY: usize = CHUNK_BYTES + CHUNK_BYTES / 8;

/// The two exposition formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// The original Prometheus text format, which every client supports.
    Prometheus,
    OpenMetrics,
}

impl Format {
    /// Selects the format for this `Accept` header.
    pub(super) fn from_accept_header(accept: &str) -> Self {
        let is_open_metrics = |kind: &str| {
            let mut parts = kind.split(';').map(str::trim);
            parts.next() == Some("application/openmetrics-text") && parts.any(|part| part == "version=1.0.0")
        };
        if accept.split(',').any(is_open_metrics) { Self::OpenMetrics } else { Self::Prometheus }
    }

    /// The format's content type. Prometheus rejects a response without a content type.
    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The subset of metrics that a client requests. Prometheus configurations often scrape several exporters, and each
/// job gets its own subset, so that nothing is counted twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricSubset {
    All,
    /// The container metrics that cAdvisor exports.
    Containers,
    /// The host metrics that node_exporter exports.
    Node,
    /// Everything except the cluster metrics.
    Local,
    /// The cluster metrics, which any node fetches from the managers.
    Cluster,
}

impl MetricSubset {
    /// Parses a subset name. An empty name selects all metrics.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "" => Some(Self::All),
            "containers" => Some(Self::Containers),
            "node" => Some(Self::Node),
            "local" => Some(Self::Local),
            "cluster" => Some(Self::Cluster),
            _ => None,
        }
    }

    fn includes(self, metric: &str) -> bool {
        match self {
            Self::All | Self::Local | Self::Cluster => true,
            Self::Containers => {
                ["container_", "machine_", "cadvisor_"].iter().any(|begin| metric.starts_with(begin))
            }
            Self::Node => metric.starts_with("node_"),
        }
    }
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A monotonic counter, whose name ends in `_total`.
    Counter,
    Gauge,
    /// A gauge that is exported without a type, because Docker's name for it ends in `_total` like a counter's.
    Untyped,
}

/// The labels of a sample, already formatted for output.
#[derive(Clone, Debug, Default)]
pub(super) struct Labels(String);

impl Labels {
    pub(super) fn single(name: &str, value: &str) -> Self {
        Self::default().with(name, value)
    }

    /// Adds a label.
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        if !self.0.is_empty() {
            self.0.push(',');
        }
        self.0.push_str(name);
        self.0.push_str("=\"");
        for c in value.chars() {
            match c {
                '\\' => self.0.push_str("\\\\"),
                '"' => self.0.push_str("\\\""),
                '\n' => self.0.push_str("\\n"),
                c => self.0.push(c),
            }
        }
        self.0.push('"');
        self
    }
}

/// One series of a histogram.
pub(super) struct Series {
    pub(super) labels: Labels,
    /// The upper bound and the count of each bucket.
    pub(super) buckets: Vec<(f64, u64)>,
    /// The total number of observations, including those above the last bucket.
    pub(super) count: u64,
    pub(super) sum: f64,
}

/// Exposition text, built one metric family at a time. Long output is split into chunks, so that neither growing nor
/// sending it needs a copy.
pub(super) struct TextEncoder {
    format: Format,
    subset: MetricSubset,
    finished_chunks: Vec<String>,
    text: String,
}

impl TextEncoder {
    pub(super) fn new(format: Format, part: MetricSubset) -> Self {
        Self {
            format,
            subset: part,
            finished_chunks: Vec::new(),
            text: String::with_capacity(CHUNK_CAPACITY),
        }
    }

    /// Adds all samples of a metric. The metric is skipped if it has no samples or was not requested.
    pub(super) fn add<L: Borrow<Labels>>(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, f64)>,
    ) {
        let mut samples = samples.into_iter().peekable();
        if !self.subset.includes(name) || samples.peek().is_none() {
            return;
        }
        let (family, type_name) = match (self.format, kind) {
            // In OpenMetrics, a counter's samples end in `_total`, but its family name does not.
            (Format::OpenMetrics, Kind::Counter) => (name.strip_suffix("_total").unwrap_or(name), "counter"),
            (Format::Prometheus, Kind::Counter) => (name, "counter"),
            (_, Kind::Gauge) => (name, "gauge"),
            (Format::OpenMetrics, Kind::Untyped) => (name, "unknown"),
            (Format::Prometheus, Kind::Untyped) => (name, "untyped"),
        };
        let _ = write!(self.text, "# HELP {family} {help}\n# TYPE {family} {type_name}\n");
        for (labels, value) in samples {
            let labels: &Labels = labels.borrow();
            if self.text.len() >= CHUNK_BYTES {
                self.finished_chunks
                    .push(mem::replace(&mut self.text, String::with_capacity(CHUNK_CAPACITY)));
            }
            self.text.push_str(name);
            if !labels.0.is_empty() {
                self.text.extend(["{", labels.0.as_str(), "}"]);
            }
            let _ = writeln!(self.text, " {value}");
        }
    }

    /// Adds a histogram. It is skipped if it has no series or was not requested.
    pub(super) fn add_histogram(
        &mut self,
        name: &str,
        help: &str,
        histograms: impl IntoIterator<Item = Series>,
    ) {
        let mut histograms = histograms.into_iter().peekable();
        if !self.subset.includes(name) || histograms.peek().is_none() {
            return;
        }
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} histogram\n");
        for Series { labels, buckets: groups, count, sum } in histograms {
            let mut cumulative = 0;
            let sums = groups.into_iter().map(|(bound, values)| {
                cumulative += values;
                (bound.to_string(), cumulative)
            });
            for (bound, cumulative) in sums.chain([("+Inf".to_owned(), count)]) {
                let Labels(labels) = labels.clone().with("le", &bound);
                let _ = writeln!(self.text, "{name}_bucket{{{labels}}} {cumulative}");
            }
            let Labels(labels) = labels;
            let _ = writeln!(self.text, "{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}");
        }
    }

    /// Adds a metric with a single sample, which has no labels.
    pub(super) fn add_one(&mut self, kind: Kind, name: &str, help: &str, value: f64) {
        self.add(kind, name, help, [(Labels::default(), value)]);
    }

    /// Returns the text in chunks.
    pub(super) fn finish(mut self) -> Vec<String> {
        if self.format == Format::OpenMetrics {
            self.text.push_str("# EOF\n");
        }
        self.finished_chunks.push(self.text);
        self.finished_chunks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_format_follows_the_accept_header() {
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
                          text/plain;version=0.0.4;q=0.5,*/*;q=0.2";
        for (accept, format) in [
            (prometheus, Format::OpenMetrics),
            ("application/openmetrics-text; version=0.0.1", Format::Prometheus),
            ("", Format::Prometheus),
            ("image/png", Format::Prometheus),
        ] {
            assert_eq!(Format::from_accept_header(accept), format, "{accept}");
        }
    }

    #[test]
    fn long_output_is_chunked_at_line_boundaries() {
        let mut text = TextEncoder::new(Format::Prometheus, MetricSubset::All);
        let labels = Labels::single("name", &"x".repeat(100));
        text.add(Kind::Gauge, "memory", "Memory.", (0..5000).map(|number| (&labels, f64::from(number))));
        let chunks = text.finish();
        assert!(chunks.len() > 2 && chunks.iter().all(|chunk| chunk.ends_with('\n')));
        assert!(chunks.iter().all(|chunk| chunk.capacity() < 2 * CHUNK_CAPACITY), "none had to grow");
        assert_eq!(chunks.concat().lines().count(), 5002);
    }

    #[test]
    fn values_of_labels_are_escaped() {
        let written = |format| {
            let mut text = TextEncoder::new(format, MetricSubset::All);
            let labels = Labels::single("a", "say \"x\"\n").with("b", r"c:\d");
            text.add(Kind::Counter, "reads_total", "Reads.", [(&labels, 1.5)]);
            text.add(Kind::Gauge, "absent", "Nothing.", Vec::<(Labels, f64)>::new());
            text.add_one(Kind::Untyped, "jobs_total", "Jobs.", 3.0);
            text.finish().concat()
        };
        expect![[r#"
            # HELP reads_total Reads.
            # TYPE reads_total counter
            reads_total{a="say \"x\"\n",b="c:\\d"} 1.5
            # HELP jobs_total Jobs.
            # TYPE jobs_total untyped
            jobs_total 3
        "#]]
        .assert_eq(&written(Format::Prometheus));
        expect![[r#"
            # HELP reads Reads.
            # TYPE reads counter
            reads_total{a="say \"x\"\n",b="c:\\d"} 1.5
            # HELP jobs_total Jobs.
            # TYPE jobs_total unknown
            jobs_total 3
            # EOF
        "#]]
        .assert_eq(&written(Format::OpenMetrics));
    }
}
