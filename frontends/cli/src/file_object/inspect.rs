//! `rswarm config inspect --pretty nginx.conf`

use crate::output::inspect;
use crate::output::units::format_go_time;
use crate::{Context, view};
use anyhow::Result;
use rswarm_control::Timestamp;
use rswarm_control::model::{FileObject, FileObjectKind};
use std::fmt::Write as _;

/// Display detailed information on secrets or configs
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names, IDs or ID prefixes
    #[arg(required = true)]
    file_objects: Vec<String>,
    /// `json`, or a template such as '{{.Spec.Name}}'
    #[arg(short, long, value_name = "FORMAT", conflicts_with = "pretty")]
    format: Option<String>,
    /// Print in a human-readable format
    #[arg(long)]
    pretty: bool,
}

impl Inspect {
    pub async fn run(self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let file_objects = super::list(&mut client, kind, &self.file_objects, true).await?;
        let file_objects = file_objects.iter().map(|(file_object, bytes)| (file_object, bytes.as_deref()));
        let text = if self.pretty {
            let texts: Result<Vec<String>, _> =
                file_objects.map(|(file_object, bytes)| format_pretty(file_object, bytes)).collect();
            texts?.join("\n")
        } else {
            let rendered = file_objects
                .map(|(file_object, bytes)| view::file_object::render_file_object(file_object, bytes));
            let views: Vec<_> = rendered
                .map(|file_object| inspect::with_response_age(file_object, cx.response_age()))
                .collect();
            inspect::print(&views, self.format.as_deref())?
        };
        cx.print(&text)
    }
}

/// Formats an object for `--pretty`, as Docker does. Only configs have `bytes`.
fn format_pretty(file_object: &FileObject, bytes: Option<&[u8]>) -> Result<String, std::fmt::Error> {
    let time = |at: Timestamp| format_go_time(at.0.saturating_mul(1_000_000));
    let mut text = String::new();
    let out = &mut text;
    writeln!(out, "ID:\t\t\t{}\nName:\t\t\t{}", file_object.id, file_object.name)?;
    if !file_object.labels.is_empty() {
        writeln!(out, "Labels:")?;
    }
    for (key, value) in &file_object.labels {
        writeln!(out, " - {key}={value}")?;
    }
    let (number, version) = file_object.current_version();
    writeln!(out, "Version:\t\t{number} ({} bytes)", version.size)?;
    if file_object.template {
        writeln!(out, "Template:\t\tgolang")?;
    }
    writeln!(out, "Created at:            \t{}", time(file_object.meta.created_at))?;
    writeln!(out, "Updated at:            \t{}", time(file_object.meta.updated_at))?;
    if let Some(bytes) = bytes {
        writeln!(out, "Data:\n{}", String::from_utf8_lossy(bytes))?;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    #[test]
    fn pretty_output_shows_the_text_of_a_config() {
        let config = samples::sample_file_object(FileObjectKind::Config, "app_conf");
        expect![[r"
            ID:			0000000000005
            Name:			app_conf
            Labels:
             - tier=front
            Version:		2 (10 bytes)
            Created at:            	2026-11-20 23:04:07 +0000 UTC
            Updated at:            	2026-11-20 23:04:07 +0000 UTC
            Data:
            listen 80

        "]]
        .assert_eq(&format_pretty(&config, Some(b"listen 80\n")).expect("a string takes everything"));
    }
}
