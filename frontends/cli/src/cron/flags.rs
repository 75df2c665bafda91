//! The options of `cron create` and `cron update`.

use crate::output::units::parse_duration;
use crate::service::flags::{ModeArg, set};
use clap::Arg;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use rswarm_control::model::{CronSpec, Overlap};
use std::time::Duration;

/// When and how runs start. An absent option changes nothing.
#[derive(Debug, clap::Args)]
pub struct CronOptions {
    /// When to run: a cron expression such as '30 2 * * *', @daily, or '@every 90s' (repeatable)
    #[arg(long, value_name = "EXPRESSION")]
    schedule: Vec<String>,
    /// Time zone of the schedule, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// What to do at a scheduled time if a run is still active [default: skip]
    #[arg(long, value_parser = crate::parser::one_of(Overlap::ALL, Overlap::word))]
    overlap: Option<Overlap>,
    /// Make up for the latest missed time if it is at most this old [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    catch_up: Option<Duration>,
    /// Delay all runs by a fixed time below this limit, derived from the name [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    spread: Option<Duration>,
    /// Number of successful runs to keep with their logs [default: 3]
    #[arg(long, value_name = "N")]
    keep_successful: Option<u32>,
    /// Number of failed runs to keep with their logs [default: 3]
    #[arg(long, value_name = "N")]
    keep_failed: Option<u32>,
    /// Fail a run whose node is lost, instead of starting it again elsewhere
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    at_most_once: Option<bool>,
}

impl CronOptions {
    pub fn apply(self, spec: &mut CronSpec) {
        set(
            &mut spec.schedule.expressions,
            Some(self.schedule).filter(|expressions| !expressions.is_empty()),
        );
        set(&mut spec.schedule.timezone, self.timezone);
        set(&mut spec.overlap, self.overlap);
        set(&mut spec.catch_up, self.catch_up);
        set(&mut spec.spread, self.spread);
        set(&mut spec.keep_successful, self.keep_successful);
        set(&mut spec.keep_failed, self.keep_failed);
        set(&mut spec.at_most_once, self.at_most_once);
    }
}

/// Name prefixes of the service options that do not apply to cron jobs, with the error message for each group.
const SERVICE_ONLY: [(&[&str], &str); 2] = [
    (&["update_", "rollback_"], "cron jobs have no rolling updates; a change applies to the next run"),
    (
        &["publish", "http", "allow_from", "endpoint", "client_affinity"],
        "cron jobs have no ports or virtual IP; see `rswarm service create`",
    ),
];

/// Adapts an option of `service create` or `service update` to cron jobs. An option that does not apply is hidden and
/// rejected.
pub fn adapt_arg_for_cron(arg: Arg) -> Arg {
    let id = arg.get_id().as_str();
    let rejected =
        SERVICE_ONLY.into_iter().find(|(prefixes, _)| prefixes.iter().any(|it| id.starts_with(it)));
    if let Some((_, reason)) = rejected {
        return arg.hide(true).value_parser(move |_: &str| Err::<String, _>(reason));
    }
    match id {
        "mode" => {
            let modes = PossibleValuesParser::new(["replicated-job", "global-job"])
                .try_map(|name| <ModeArg as clap::ValueEnum>::from_str(&name, false));
            arg.help("Job mode").value_parser(modes).default_value("replicated-job")
        }
        "restart_condition" => arg
            .help("Whether to retry a failed task: none or on-failure [default: none]")
            .hide_possible_values(true)
            .hide_default_value(true),
        _ => arg,
    }
}
