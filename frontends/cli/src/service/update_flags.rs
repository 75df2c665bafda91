//! The rolling update and rollback options: `--update-…` and `--rollback-…`.

use super::flags::set;
use clap::ValueEnum;
use rswarm_control::model::{FailureAction, ServiceSpec, UpdateOrder};
use rswarm_formats::short::{parse_duration, parse_permille};
use std::time::Duration;

/// The order of the old and the new task, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OrderArg {
    /// Start the new task before stopping the old one
    StartFirst,
    /// Stop the old task before starting the new one
    StopFirst,
}

/// The reaction to failures of new tasks, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FailureActionArg {
    /// Pause the update
    Pause,
    /// Continue
    Continue,
    /// Roll back to the previous spec
    Rollback,
}

/// The reaction to failures during a rollback, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RollbackActionArg {
    /// Pause the rollback
    Pause,
    /// Continue
    Continue,
}

/// The options for the replacement of tasks. An absent option changes nothing.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Updates and rollbacks")]
pub struct RolloutOptions {
    /// Maximum number of tasks updated simultaneously; 0 for all at once [default: 1]
    #[arg(long, value_name = "N")]
    update_parallelism: Option<u32>,
    /// Delay between task updates [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_delay: Option<Duration>,
    /// Time to monitor each new task; exiting within it is a failure [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_monitor: Option<Duration>,
    /// Update order [default: stop-first]
    #[arg(long, value_enum)]
    update_order: Option<OrderArg>,
    /// Action on update failure [default: pause]
    #[arg(long, value_enum)]
    update_failure_action: Option<FailureActionArg>,
    /// Failure rate to tolerate during an update, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = parse_permille)]
    update_max_failure_ratio: Option<u16>,
    /// Pause or roll back if no new task reaches running within this time; 0s waits forever [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_progress_deadline: Option<Duration>,
    /// How long a new task must run before the next is replaced [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    update_healthy_time: Option<Duration>,
    /// Like --update-parallelism, for rollbacks
    #[arg(long, value_name = "N")]
    rollback_parallelism: Option<u32>,
    /// Like --update-delay, for rollbacks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_delay: Option<Duration>,
    /// Like --update-monitor, for rollbacks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_monitor: Option<Duration>,
    /// Like --update-order, for rollbacks
    #[arg(long, value_enum)]
    rollback_order: Option<OrderArg>,
    /// Action on rollback failure [default: pause]
    #[arg(long, value_enum)]
    rollback_failure_action: Option<RollbackActionArg>,
    /// Like --update-max-failure-ratio, for rollbacks
    #[arg(long, value_name = "RATIO", value_parser = parse_permille)]
    rollback_max_failure_ratio: Option<u16>,
    /// Like --update-progress-deadline, for rollbacks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_progress_deadline: Option<Duration>,
    /// Like --update-healthy-time, for rollbacks
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rollback_healthy_time: Option<Duration>,
}

impl RolloutOptions {
    pub fn apply(self, spec: &mut ServiceSpec) {
        let order = |order: OrderArg| match order {
            OrderArg::StartFirst => UpdateOrder::StartFirst,
            OrderArg::StopFirst => UpdateOrder::StopFirst,
        };
        let action = self.update_failure_action.map(|action| match action {
            FailureActionArg::Pause => FailureAction::Pause,
            FailureActionArg::Continue => FailureAction::Continue,
            FailureActionArg::Rollback => FailureAction::Rollback,
        });
        let update = &mut spec.update;
        set(&mut update.parallelism, self.update_parallelism);
        set(&mut update.delay, self.update_delay);
        set(&mut update.monitor, self.update_monitor);
        set(&mut update.order, self.update_order.map(order));
        set(&mut update.failure_action, action);
        set(&mut update.max_failure_permille, self.update_max_failure_ratio);
        set(&mut update.progress_deadline, self.update_progress_deadline);
        set(&mut update.healthy_time, self.update_healthy_time);

        let action = self.rollback_failure_action.map(|action| match action {
            RollbackActionArg::Pause => FailureAction::Pause,
            RollbackActionArg::Continue => FailureAction::Continue,
        });
        let rollback = &mut spec.rollback;
        set(&mut rollback.parallelism, self.rollback_parallelism);
        set(&mut rollback.delay, self.rollback_delay);
        set(&mut rollback.monitor, self.rollback_monitor);
        set(&mut rollback.order, self.rollback_order.map(order));
        set(&mut rollback.failure_action, action);
        set(&mut rollback.max_failure_permille, self.rollback_max_failure_ratio);
        set(&mut rollback.progress_deadline, self.rollback_progress_deadline);
        set(&mut rollback.healthy_time, self.rollback_healthy_time);
    }
}
