//! Sends objects to the leader, prints what happened to them, and waits for their services.

use super::report::report;
use crate::service::dry_run::DryRun;
use crate::service::results::wait_for_applied_objects;
use crate::service::wait::WaitOptions;
use crate::{Client, Context, Failure, IntoMessage as _, pb};
use anyhow::Result;
use rswarm_control::model::{ALL_NAMESPACES, DEFAULT_NAMESPACE};
use rswarm_kubernetes::diagnostic::{Diagnostic, Severity};
use rswarm_kubernetes::manifest::Document;
use rswarm_kubernetes::object::ObjectKey;
use std::collections::BTreeSet;
use std::io::Write as _;
use tonic::Code;

pub struct ManifestWriter<'a> {
    cx: &'a mut Context,
    client: Client,
    namespace: String,
    documents: &'a [Document],
    /// The objects and warnings already printed for earlier requests, so that they are not repeated.
    printed: BTreeSet<String>,
}

impl<'a> ManifestWriter<'a> {
    pub async fn connect(cx: &'a mut Context, documents: &'a [Document]) -> Result<Self> {
        // Connect to all namespaces: `--namespace` is only the default for the objects, and may not exist until the
        // manifests create it.
        let selected =
            cx.target.namespace.as_mut().map(|name| std::mem::replace(name, ALL_NAMESPACES.into()));
        let namespace = selected.filter(|name| name != ALL_NAMESPACES).unwrap_or_default();
        Ok(Self { client: cx.client().await?, cx, namespace, documents, printed: BTreeSet::new() })
    }

    /// Sends a request, and reports its diagnostics.
    pub async fn send(&mut self, mut request: pb::WriteObjectsRequest) -> Result<pb::WriteObjectsResponse> {
        (request.namespace, request.author) = (self.namespace.clone(), crate::change_author());
        let mut response = match self.client.kubernetes.write_objects(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                let failure = Failure::general("the cluster is too old for Kubernetes manifests");
                return Err(failure.with_help("upgrade rswarm on all managers; see `rswarm version`").into());
            }
            response => response.into_message()?,
        };
        let diagnostics = response.diagnostics.drain(..).map(|it| {
            let pb::KubernetesKey { namespace, kind, name } = it.key.unwrap_or_default();
            let severity = if it.is_error { Severity::Error } else { Severity::Warning };
            Diagnostic {
                severity,
                object: ObjectKey { namespace, kind, name },
                path: it.path,
                message: it.message,
            }
        });
        let diagnostics = Vec::from_iter(diagnostics.filter(|it| self.printed.insert(format!("{it:?}"))));
        report(self.cx, self.documents, &diagnostics)?;
        response.warnings.retain(|warning| self.printed.insert(warning.clone()));
        self.cx.print_warnings(&response.warnings)?;
        Ok(response)
    }

    /// Sends a request, and prints its plan or waits for its effects. Returns the number of objects that were not found.
    pub async fn write(
        &mut self,
        request: pb::WriteObjectsRequest,
        dry: &DryRun,
        wait: &WaitOptions,
    ) -> Result<usize> {
        let response = self.send(pb::WriteObjectsRequest { dry_run: dry.is_enabled(), ..request }).await?;
        for outcome in &response.outcomes {
            let pb::KubernetesKey { namespace, kind, name } = outcome.key.clone().unwrap_or_default();
            let is_new = self.printed.insert(format!("{namespace}/{kind}/{name}"));
            if outcome.change != "unchanged" || is_new && !wait.is_quiet() {
                let is_implied = ["", DEFAULT_NAMESPACE, &self.namespace].contains(&&*namespace);
                let location = if is_implied { String::new() } else { format!(" in {namespace}") };
                let mode = if dry.is_enabled() { " (dry run)" } else { "" };
                writeln!(self.cx.out, "{kind}/{name} {}{location}{mode}", outcome.change)?;
            }
        }
        self.cx.out.flush()?;
        if let Some(mut plan) = response.rehearsal {
            plan.warnings.retain(|warning| !self.printed.contains(warning));
            dry.print_and_save_plan(self.cx, &mut self.client, plan).await?;
        }
        for set in response.sets.iter().filter(|_| !dry.is_enabled()) {
            wait_for_applied_objects(
                self.cx,
                &mut self.client,
                &set.objects,
                (&set.owner, set.release),
                wait,
            )
            .await?;
        }
        Ok(response.outcomes.iter().filter(|outcome| outcome.change == "absent").count())
    }
}
