//! Updates the cluster's HTTP settings.

use crate::{Client, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};

/// Sends an update and verifies that it took effect: an older leader ignores these settings but still reports success.
pub(super) async fn update_settings(client: &mut Client, request: pb::UpdateClusterRequest) -> Result<()> {
    client
        .control
        .update_cluster(request.clone())
        .await
        .into_message()
        .context("cannot update the cluster")?;
    if !has_settings(&super::fetch_cluster(client).await?, &request) {
        let failure = Failure::general("the leader runs an older version that does not support this setting");
        return Err(failure.with_help("upgrade all managers first").into());
    }
    Ok(())
}

/// The error for a setting that nodes running an older version would ignore.
pub(super) fn upgrade_required_error() -> Failure {
    Failure::general("some nodes run an older version that does not support the gateway options of `http enable` and `http update`")
        .with_help("upgrade all nodes first")
}

/// Whether the cluster reflects the HTTP settings in `request`.
fn has_settings(cluster: &pb::GetClusterResponse, request: &pb::UpdateClusterRequest) -> bool {
    let acme = request.acme.as_ref().filter(|acme| !acme.email.is_empty());
    request.http_labels.is_none_or(|enabled| enabled == cluster.http_labels)
        && (acme.is_none() || cluster.acme.is_some())
        && (request.gateways.is_none() || cluster.gateways.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_does_not_know_a_setting_is_noticed() {
        let acme = |email: &str| Some(pb::Acme { email: email.into(), ..Default::default() });
        let gateways = Some(pb::GatewaySettings::default());
        let now = pb::GetClusterResponse {
            http_labels: true,
            acme: acme("ann@a.test"),
            gateways: gateways.clone(),
            ..Default::default()
        };
        for wanted in [
            pb::UpdateClusterRequest { http_labels: Some(true), ..Default::default() },
            pb::UpdateClusterRequest { acme: acme("ann@a.test"), ..Default::default() },
            pb::UpdateClusterRequest { gateways, ..Default::default() },
        ] {
            assert!(
                has_settings(&now, &wanted) && !has_settings(&pb::GetClusterResponse::default(), &wanted),
                "{wanted:?}"
            );
        }
        let none =
            pb::UpdateClusterRequest { http_labels: Some(false), acme: acme(""), ..Default::default() };
        assert!(has_settings(&pb::GetClusterResponse::default(), &none));
    }
}
