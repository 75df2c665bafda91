//! `rswarm http ca > root.pem`

use crate::{Context, IntoMessage, pb};
use anyhow::Result;

/// Print the root certificate of the cluster's CA for private names such as app.internal
///
/// Clients that trust it accept the certificates of these routes. It is valid for private domains only.
#[derive(Debug, clap::Args)]
pub struct Ca {}

impl Ca {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let root = client.control.get_internal_ca(pb::GetInternalCaRequest {}).await.into_message()?;
        cx.print(&root.cert_pem)?;
        let http = super::fetch_cluster(&mut client).await?.http.unwrap_or_default();
        if http.internal_ca() == pb::InternalCa::Unspecified {
            cx.print_warnings(&[
                "this CA issues no certificates until you run `rswarm http enable --no-labels --internal-ca`"
                    .to_owned(),
            ])?;
        }
        Ok(())
    }
}
