//! Tests of the public API, with images that exist only as configurations.

mod errors;
mod files;
mod hostile;
mod instructions;
mod invariants;
mod patterns;
mod stages;

use rswarm_dockerfile::{Diagnostic, Operation, Options, Plan, Run};

use invariants::{options, plan_with};

/// Plans instructions that follow `FROM base`.
fn plan(body: &str) -> Plan {
    plan_with(format!("FROM base\n{body}"), &options()).unwrap_or_else(|errors| panic!("{body}: {errors:?}"))
}

fn with_args(args: &[(&str, &str)]) -> Options {
    Options {
        args: args.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        ..options()
    }
}

fn last_operation(mut plan: Plan) -> Operation {
    plan.stages.pop().unwrap().steps.pop().unwrap().operation.unwrap()
}

fn last_run(plan: Plan) -> Run {
    let Operation::Run(run) = last_operation(plan) else { panic!("the last step is not RUN") };
    run
}

#[track_caller]
fn assert_diagnostics(actual: &[Diagnostic], expected: &[(u32, &str)]) {
    let is_match = actual
        .iter()
        .zip(expected)
        .all(|(actual, (line, part))| actual.lines.first == *line && actual.message.contains(part));
    assert!(is_match && actual.len() == expected.len(), "expected {expected:?}, got {actual:?}");
}
