//! The dependency options of `service create` and `service update`.

use super::removals::removal_warnings;
use rswarm_control::model::{Condition, ServiceSpec};

/// The option of a new service.
#[derive(Debug, clap::Args)]
pub struct DependsOn {
    /// Wait to start until another service has started, is `healthy` or has `completed`
    #[arg(long, value_name = "SERVICE[=CONDITION]", value_parser = parse_dependency)]
    depends_on: Vec<(String, Condition)>,
}

/// The options of a service that exists.
#[derive(Debug, clap::Args)]
pub struct DependsOnChanges {
    /// Add a dependency; applies only if the service has not started yet
    #[arg(long, value_name = "SERVICE[=CONDITION]", value_parser = parse_dependency)]
    depends_on_add: Vec<(String, Condition)>,
    /// Remove a dependency
    #[arg(long, value_name = "SERVICE")]
    depends_on_rm: Vec<String>,
}

impl DependsOn {
    pub fn apply(self, spec: &mut ServiceSpec) {
        spec.depends_on.extend(self.depends_on);
    }
}

impl DependsOnChanges {
    /// Warnings about removed dependencies that the service does not have.
    pub fn removal_warnings(&self, spec: &ServiceSpec) -> Vec<String> {
        removal_warnings("--depends-on-rm", &self.depends_on_rm, |name| spec.depends_on.contains_key(name))
    }

    pub fn apply(self, spec: &mut ServiceSpec) {
        spec.depends_on.retain(|name, _| !self.depends_on_rm.contains(name));
        spec.optional_dependencies.retain(|name| spec.depends_on.contains_key(name));
        spec.depends_on.extend(self.depends_on_add);
    }
}

/// Parses a dependency such as `db` or `db=healthy`. Also accepts Compose's condition names.
fn parse_dependency(text: &str) -> Result<(String, Condition), String> {
    let (name, condition_name) = text.split_once('=').unwrap_or((text, "started"));
    let conditions = [
        ("started", Condition::Started),
        ("healthy", Condition::Healthy),
        ("completed", Condition::Completed),
    ];
    let matching =
        conditions.iter().find(|(short, condition)| [*short, condition.word()].contains(&condition_name));
    match matching {
        Some((_, condition)) => Ok((name.to_owned(), *condition)),
        None => {
            Err(format!("invalid condition `{condition_name}`: expected `started`, `healthy` or `completed`"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use clap::Parser;

    #[derive(Parser)]
    struct Created {
        #[command(flatten)]
        options: DependsOn,
    }

    #[derive(Parser)]
    struct Updated {
        #[command(flatten)]
        options: DependsOnChanges,
    }

    #[test]
    fn a_service_depends_on_others_with_a_condition_for_each() {
        let mut spec = samples::sample_service("web").spec;
        let message = "create --depends-on db=healthy --depends-on cache \
                     --depends-on migrate=service_completed_successfully";
        Created::try_parse_from(message.split_whitespace()).expect("it parses").options.apply(&mut spec);
        let conditions: Vec<_> = spec.depends_on.iter().map(|(name, on)| (name.as_str(), *on)).collect();
        let expected =
            [("cache", Condition::Started), ("db", Condition::Healthy), ("migrate", Condition::Completed)];
        assert_eq!(conditions, expected);

        let message = "update --depends-on-rm cache --depends-on-rm mail --depends-on-add db";
        let options = Updated::try_parse_from(message.split_whitespace()).expect("it parses").options;
        let warned = "--depends-on-rm mail has no effect: not set on the service";
        assert_eq!(options.removal_warnings(&spec), [warned]);
        options.apply(&mut spec);
        assert_eq!(spec.depends_on.get("cache"), None);
        assert_eq!(spec.depends_on["db"], Condition::Started);
    }

    #[test]
    fn an_unknown_condition_is_rejected() {
        let error = parse_dependency("db=ready").expect_err("there is none of that name");
        assert!(error.contains("invalid condition `ready`"), "{error}");
    }
}
