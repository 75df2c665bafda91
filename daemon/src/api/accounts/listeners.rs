//! Reads and updates the remote access settings, and collects the status of each manager's API listener.

use super::super::control::Control;
use crate::{api_listener, oidc};
use rswarm_base::authentication::{certificates, token_uses};
use rswarm_base::rpc::Reply;
use rswarm_base::rpc::dial::{Dialer, Purpose};
use rswarm_control::model::{Node, Role, SecretString};
use rswarm_control::rules::accounts::{AccessUpdate, AccountOperation, ClientUpdate};
use rswarm_control::state::{RequestId, State};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::{Request, Response, Status};

const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// One manager's API listener status and token usage.
pub(super) struct ManagerReport {
    pub status: pb::ListenerStatus,
    /// When each API token was last used, in Unix milliseconds by token ID; `None` if the manager did not respond.
    pub token_uses: Option<BTreeMap<u64, u64>>,
}

#[tonic::async_trait]
impl pb::api_listener_server::ApiListener for Control {
    async fn get_listener_report(
        &self,
        request: Request<pb::GetListenerReportRequest>,
    ) -> Reply<pb::ListenerReport> {
        let index = request.get_ref().index;
        self.manager()?.cluster().view().wait_for_index(index).await;
        let status = Some(api_listener::status_at(index).await);
        let last_uses = token_uses::last_uses()
            .into_iter()
            .map(|(id, at_ms)| pb::listener_report::TokenUse { id, at_ms });
        Ok(Response::new(pb::ListenerReport { status, token_uses: last_uses.collect() }))
    }
}

impl Control {
    /// Fetches each manager's API listener report, after that manager has caught up with `state`.
    pub(super) async fn listener_reports(&self, state: &State) -> Result<Vec<ManagerReport>, Status> {
        let dialer = self.dialer()?;
        let managers = state.nodes().filter(|node| node.role == Role::Manager);
        let pending: Vec<_> =
            managers.map(|node| request_report(&dialer, node, state.applied_index())).collect();
        Ok(futures_util::future::join_all(pending).await)
    }

    /// Where the managers that respond serve remote clients.
    pub(super) async fn api_addresses(&self, state: &State) -> Result<Vec<String>, Status> {
        let listeners = self.listener_reports(state).await?.into_iter().map(|report| report.status.address);
        Ok(listeners.filter(|address| !address.is_empty()).collect())
    }

    pub(super) async fn access_settings(
        &self,
        state: &State,
        mut warnings: Vec<String>,
    ) -> Reply<pb::AccessSettingsResponse> {
        warnings.extend(super::browser::unreachable_ui_warning(state));
        let mut settings = pb::AccessSettings::from(&certificates::cluster_of(state)?.settings.access);
        if let Some(oidc) = &mut settings.oidc {
            let clients = oidc.device_client.iter_mut().chain(&mut oidc.ui_client);
            let secrets = clients.map(|client| &mut client.secret).chain([&mut oidc.client_secret]);
            secrets.filter(|secret| !secret.is_empty()).for_each(|secret| *secret = "***".into());
        }
        let listeners = self.listener_reports(state).await?.into_iter().map(|report| report.status).collect();
        let ca_hash = certificates::ca_hash(state)?;
        Ok(Response::new(pb::AccessSettingsResponse {
            settings: Some(settings),
            listeners,
            ca_hash,
            warnings,
        }))
    }

    pub(super) async fn change_access_settings(
        &self,
        id: Option<RequestId>,
        request: pb::UpdateAccessSettingsRequest,
    ) -> Reply<pb::AccessSettingsResponse> {
        oidc::parse_roots(request.oidc_ca_pem())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let update = AccessUpdate {
            api_addr: request.api_addr,
            strict_env: request.strict_env,
            api_public_ips: request.api_public_ips.map(|list| list.values),
            ui_host: request.ui_host,
            issuer: request.oidc_issuer,
            client_id: request.oidc_client_id,
            client_secret: request.oidc_client_secret.map(SecretString),
            ca_pem: request.oidc_ca_pem,
            groups_claim: request.oidc_groups_claim,
            scopes: request.oidc_scopes.map(|list| list.values),
            device_client: ClientUpdate {
                id: request.oidc_device_client_id,
                secret: request.oidc_device_client_secret.map(SecretString),
            },
            ui_client: ClientUpdate {
                id: request.oidc_ui_client_id,
                secret: request.oidc_ui_client_secret.map(SecretString),
            },
            device_endpoint: request.oidc_device_endpoint,
            redirect_uri: request.oidc_redirect_uri,
        };
        let changes_oidc = update.changes_oidc();
        let mut warnings = Vec::new();
        let state = self.change_accounts(id, AccountOperation::UpdateSettings(update), false).await?;
        if let Some(settings) = state.oidc_settings().filter(|_| changes_oidc) {
            let discovered = async { oidc::Provider::shared(settings).await?.discover().await }.await;
            warnings.extend(discovered.err().map(|error| format!("OIDC logins do not work yet: {error:#}")));
        }
        self.access_settings(&state, warnings).await
    }
}

async fn request_report(dialer: &Dialer, node: &Node, index: u64) -> ManagerReport {
    let call = async {
        let channel = dialer.probed_channel(&node.id.to_string(), &node.addr, Purpose::Calls).await.ok()?;
        let mut client = pb::api_listener_client::ApiListenerClient::new(channel);
        client.get_listener_report(pb::GetListenerReportRequest { index }).await.ok()
    };
    let report = tokio::time::timeout(REPORT_TIMEOUT, call).await.ok().flatten().map(Response::into_inner);
    let token_uses =
        report.as_ref().map(|report| report.token_uses.iter().map(|it| (it.id, it.at_ms)).collect());
    let status = report.and_then(|report| report.status).unwrap_or_else(|| pb::ListenerStatus {
        error: "the manager did not respond; see `rswarm status`".into(),
        ..Default::default()
    });
    ManagerReport { status: pb::ListenerStatus { hostname: node.hostname.clone(), ..status }, token_uses }
}
