//! `rswarm namespace`

mod change;
mod flags;
mod policy;
mod show;
mod usage;

pub use policy::PolicyOptions;

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use rswarm_control::model::Namespace;
use std::collections::BTreeMap;

group! {
    /// Manage namespaces, with their quotas and policies
    NamespaceCommand {
        Create(change::Create),
        #[command(visible_alias = "list")]
        Ls(show::Ls),
        Inspect(show::Inspect),
        Update(change::Update),
        Usage(usage::Usage),
        #[command(visible_alias = "remove")]
        Rm(change::Rm),
    }
}

/// A namespace's quota usage, by resource name.
type QuotaUsage = BTreeMap<String, u64>;

/// Fetches the named namespaces, or all namespaces if `names` is empty.
async fn fetch(cx: &mut Context, names: &[String]) -> Result<pb::ListNamespacesResponse> {
    let request = pb::ListNamespacesRequest { namespaces: names.to_vec() };
    let response = cx.client().await?.namespaces.list_namespaces(request).await;
    response.into_message().context("cannot read namespaces")
}

fn decode(statuses: Vec<pb::NamespaceStatus>) -> Result<Vec<(Namespace, QuotaUsage)>> {
    statuses.into_iter().map(|it| Ok((decode_one(it.namespace.unwrap_or_default())?, it.used))).collect()
}

/// Replaces a list if its flag was given. The value `none` clears it.
fn replace_list<T: FromIterator<String>>(list: &mut T, values: &[String]) {
    if !values.is_empty() {
        *list = values.iter().filter(|it| *it != "none").cloned().collect();
    }
}
