//! `rswarm convert -f manifests/`

use super::hooks;
use super::input::InputOptions;
use super::report::report;
use crate::Context;
use anyhow::Result;
use rswarm_control::model::{ALL_NAMESPACES, DEFAULT_NAMESPACE};
use rswarm_kubernetes::diagnostic::Diagnostics;
use rswarm_kubernetes::json::object_mut;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::{FieldValidation, convert, prepare};
use std::io::Write as _;

/// Print Kubernetes manifests as a Compose file
#[derive(Debug, clap::Args)]
pub struct Convert {
    #[command(flatten)]
    input: InputOptions,
}

impl Convert {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let (mut documents, mut diagnostics) = (self.input.read(cx)?, Diagnostics::default());
        hooks::remove_unused(&mut documents).iter().try_for_each(|note| writeln!(cx.err, "{note}"))?;
        let namespace = cx.namespace().filter(|name| *name != ALL_NAMESPACES).unwrap_or(DEFAULT_NAMESPACE);
        let mut objects = Vec::from_iter(documents.iter().map(|document| document.object.clone()));
        for object in &mut objects {
            if object.namespace().is_empty()
                && Resource::for_kind(object.kind()).is_some_and(|it| it.is_namespaced)
            {
                object_mut(&mut object.0, "metadata")["namespace"] = namespace.into();
            }
            prepare(object, None, FieldValidation::Strict, &mut diagnostics);
        }
        let text = (!diagnostics.has_errors()).then(|| convert::to_compose(&objects, &mut diagnostics));
        report(cx, &documents, &diagnostics.0)?;
        cx.print(&text.unwrap_or_default())
    }
}
