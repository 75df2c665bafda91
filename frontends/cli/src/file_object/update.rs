//! `rswarm config update nginx.conf new.conf`

use super::{input, list};
use crate::output::diff::diff_config;
use crate::service::dry_run::{DryRun, print_diff};
use crate::service::results::wait_for_updates;
use crate::service::wait;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::FileObjectKind;
use rswarm_formats::short;
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::path::PathBuf;

/// Store a new version, and update the services that use it
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Name, ID or ID prefix
    file_object: String,
    /// File with the new version, or - for standard input; omit it to change only labels
    #[arg(value_name = "FILE|-")]
    file: Option<PathBuf>,
    /// Accept empty data
    #[arg(long)]
    allow_empty: bool,
    /// Add or replace a label
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
}

impl Update {
    /// Updates the secret or config, and waits for the services that use it to roll out.
    pub async fn run(self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        let Self { file_object: name, file, allow_empty, label_add, label_rm, dry, wait } = self;
        let error_context = || format!("cannot update {kind} `{name}`");
        let replace_labels = !label_add.is_empty() || !label_rm.is_empty();
        let bytes = match &file {
            Some(file) => Some(input::read(cx, kind, &name, file, allow_empty).with_context(error_context)?),
            None if replace_labels => None,
            None => {
                let failure = Failure::usage_error(format!("nothing to update in {kind} `{name}`"));
                return Err(failure
                    .with_help("specify a file with the new version, or - for standard input")
                    .into());
            }
        };
        let mut client = cx.client().await?;
        let shows_diff = dry.is_enabled() && kind == FileObjectKind::Config;
        let mut file_objects = list(&mut client, kind, std::slice::from_ref(&name), shows_diff)
            .await
            .with_context(error_context)?;
        let Some((before, old_bytes)) = file_objects.pop() else {
            return Err(Failure::general(format!("no such {kind}: `{name}`")).into());
        };
        let absent = label_rm.iter().filter(|key| !before.labels.contains_key(*key));
        let absent = absent.map(|key| format!("--label-rm {key} has no effect: no such label"));
        cx.print_warnings(&absent.collect::<Vec<_>>())?;
        let mut labels = before.labels;
        labels.retain(|key, _| !label_rm.contains(key));
        labels.extend(label_add);
        if let (Some(old), Some(new), true) = (&old_bytes, &bytes, shows_diff) {
            print_diff(cx, diff_config(&before.name, old, new))?;
        }
        let payload = match bytes {
            Some(bytes) => client.add_payload(bytes.into()).await.with_context(error_context)?,
            None => String::new(),
        };
        let request = pb::UpdateFileObjectRequest {
            kind: pb::FileObjectKind::from(kind).into(),
            file_object: before.id.to_string(),
            // Do not overwrite concurrent label changes.
            version: if replace_labels { before.meta.version } else { 0 },
            labels,
            replace_labels,
            payload,
            author: crate::change_author(),
        };
        if dry.is_enabled() {
            return dry
                .print_plan(cx, &mut client, What::UpdateFileObject(request))
                .await
                .with_context(error_context);
        }
        let updated =
            client.control.update_file_object(request).await.into_message().with_context(error_context)?;
        if let Some(declaration) = before.declaration.filter(|_| file.is_some() && updated.changed) {
            cx.print_warnings(&[format!(
                "{kind} {name} belongs to stack {}; this value lasts only until the stack's file for it \
                 changes, so update that file too",
                declaration.owner
            )])?;
        }
        cx.print_warnings(&updated.warnings)?;
        writeln!(cx.out, "{name}")?;
        cx.out.flush()?;
        if !updated.changed {
            return wait.print_notes(cx, &[format!("{kind} {name} is unchanged")]);
        }
        for job in &updated.cron_jobs {
            wait.print_notes(cx, &[format!("cron job {job} uses the new version from its next run")])?;
        }
        wait_for_updates(cx, &mut client, &updated.services, &wait).await
    }
}
