//! `rswarm secret create db_password password.txt`

use super::input;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::FileObjectKind;
use rswarm_formats::short;
use std::io::Write as _;
use std::path::PathBuf;

/// Create a secret or config from a file or standard input
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name: at most 64 letters, digits, dots, dashes and underscores
    name: String,
    /// File to read, or - for standard input
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    /// Accept empty data
    #[arg(long)]
    allow_empty: bool,
    /// Set a label
    #[arg(short, long = "label", value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    labels: Vec<(String, String)>,
    /// Template driver that expands placeholders such as {{.Node.Hostname}} for each task (only golang)
    #[arg(long, value_name = "DRIVER", value_parser = ["golang"])]
    template_driver: Option<String>,
}

impl Create {
    pub async fn run(self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        let Self { name, file, allow_empty, labels, template_driver } = self;
        let error_context = || format!("cannot create {kind} `{name}`");
        let bytes = input::read(cx, kind, &name, &file, allow_empty).with_context(error_context)?;
        let mut client = cx.client().await?;
        let request = pb::CreateFileObjectRequest {
            kind: pb::FileObjectKind::from(kind).into(),
            name: name.clone(),
            labels: labels.into_iter().collect(),
            template: template_driver.is_some(),
            payload: client.add_payload(bytes.into()).await.with_context(error_context)?,
        };
        let created = client.control.create_file_object(request).await.into_message();
        writeln!(cx.out, "{}", created.with_context(error_context)?.id)?;
        Ok(())
    }
}
