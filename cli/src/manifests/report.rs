//! Prints diagnostics with their files and lines.

use crate::Context;
use anyhow::{Result, bail};
use rswarm_kubernetes::diagnostic::{Diagnostic, Severity};
use rswarm_kubernetes::manifest::Document;

/// Prints the warnings, and returns all errors as one.
pub fn report(cx: &mut Context, documents: &[Document], diagnostics: &[Diagnostic]) -> Result<()> {
    let lines = |is_warning: bool| {
        let selected = diagnostics.iter().filter(|it| (it.severity == Severity::Warning) == is_warning);
        Vec::from_iter(selected.map(|diagnostic| locate(documents, diagnostic)))
    };
    cx.print_warnings(&lines(true))?;
    match &lines(false)[..] {
        [] => Ok(()),
        [one] => bail!("{one}"),
        all => bail!("the manifests have {} errors:\n  {}", all.len(), all.join("\n  ")),
    }
}

fn locate(documents: &[Document], diagnostic: &Diagnostic) -> String {
    let key = &diagnostic.object;
    let named =
        || documents.iter().rev().filter(|it| it.object.kind() == key.kind && it.object.name() == key.name);
    let found = named().find(|it| it.object.namespace() == key.namespace);
    match found.or_else(|| named().find(|it| it.object.namespace().is_empty() || key.namespace.is_empty())) {
        Some(document) => format!("{}: {diagnostic}", document.source.locate(&diagnostic.path)),
        // A change can also affect objects that were applied earlier.
        None => diagnostic.to_string(),
    }
}
