//! Handles requests about users, grants, API tokens and logins. A caller's view of the state has no accounts, so reads
//! use the full state and filter it here.

mod browser;
mod changes;
mod listeners;
mod lists;
mod login;

use super::control::{Control, rejected, request_id};
use rswarm_base::authentication::now;
use rswarm_base::rpc::Reply;
use rswarm_control::State;
use rswarm_control::model::{AccountKind, DEFAULT_NAMESPACE, Grant, IdentityKind, local_name, namespace_of};
use rswarm_control::rules::access::Action;
use rswarm_control::rules::accounts::{self, AccountOperation as Op, ONE_TIME_TOKEN_LIFETIME};
use rswarm_proto::access_token::TokenKind;
use rswarm_proto::headers::STALE;
use rswarm_proto::v1 as pb;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

type ChangeAccountsReply = Reply<pb::ChangeAccountsResponse>;

#[tonic::async_trait]
impl pb::accounts_server::Accounts for Control {
    async fn who_am_i(&self, _: Request<pb::WhoAmIRequest>) -> Reply<pb::WhoAmIResponse> {
        let mut identity = self.caller().identity.clone();
        let mut display_name = String::new();
        if identity.kind == IdentityKind::User
            && let Some(user) = self.unrestricted_state()?.account(&AccountKind::User.key(&identity.name))
        {
            identity.groups =
                user.session(identity.generation).map(|it| it.groups.clone()).unwrap_or_default();
            display_name.clone_from(&user.display_name);
        }
        let grants = self.caller().grants().iter().map(Into::into).collect();
        Ok(Response::new(pb::WhoAmIResponse { identity: Some((&identity).into()), grants, display_name }))
    }

    async fn list_api_addresses(
        &self,
        _: Request<pb::ListApiAddressesRequest>,
    ) -> Reply<pb::ListApiAddressesResponse> {
        let addresses = self.api_addresses(&*self.unrestricted_state()?).await?;
        Ok(Response::new(pb::ListApiAddressesResponse { addresses }))
    }

    async fn create_login_link(
        &self,
        request: Request<pb::CreateLoginLinkRequest>,
    ) -> Reply<pb::BrowserSession> {
        self.register_link(request.into_inner()).await.map(Response::new)
    }

    async fn list_users(&self, request: Request<pb::ListUsersRequest>) -> Reply<pb::ListUsersResponse> {
        let state = self.read_accounts(&request, Action::ManageUsers).await?;
        lists::list_users(&state, &request.get_ref().name).map(Response::new)
    }

    async fn add_user(&self, request: Request<pb::AddUserRequest>) -> Reply<pb::IssuedToken> {
        let pb::AddUserRequest { name, grant } = request.get_ref();
        let grant = grant.is_some().then(|| parse_grant(grant)).transpose()?;
        let add = |token| Op::AddUser { name: name.clone(), grant, token };
        self.issue_token(request_id(&request)?, TokenKind::OneTime, name, Some(ONE_TIME_TOKEN_LIFETIME), add)
            .await
    }

    async fn reset_user(&self, request: Request<pb::UserRequest>) -> Reply<pb::IssuedToken> {
        let name = &request.get_ref().name;
        let reset = |token| Op::ResetUser { name: name.clone(), token };
        // Pass no request ID, so that a retry after a lost response issues a new token instead of being deduplicated.
        self.issue_token(None, TokenKind::OneTime, name, Some(ONE_TIME_TOKEN_LIFETIME), reset).await
    }

    async fn disable_user(&self, request: Request<pb::UserRequest>) -> ChangeAccountsReply {
        let pb::UserRequest { name, force } = request.get_ref().clone();
        self.change_and_warn(request_id(&request)?, Op::SetDisabled { name, disabled: true }, force).await
    }

    async fn enable_user(&self, request: Request<pb::UserRequest>) -> ChangeAccountsReply {
        let name = request.get_ref().name.clone();
        self.change_and_warn(request_id(&request)?, Op::SetDisabled { name, disabled: false }, false).await
    }

    async fn remove_user(&self, request: Request<pb::UserRequest>) -> ChangeAccountsReply {
        let pb::UserRequest { name, force } = request.get_ref().clone();
        self.change_and_warn(request_id(&request)?, Op::RemoveUser { name }, force).await
    }

    async fn list_grants(&self, request: Request<pb::ListGrantsRequest>) -> Reply<pb::ListGrantsResponse> {
        let state = self.read_accounts(&request, Action::ManageGrants).await?;
        Ok(Response::new(lists::list_grants(&state, self.caller())))
    }

    async fn grant_role(&self, request: Request<pb::RoleRequest>) -> ChangeAccountsReply {
        let (kind, name, grant) = parse_binding(request.get_ref())?;
        self.change_and_warn(request_id(&request)?, Op::Grant { kind, name, grant }, request.get_ref().force)
            .await
    }

    async fn revoke_role(&self, request: Request<pb::RoleRequest>) -> ChangeAccountsReply {
        let (kind, name, grant) = parse_binding(request.get_ref())?;
        self.change_and_warn(request_id(&request)?, Op::Revoke { kind, name, grant }, request.get_ref().force)
            .await
    }

    async fn list_tokens(&self, request: Request<pb::ListTokensRequest>) -> Reply<pb::ListTokensResponse> {
        let state = self.read_accounts(&request, Action::ManageTokens).await?;
        lists::list_tokens(&state, self.caller(), self.listener_reports(&state).await?, now())
            .map(Response::new)
    }

    async fn create_token(&self, request: Request<pb::CreateTokenRequest>) -> Reply<pb::IssuedToken> {
        let pb::CreateTokenRequest { name, grant, lifetime_ms } = request.get_ref();
        let grant = parse_grant(grant)?;
        let lifetime = lifetime_ms.map(Duration::from_millis);
        let name = if namespace_of(name) == grant.namespace { local_name(name) } else { name };
        let stored = accounts::token_name(&grant.namespace, name);
        let create = |token| Op::CreateToken { name: name.into(), grant, token };
        self.issue_token(request_id(&request)?, TokenKind::Api, &stored, lifetime, create).await
    }

    async fn remove_token(&self, request: Request<pb::RemoveTokenRequest>) -> ChangeAccountsReply {
        let state = self.read_accounts(&request, Action::ManageTokens).await?;
        let caller = self.caller();
        let name = accounts::token_name(
            caller.scope.as_deref().unwrap_or(DEFAULT_NAMESPACE),
            &request.get_ref().name,
        );
        // A token that the caller cannot manage gets the same error as one that does not exist.
        let grant = state.account(&AccountKind::Token.key(&name)).and_then(|token| token.grants.first());
        let grant = grant.filter(|grant| caller.can(Action::ManageTokens, &grant.namespace));
        let namespace = grant.map_or(namespace_of(&name), |grant| &grant.namespace).to_owned();
        self.change_and_warn(request_id(&request)?, Op::RemoveToken { name, namespace }, false).await
    }

    async fn get_access_settings(
        &self,
        request: Request<pb::GetAccessSettingsRequest>,
    ) -> Reply<pb::AccessSettingsResponse> {
        let state = self.read_accounts(&request, Action::ManageSettings).await?;
        self.access_settings(&state, Vec::new()).await
    }

    async fn update_access_settings(
        &self,
        request: Request<pb::UpdateAccessSettingsRequest>,
    ) -> Reply<pb::AccessSettingsResponse> {
        self.change_access_settings(request_id(&request)?, request.into_inner()).await
    }
}

impl Control {
    async fn read_accounts<T>(&self, request: &Request<T>, action: Action) -> Result<Arc<State>, Status> {
        self.caller().require_in_scope(action).map_err(rejected)?;
        match request.metadata().get(STALE) {
            Some(_) => self.unrestricted_state(),
            None => self.cluster()?.unrestricted().read_linearizable().await,
        }
    }
}

fn parse_grant(grant: &Option<pb::Grant>) -> Result<Grant, Status> {
    let grant = grant.clone().ok_or_else(|| Status::invalid_argument("grant: is missing"))?;
    Grant::try_from(grant).map_err(|error| Status::invalid_argument(format!("grant.{error}")))
}

fn parse_binding(request: &pb::RoleRequest) -> Result<(AccountKind, String, Grant), Status> {
    let pb::RoleBinding { user, group, grant } = request.binding.clone().unwrap_or_default();
    match (user.is_empty(), group.is_empty()) {
        (false, true) => Ok((AccountKind::User, user, parse_grant(&grant)?)),
        (true, false) => Ok((AccountKind::Group, group, parse_grant(&grant)?)),
        _ => Err(Status::invalid_argument("binding: needs either a user or a group")),
    }
}
