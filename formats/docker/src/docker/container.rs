//! The labels and name filters that Docker clients use to find a service's containers.

use regex::{RegexSet, RegexSetBuilder};

/// The labels that Docker tools use to identify a task's container. `name` is the task name, such as `web.1`.
pub fn swarm_labels(node: &str, service: &str, name: &str, task: &str) -> [(String, String); 6] {
    let service_name = name.rsplit_once('.').map_or(name, |(service, _)| service);
    let task_name = format!("{name}.{task}");
    let labels = [
        ("node.id", node),
        ("service.id", service),
        ("service.name", service_name),
        ("task", ""),
        ("task.id", task),
        ("task.name", task_name.as_str()),
    ];
    labels.map(|(key, value)| (format!("com.docker.swarm.{key}"), value.to_owned()))
}

/// Docker's `name` filter: regular expressions, one of which must match a part of the name.
#[derive(Debug)]
pub struct NameFilter(RegexSet);

impl NameFilter {
    /// The size limit of the compiled expressions.
    const BYTES_MAX: usize = 1 << 20;

    /// Compiles the filter's patterns. With no patterns, all names match.
    ///
    /// # Errors
    /// If a pattern is not a valid regular expression, or the compiled patterns are too large.
    pub fn new(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, String> {
        let set = RegexSetBuilder::new(patterns).size_limit(Self::BYTES_MAX).build();
        set.map(Self).map_err(|error| format!("invalid filter 'name': {error}"))
    }

    /// Whether a name passes the filter.
    pub fn matches(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.is_match(name)
    }

    /// Whether the name of a container passes, with or without Docker's leading slash.
    pub fn matches_container(&self, name: &str) -> bool {
        self.matches(name) || self.matches(&format!("/{name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_matched_by_regular_expressions() {
        let is = |wanted| NameFilter::new([wanted]).expect("it is valid").matches_container("web.1.t1");
        assert!(is("web") && is("eb.1") && is("^/web") && is("^web.1.t1$") && is("t1$"));
        assert!(is("web.*") && is(r"web\.[0-9]") && is("db|web"));
        assert!(!is("^eb") && !is("web$") && !is("db"));
        assert!(NameFilter::new(["web("]).is_err());
    }
}
