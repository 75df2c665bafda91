//! `rswarm convert -f manifests/`

use super::input_flags::InputFlags;
use crate::Context;
use anyhow::Result;
use rswarm_control::model::{ALL_NAMESPACES, DEFAULT_NAMESPACE};
use rswarm_deploy::Reporter as _;
use rswarm_deploy::manifests::{InputOptions, remove_unused_hooks, report_diagnostics};
use rswarm_kubernetes::diagnostic::Diagnostics;
use rswarm_kubernetes::json::object_mut;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::{FieldValidation, convert, prepare};

/// Print Kubernetes manifests as a Compose file
#[derive(Debug, clap::Args)]
pub struct Convert {
    #[command(flatten)]
    input: InputFlags,
}

impl Convert {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut documents = InputOptions::from(self.input).read(cx)?;
        cx.warn_all(remove_unused_hooks(&mut documents))?;

        let mut diagnostics = Diagnostics::default();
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
        report_diagnostics(cx, &documents, &diagnostics.0)?;
        cx.print(&text.unwrap_or_default())
    }
}
