//! `rswarm secret rm db_password`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::FileObjectKind;
use std::io::Write as _;

/// Remove unused secrets or configs
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names, IDs or ID prefixes
    #[arg(required = true)]
    file_objects: Vec<String>,
}

impl Rm {
    pub async fn run(self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.file_objects, async |cx, name| {
            let wire_kind = pb::FileObjectKind::from(kind).into();
            let request = pb::RemoveFileObjectRequest { kind: wire_kind, file_object: name.to_owned() };
            let removed = client.control.remove_file_object(request).await.into_message();
            removed.with_context(|| format!("cannot remove {kind} `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}
