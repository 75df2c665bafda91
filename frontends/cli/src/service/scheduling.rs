//! The options for a service's priority and disruption budget.

use rswarm_control::model::{PRIORITY_MAX, ServiceSpec};

/// An absent option changes nothing.
#[derive(Debug, Default, clap::Args)]
pub struct SchedulingOptions {
    /// Priority from 0 to 1000 (100 by default); a task that fits nowhere preempts tasks with a lower one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=i64::from(PRIORITY_MAX)))]
    priority: Option<u32>,
    /// Preempt tasks with a lower priority instead of waiting (on by default)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    preempt: Option<bool>,
    /// Maximum number of tasks that preemption and drains may leave unavailable
    #[arg(long, value_name = "N|default", value_parser = parse_disruption_budget)]
    max_disrupted: Option<u32>,
}

impl SchedulingOptions {
    pub fn apply(self, spec: &mut ServiceSpec) {
        if let Some(priority) = self.priority {
            spec.scheduling.get_or_insert_default().priority = priority;
        }
        if let Some(preempts) = self.preempt {
            spec.scheduling.get_or_insert_default().preempts = preempts;
        }
        if let Some(max) = self.max_disrupted {
            spec.scheduling.get_or_insert_default().max_disrupted = max;
        }
    }
}

fn parse_disruption_budget(text: &str) -> Result<u32, &'static str> {
    match text {
        "default" => Ok(0),
        _ => text.parse().ok().filter(|max| *max > 0).ok_or("expected a number of at least 1, or `default`"),
    }
}
