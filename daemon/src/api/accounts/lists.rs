//! Lists users, grants and tokens, without their hashes.

use super::listeners::ManagerReport;
use rswarm_base::authentication::{certificates, now};
use rswarm_control::model::AccountKind::{Group, Token, User};
use rswarm_control::model::{Account, Grant};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::util::spelling::sanitize_for_display;
use rswarm_control::{State, WallTime, rules::accounts};
use rswarm_proto::v1 as pb;
use tonic::Status;

pub(super) fn list_users(state: &State, name: &str) -> Result<pb::ListUsersResponse, Status> {
    let users = state.accounts_of(User).filter(|user| name.is_empty() || user.name() == name);
    let now = now();
    let users = users.map(|user| pb::UserInfo {
        name: user.name().into(),
        display_name: user.display_name.clone(),
        issuer: user.issuer.clone(),
        disabled: user.disabled,
        grants: user.grants.iter().map(Into::into).collect(),
        groups: user.sessions.last().map(|session| session.groups.clone()).unwrap_or_default(),
        created_at_ms: user.created_at.0,
        created_by: user.created_by.clone(),
        last_login_at_ms: user.last_login_at.map(|at| at.0),
        token_expires_at_ms: user
            .token
            .as_ref()
            .and_then(|it| it.expires_at)
            .filter(|at| *at > now)
            .map(|at| at.0),
    });
    let users: Vec<_> = users.collect();
    if users.is_empty() && !name.is_empty() {
        return Err(Status::not_found(format!("no such user: {}", sanitize_for_display(name))));
    }
    Ok(pb::ListUsersResponse { users })
}

pub(super) fn list_grants(state: &State, caller: &Caller) -> pb::ListGrantsResponse {
    let bindings = state.accounts_of(User).chain(state.accounts_of(Group)).flat_map(|account| {
        let name = move |kind| if account.is(kind) { account.name().into() } else { String::new() };
        managed_grants(account, caller, Action::ManageGrants).map(move |grant| pb::RoleBinding {
            user: name(User),
            group: name(Group),
            grant: Some(grant.into()),
        })
    });
    pb::ListGrantsResponse { bindings: bindings.collect() }
}

pub(super) fn list_tokens(
    state: &State,
    caller: &Caller,
    reports: Vec<ManagerReport>,
    now: WallTime,
) -> Result<pb::ListTokensResponse, Status> {
    let ca_hash = certificates::ca_hash(state)?;
    let tokens = state.accounts_of(Token).filter_map(|account| {
        let grant = managed_grants(account, caller, Action::ManageTokens).next()?;
        let token = account.token.as_ref()?;
        Some(pb::TokenInfo {
            name: account.name().into(),
            grant: Some(grant.into()),
            created_at_ms: account.created_at.0,
            created_by: account.created_by.clone(),
            expires_at_ms: token.expires_at.map(|at| at.0),
            last_used_at_ms: reports
                .iter()
                .filter_map(|it| it.token_uses.as_ref()?.get(&token.id).copied())
                .max(),
            problem: accounts::check_token(state, account, &ca_hash, now).err().unwrap_or_default().into(),
        })
    });
    let missing =
        reports.iter().filter(|report| report.token_uses.is_none()).map(|report| &report.status.hostname);
    let warnings = missing
        .map(|name| format!("manager {name} did not respond, so tokens may have been used more recently"));
    Ok(pb::ListTokensResponse { tokens: tokens.collect(), warnings: warnings.collect() })
}

fn managed_grants<'a>(
    account: &'a Account,
    caller: &'a Caller,
    action: Action,
) -> impl Iterator<Item = &'a Grant> {
    account
        .grants
        .iter()
        .filter(move |it| caller.sees_namespace(&it.namespace) && caller.can(action, &it.namespace))
}
