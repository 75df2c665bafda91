//! `rswarm sync diff`, and the plan that `sync add` shows.

use crate::service::dry_run::print_dry_run;
use crate::{Context, IntoMessage, pb};
use anyhow::{Result, ensure};
use rswarm_control::model::short_commit;
use std::io::Write as _;

/// Compare the newest commit with what is running, including manual changes
#[derive(Debug, clap::Args)]
pub struct Diff {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
}

impl Diff {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let plan =
            cx.client().await?.syncs.diff_sync(pb::SyncRequest { name: self.name }).await.into_message()?;
        print(cx, &plan)?;
        ensure_deployable(&plan)
    }
}

pub(super) fn print(cx: &mut Context, plan: &pb::SyncPlan) -> Result<()> {
    writeln!(cx.out, "Commit {}: {}\n", short_commit(&plan.commit), plan.subject)?;
    for stack in &plan.stacks {
        match stack.name.as_str() {
            "" => writeln!(cx.out, "Directory {}", stack.path)?,
            name if stack.is_removed => {
                writeln!(cx.out, "Stack {name}, which is no longer in the repository")?
            }
            name => writeln!(cx.out, "Stack {name}, from {}", stack.path)?,
        }
        cx.out.flush()?;
        match &stack.dry_run {
            Some(dry_run) => print_dry_run(cx, dry_run, &[])?,
            None if stack.waits => writeln!(cx.out, "Waits: {}", stack.error)?,
            None => writeln!(cx.out, "Error: {}", stack.error)?,
        }
        writeln!(cx.out)?;
    }
    cx.out.flush()?;
    if !plan.confirmation.is_empty() {
        cx.print_warnings(std::slice::from_ref(&plan.confirmation))?;
    }
    Ok(())
}

pub(super) fn is_invalid(stack: &pb::sync_plan::Stack) -> bool {
    stack.dry_run.is_none() && !stack.waits
}

/// Fails if a stack is invalid.
pub(super) fn ensure_deployable(plan: &pb::SyncPlan) -> Result<()> {
    let count = plan.stacks.iter().filter(|stack| is_invalid(stack)).count();
    ensure!(count == 0, "{count} of {} stacks cannot be deployed", plan.stacks.len());
    Ok(())
}
