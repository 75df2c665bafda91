//! Reports diagnostics with their files and lines.

use crate::{Reporter, Warning};
use anyhow::{Result, bail};
use rswarm_kubernetes::diagnostic::{Diagnostic, Severity};
use rswarm_kubernetes::manifest::Document;
use std::collections::BTreeMap;

/// Reports the warnings, and combines all error diagnostics into a single error.
pub fn report_diagnostics(
    reporter: &mut dyn Reporter,
    documents: &[Document],
    diagnostics: &[Diagnostic],
) -> Result<()> {
    let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
    documents.iter().for_each(|it| by_name.entry([it.object.kind(), it.object.name()]).or_default().push(it));
    let lines = |is_warning: bool| {
        let selected = diagnostics.iter().filter(|it| (it.severity == Severity::Warning) == is_warning);
        Vec::from_iter(selected.map(|diagnostic| locate(&by_name, diagnostic)))
    };
    reporter.warn_all(lines(true).into_iter().map(Warning::Manifest).collect())?;
    match &lines(false)[..] {
        [] => Ok(()),
        [one] => bail!("{one}"),
        all => bail!("the manifests have {} errors:\n  {}", all.len(), all.join("\n  ")),
    }
}

fn locate(by_name: &BTreeMap<[&str; 2], Vec<&Document>>, diagnostic: &Diagnostic) -> String {
    let key = &diagnostic.object;
    let candidates = || by_name.get(&[key.kind.as_str(), key.name.as_str()]).into_iter().flatten().rev();
    let found = candidates().find(|it| it.object.namespace() == key.namespace);
    match found
        .or_else(|| candidates().find(|it| it.object.namespace().is_empty() || key.namespace.is_empty()))
    {
        Some(document) => format!("{}: {diagnostic}", document.source.locate(&diagnostic.path)),
        // The diagnostic is about a previously applied object that is not in these files, so it has no source location.
        None => diagnostic.to_string(),
    }
}
