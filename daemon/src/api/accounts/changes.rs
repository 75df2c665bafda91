//! Submits changes to accounts, and issues tokens.

use super::super::control::Control;
use rswarm_base::authentication::{certificates, now};
use rswarm_base::rpc::Reply;
use rswarm_control::admission::Request;
use rswarm_control::model::AccountKind::{Group, Token, User};
use rswarm_control::model::{AccessRole, HashedToken, OIDC_USER_PREFIX};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::accounts::{self, AccountAction, AccountOperation as Op};
use rswarm_control::state::{RequestId, State};
use rswarm_manager::cluster::Cluster;
use rswarm_proto::access_token::{AccessToken, TokenKind};
use rswarm_proto::secret::random_bytes;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tonic::{Response, Status};

const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Commits a login, and returns the unfiltered state after it.
pub(super) async fn submit_action(
    cluster: &Cluster,
    id: Option<RequestId>,
    action: AccountAction,
) -> Result<Arc<State>, Status> {
    let _guard = lock_accounts(cluster).await?;
    cluster.admit_once(id, &Request::ChangeAccounts(action)).await?;
    Ok(cluster.state())
}

/// Serializes changes to accounts, because otherwise two admins could remove each other.
async fn lock_accounts(cluster: &Cluster) -> Result<MutexGuard<'static, ()>, Status> {
    static QUEUE: Mutex<()> = Mutex::const_new(());
    let guard = tokio::time::timeout(QUEUE_TIMEOUT, QUEUE.lock()).await;
    let guard =
        guard.map_err(|_| Status::unavailable("too many changes to accounts are waiting; try again"))?;
    // A new leader may not have applied all log entries yet.
    cluster.read_linearizable().await?;
    Ok(guard)
}

impl Control {
    pub(super) async fn change_accounts(
        &self,
        id: Option<RequestId>,
        operation: Op,
        force: bool,
    ) -> Result<Arc<State>, Status> {
        let action = AccountAction { force, ..AccountAction::new(operation, &self.caller().identity, now()) };
        let _guard = lock_accounts(self.manager()?.cluster()).await?;
        Box::pin(self.submit(id, Request::ChangeAccounts(action))).await?;
        self.unrestricted_state()
    }

    pub(super) async fn change_and_warn(
        &self,
        id: Option<RequestId>,
        operation: Op,
        force: bool,
    ) -> Reply<pb::ChangeAccountsResponse> {
        let state = self.unrestricted_state()?;
        let warnings = [token_warning(&state, self.caller(), &operation), oidc_warning(&state, &operation)];
        self.change_accounts(id, operation, force).await?;
        Ok(Response::new(pb::ChangeAccountsResponse { warnings: warnings.into_iter().flatten().collect() }))
    }

    /// Generates a token, and stores its hash through `operation`.
    pub(super) async fn issue_token(
        &self,
        id: Option<RequestId>,
        kind: TokenKind,
        name: &str,
        lifetime: Option<Duration>,
        operation: impl FnOnce(HashedToken) -> Op,
    ) -> Reply<pb::IssuedToken> {
        if lifetime > Some(LIFETIME_MAX) {
            return Err(Status::invalid_argument("a token's lifetime must be at most 100 years"));
        }
        let ca_hash = certificates::ca_hash(&*self.unrestricted_state()?)?;
        let token = AccessToken::generate(kind, &ca_hash, name);
        let token_id = u64::from_le_bytes(random_bytes());
        let expires_at = lifetime.map(|lifetime| now().after(lifetime));
        let hashed = HashedToken { id: token_id, secret_hash: token.secret_hash(), ca_hash, expires_at };
        let operation = operation(hashed);
        let state = self.change_accounts(id, operation.clone(), false).await?;
        let (key, fix) = match kind {
            TokenKind::Api => (Token.key(name), "remove it and create it again"),
            TokenKind::OneTime => (User.key(name), "run `rswarm user reset`"),
        };
        let stored = state.account(&key).and_then(|it| it.token.as_ref()).filter(|it| it.id == token_id);
        let lost =
            || Status::failed_precondition(format!("the token was issued, but its response was lost; {fix}"));
        let stored = stored.ok_or_else(lost)?;
        let addresses = self.api_addresses(&state).await?;
        let warnings = [
            (
                addresses.is_empty() && rswarm_control::rules::http::ui::host(&state).is_none(),
                "no manager serves remote clients yet; run `rswarm update --api-addr :2378`",
            ),
            (stored.expires_at != expires_at, "the token expires together with the token that created it"),
            (
                certificates::cluster_of(&state)?.rotation.is_some(),
                "the token stops working when the root CA rotation ends",
            ),
        ];
        Ok(Response::new(pb::IssuedToken {
            token: token.to_string(),
            expires_at_ms: stored.expires_at.map(|at| at.0),
            addresses,
            warnings: warnings
                .into_iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, text)| text.into())
                .chain(token_warning(&state, self.caller(), &operation))
                .collect(),
        }))
    }
}

/// Returns a warning about how `operation` affects the API tokens that the changed account has created.
fn token_warning(state: &State, caller: &Caller, operation: &Op) -> Option<String> {
    let (kind, name, effect) = match operation {
        Op::SetDisabled { name, disabled: true } => (User, name, "are suspended too"),
        Op::ResetUser { name, .. } => (User, name, "stay valid until `rswarm token rm` removes them"),
        Op::RemoveUser { name } => (User, name, "were removed too"),
        Op::RemoveToken { name, .. } => (Token, name, "were removed too"),
        Op::Revoke { kind, name, grant } if grant.role == AccessRole::Admin => {
            (*kind, name, "keep their roles")
        }
        Op::Grant { kind, name, grant } if grant.role != AccessRole::Admin => {
            (*kind, name, "keep their roles")
        }
        _ => return None,
    };
    let key = kind.key(name);
    let visible = accounts::dependent_tokens(state, &key)
        .filter(|token| token.grants.iter().all(|grant| caller.can(Action::ManageTokens, &grant.namespace)));
    let names: Vec<_> = visible.map(|token| token.name()).collect();
    (!names.is_empty()).then(|| format!("the API tokens that {name} created {effect}: {}", names.join(", ")))
}

fn oidc_warning(state: &State, operation: &Op) -> Option<String> {
    match operation {
        Op::Grant { kind: Group, .. } if state.oidc_settings().is_none() => Some(
            "groups come from an OIDC provider, and the cluster has none; see `rswarm update --oidc-issuer`"
                .into(),
        ),
        Op::RemoveUser { name } if name.starts_with(OIDC_USER_PREFIX) => Some(format!(
            "{name} can log in again through a group with a role; disable the user to prevent that"
        )),
        _ => None,
    }
}
