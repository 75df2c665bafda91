//! `rswarm secret rm db_password`

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::model::ContentKind;
use std::io::Write as _;

/// Remove unused secrets or configs
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names, IDs or ID prefixes
    #[arg(required = true)]
    contents: Vec<String>,
}

impl Rm {
    pub async fn run(self, kind: ContentKind, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        cx.run_for_each(&self.contents, async |cx, name| {
            let wire_kind = pb::ContentKind::from(kind).into();
            let request = pb::RemoveContentRequest { kind: wire_kind, content: name.to_owned() };
            let removed = client.control.remove_content(request).await.into_message();
            removed.with_context(|| format!("cannot remove {kind} `{name}`"))?;
            Ok(writeln!(cx.out, "{name}")?)
        })
        .await
    }
}
