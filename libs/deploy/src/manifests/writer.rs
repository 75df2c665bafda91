//! Sends objects to the leader, and reports each of its warnings once.

use super::diagnostics::report_diagnostics;
use super::{Frontend, Step};
use crate::{Client, Failure, IntoMessage as _, Warning, pb};
use anyhow::Result;
use rswarm_kubernetes::diagnostic::{Diagnostic, Severity};
use rswarm_kubernetes::manifest::Document;
use rswarm_kubernetes::object::ObjectKey;
use std::collections::BTreeSet;
use tonic::Code;

pub struct ManifestWriter<'a> {
    frontend: &'a mut dyn Frontend,
    client: Client,
    documents: &'a [Document],
    /// The severity, object, path and message of the diagnostics that have been reported.
    seen_diagnostics: BTreeSet<(Severity, ObjectKey, String, String)>,
    seen_warnings: BTreeSet<String>,
}

impl<'a> ManifestWriter<'a> {
    pub async fn connect(frontend: &'a mut dyn Frontend, documents: &'a [Document]) -> Result<Self> {
        let client = frontend.connect().await?;
        Ok(Self {
            frontend,
            client,
            documents,
            seen_diagnostics: BTreeSet::new(),
            seen_warnings: BTreeSet::new(),
        })
    }

    /// Sends a request, and reports its diagnostics.
    pub async fn send(&mut self, mut request: pb::WriteObjectsRequest) -> Result<pb::WriteObjectsResponse> {
        request.namespace = self.frontend.default_namespace().to_owned();
        request.author = crate::change_author();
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
        let is_unseen = |diagnostic: &Diagnostic| {
            let Diagnostic { severity, object, path, message } = diagnostic.clone();
            self.seen_diagnostics.insert((severity, object, path, message))
        };
        let unseen: Vec<_> = diagnostics.filter(is_unseen).collect();
        report_diagnostics(self.frontend, self.documents, &unseen)?;

        for warning in response.warnings.drain(..) {
            if self.seen_warnings.insert(warning.clone()) {
                self.frontend.warn(Warning::Cluster(warning))?;
            }
        }
        if let Some(plan) = &mut response.dry_run {
            plan.warnings.retain(|warning| !self.seen_warnings.contains(warning));
        }
        Ok(response)
    }

    /// Sends a request, and passes the response to the frontend. Returns the number of objects that were not found.
    pub async fn write(&mut self, request: pb::WriteObjectsRequest, step: Step) -> Result<usize> {
        let response = self.send(request).await?;
        let absent = response.outcomes.iter().filter(|outcome| outcome.was_absent()).count();
        self.frontend.finish_step(&mut self.client, response, step).await?;
        Ok(absent)
    }
}
