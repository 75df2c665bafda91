//! `rswarm doctor`

mod bundle;

use crate::context::Color;
use crate::output::{Struct, Value, inspect};
use crate::{Context, SilentExit, failure_from_status, pb};
use anyhow::{Context as _, Result};
use futures_util::future::LocalBoxFuture;
use pb::machine_check::Outcome;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;

/// Runs the machine checks in this process. The argument is the target of the egress probe.
pub type CheckMachine = fn(String) -> LocalBoxFuture<'static, Result<pb::MachineChecks>>;

/// Check that this machine can run as a node, before or after it joins
#[derive(Debug, clap::Args)]
pub struct Doctor {
    #[command(flatten)]
    probe: ProbeOptions,
    /// Also write a support archive (.tar.gz) with the results, status and daemon log, without secrets
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// `json`, or a template such as '{{.Name}} {{.Result}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

/// The options of the egress probe.
#[derive(Debug, clap::Args)]
pub struct ProbeOptions {
    /// Target of the egress check, or `none` (default: the host's DNS server or another node)
    #[arg(long, env = "RSWARM_EGRESS_TARGET", value_name = "HOST:PORT")]
    egress_target: Option<String>,
}

impl ProbeOptions {
    /// The egress probe target to send to the daemon; empty to use the daemon's configured target.
    pub fn probe_target(&self) -> String {
        self.egress_target.clone().unwrap_or_default()
    }
}

impl Doctor {
    /// Exits with 1 if a check has failed. Warnings do not change the exit code.
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let bundle = match &self.bundle {
            Some(path) => {
                Some((path, cx.local_socket("--bundle", "run this command on the node")?.to_owned()))
            }
            None => None,
        };
        let report = self.run_checks(cx).await.context("cannot check the machine")?;
        let text = render(&report.checks);
        match &self.format {
            Some(format) => cx.print(&inspect::print(
                &Vec::from_iter(report.checks.iter().map(check_view)),
                Some(format),
            )?)?,
            None => cx.print(&text)?,
        }
        cx.out.flush()?;
        if let Some((path, socket)) = bundle {
            writeln!(cx.err, "Collecting the support archive")?;
            bundle::write(path, &socket, &report, &text)
                .await
                .with_context(|| format!("cannot write {}", path.display()))?;
            writeln!(
                cx.err,
                "Wrote {}. It contains addresses and the names of nodes and services.",
                path.display()
            )?;
        }
        if report.checks.iter().any(|check| check.outcome() == Outcome::Failed) {
            Err(SilentExit(1).into())
        } else {
            Ok(())
        }
    }

    /// Runs the checks, preferably through a running daemon, which has the necessary configuration and privileges.
    async fn run_checks(&self, cx: &mut Context) -> Result<pb::MachineChecks> {
        let mut client = match cx.connect(None).await {
            Ok(client) => client,
            Err(error) if error.code == tonic::Code::Unavailable && !cx.is_remote() => {
                return (cx.check_machine)(self.probe.probe_target()).await;
            }
            Err(error) => return Err(error.into()),
        };
        match client.local.doctor(pb::MachineChecksRequest { egress_target: self.probe.probe_target() }).await
        {
            Ok(report) => Ok(report.into_inner()),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                let failure = crate::Failure::general("the running daemon is an older version");
                Err(failure
                    .with_help("restart it with `systemctl restart rswarm`; containers keep running")
                    .into())
            }
            Err(status) => Err(failure_from_status(&status).into()),
        }
    }
}

/// Prints the checks that did not pass during `init` or `join`.
pub(crate) fn print_failed_checks(cx: &mut Context, checks: &[pb::MachineCheck]) -> Result<()> {
    for check in checks {
        let line = cx.colorize(Color::Yellow, "Warning:", &format!("Warning: {}", check.message));
        writeln!(cx.err, "{line}\n  fix: {}", check.fix)?;
    }
    Ok(())
}

fn result_label(check: &pb::MachineCheck) -> &'static str {
    match check.outcome() {
        Outcome::Ok => "ok",
        Outcome::Skipped | Outcome::Unspecified => "skipped",
        Outcome::Warning => "warning",
        Outcome::Failed => "failed",
    }
}

fn render(checks: &[pb::MachineCheck]) -> String {
    let mut text = String::new();
    for check in checks {
        let _ = writeln!(text, "{:<8} {:<9} {}", result_label(check), check.name, check.message);
        if !check.fix.is_empty() {
            let _ = writeln!(text, "{:19}fix: {}", "", check.fix);
        }
    }
    text
}

fn check_view(check: &pb::MachineCheck) -> Value {
    Struct::new("check")
        .with("Name", &check.name)
        .with("Result", result_label(check))
        .with("Message", &check.message)
        .with("Fix", &check.fix)
        .into()
}
