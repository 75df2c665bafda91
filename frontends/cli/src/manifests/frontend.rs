//! Prints what happened to the objects of manifests, and waits for their services.

use crate::service::dry_run::DryRun;
use crate::service::results::wait_for_applied_objects;
use crate::service::wait::WaitOptions;
use crate::{Client, Context, pb};
use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use rswarm_control::model::{ALL_NAMESPACES, DEFAULT_NAMESPACE, Done};
use rswarm_deploy::manifests::{Frontend, Step};
use rswarm_deploy::{Level, Reporter, Warning};
use std::collections::BTreeSet;
use std::io::{self, Write as _};

pub struct TerminalFrontend<'a> {
    cx: &'a mut Context,
    dry: &'a DryRun,
    wait: &'a WaitOptions,
    namespace: String,
    /// The objects of earlier requests, which are printed again only if they change.
    printed: BTreeSet<String>,
}

impl<'a> TerminalFrontend<'a> {
    pub fn new(cx: &'a mut Context, dry: &'a DryRun, wait: &'a WaitOptions) -> Self {
        // Connect to all namespaces: `--namespace` is only the default for the objects, and may not exist until the
        // manifests create it.
        let selected =
            cx.target.namespace.as_mut().map(|name| std::mem::replace(name, ALL_NAMESPACES.into()));
        let namespace = selected.filter(|name| name != ALL_NAMESPACES).unwrap_or_default();
        Self { cx, dry, wait, namespace, printed: BTreeSet::new() }
    }

    fn print_outcomes(&mut self, response: &pb::WriteObjectsResponse) -> io::Result<()> {
        for outcome in &response.outcomes {
            let pb::KubernetesKey { namespace, kind, name } = outcome.key.clone().unwrap_or_default();
            let is_new = self.printed.insert(format!("{namespace}/{kind}/{name}"));
            let changed = outcome.done() != Some(Done::Unchanged);
            if changed || (is_new && !self.wait.is_quiet()) {
                let is_implied = ["", DEFAULT_NAMESPACE, &self.namespace].contains(&&*namespace);
                let location = if is_implied { String::new() } else { format!(" in {namespace}") };
                let mode = if self.dry.is_enabled() { " (dry run)" } else { "" };
                writeln!(self.cx.out, "{kind}/{name} {}{location}{mode}", outcome.change)?;
            }
        }
        self.cx.out.flush()
    }
}

impl Reporter for TerminalFrontend<'_> {
    fn warn(&mut self, warning: Warning) -> io::Result<()> {
        match warning.level() {
            Level::Info if self.wait.is_quiet() => Ok(()),
            _ => self.cx.warn(warning),
        }
    }
}

impl Frontend for TerminalFrontend<'_> {
    fn connect(&self) -> LocalBoxFuture<'_, Result<Client>> {
        Box::pin(self.cx.client())
    }

    fn default_namespace(&self) -> &str {
        &self.namespace
    }

    fn finish_step<'a>(
        &'a mut self,
        client: &'a mut Client,
        response: pb::WriteObjectsResponse,
        step: Step,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.print_outcomes(&response)?;
            if let Some(plan) = response.dry_run {
                self.dry.print_and_save_plan(self.cx, client, plan).await?;
            }

            let mut wait = self.wait.clone();
            if step == Step::Intermediate {
                wait.force_wait(None);
            }
            for set in response.sets.iter().filter(|_| !self.dry.is_enabled()) {
                wait_for_applied_objects(self.cx, client, &set.objects, (&set.owner, set.release), &wait)
                    .await?;
            }
            Ok(())
        })
    }
}
