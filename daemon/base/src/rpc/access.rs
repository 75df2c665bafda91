//! The layer in front of every call. It authenticates the client, applies the call's [`Rule`], and gives the handler
//! a [`Caller`].

mod denials;
mod freshness;
mod identify;
mod revocation;
mod target;
#[cfg(test)]
mod tests;

pub use super::connection::Peer;
pub use freshness::ConfirmedState;
pub(super) use identify::{IDENTITY_HEADER, TASK_HEADER, encode_identity};

use super::rules::{Nodes, Rule};
use crate::authentication::{authenticate_bearer, now, with_origin};
use denials::DenialRecorder;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::request::Parts;
use revocation::OpenCalls;
use rswarm_control::ids::NodeId;
use rswarm_control::model::{ALL_NAMESPACES, Identity, IdentityKind, is_namespace_name};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::accounts;
use rswarm_control::state::State;
use rswarm_proto::headers::NAMESPACE;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tower::layer::{Layer, layer_fn};

/// The largest request that a client without credentials may send.
const LOGIN_BYTES_MAX: usize = 64 << 10;

/// What this node knows about the roles of nodes and users. On a manager, that comes from the replicated state.
pub trait Roles: Send + Sync + 'static {
    /// Whether the node is a member of the cluster now.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether the node is known to have been removed from the cluster.
    fn is_removed(&self, node: NodeId) -> bool;
    /// Whether the node is a manager now.
    fn is_manager(&self, node: NodeId) -> bool;
    /// Whether the node is a member of the Raft group, or is about to become one.
    fn is_raft_member(&self, node: NodeId) -> bool;
    /// The unfiltered cluster state, if this node is a manager.
    fn cluster_state(&self) -> Option<Arc<State>>;
    /// The Raft log, if this node is a manager.
    fn raft_log(&self) -> Option<Arc<rswarm_raft::Log>>;
}

/// A layer that authorizes all calls, and looks up roles in `roles`.
pub fn layer<S>(roles: Arc<dyn Roles>) -> impl Layer<S, Service = AccessService<S>> + Clone {
    let open_calls = OpenCalls::new(roles.clone());
    layer_fn(move |inner| AccessService { inner, roles: roles.clone(), open_calls: open_calls.clone() })
}

/// Returns the authenticated caller that [`layer`] attached to the request.
pub fn caller<T>(request: &tonic::Request<T>) -> Result<Arc<Caller>, Status> {
    request
        .extensions()
        .get()
        .cloned()
        .ok_or_else(|| Status::internal("the request has no authenticated caller"))
}

/// The other end of a request's connection.
pub fn peer<T>(request: &tonic::Request<T>) -> Result<Peer, Status> {
    peer_from_extensions(request.extensions())
}

/// The node that has sent a request.
pub fn calling_node<T>(request: &tonic::Request<T>) -> Result<NodeId, Status> {
    match peer(request)? {
        Peer::Remote { node: Some(node), .. } => Ok(node),
        _ => Err(Status::unauthenticated("this call needs a certificate of this cluster")),
    }
}

fn peer_from_extensions(extensions: &http::Extensions) -> Result<Peer, Status> {
    extensions.get().cloned().ok_or_else(|| Status::internal("the connection has no peer identity"))
}

/// The Tower middleware created by [`layer`], which authorizes each call before passing it to the inner service.
#[derive(Clone)]
pub struct AccessService<S> {
    inner: S,
    roles: Arc<dyn Roles>,
    open_calls: Arc<OpenCalls>,
}

impl<S> tower::Service<http::Request<Body>> for AccessService<S>
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let fresh = self.clone();
        let Self { mut inner, roles, open_calls } = std::mem::replace(self, fresh);
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let (rule, denials) = match admit(&mut head, &*roles).await {
                Ok(admitted) => admitted,
                Err(status) => {
                    if let Some(denials) = head.extensions.remove::<DenialRecorder>() {
                        denials.record_unread(body, status.message().to_owned()).await;
                    }
                    return Ok(status.into_http());
                }
            };
            let body = match &denials {
                Some(denials) => denials.observe_request(body),
                None => body,
            };
            let body = match rule {
                Rule::Login => Body::new(http_body_util::Limited::new(body, LOGIN_BYTES_MAX)),
                _ => body,
            };
            let revocable =
                head.extensions.get::<Arc<Caller>>().filter(|it| has_account(&it.identity)).cloned();
            let request = http::Request::from_parts(head, body);
            let action = rule.action().unwrap_or(Action::ReadObjects);
            let response = match revocable {
                Some(caller) => {
                    open_calls.serve(caller, action, request, move |request| inner.call(request)).await?
                }
                None => inner.call(request).await?,
            };
            Ok(match denials {
                Some(denials) => denials.observe(response),
                None => response,
            })
        })
    }
}

/// Authorizes a call, and adds its caller to the request's extensions. If the call is denied and must be audited, a
/// [`DenialRecorder`] is added too.
async fn admit(head: &mut Parts, roles: &dyn Roles) -> Result<(Rule, Option<DenialRecorder>), Status> {
    let uri = head.uri.clone();
    let peer = peer_from_extensions(&head.extensions)?;
    let path = uri.path();
    let rule = Rule::of(path).ok_or_else(|| Status::unimplemented(format!("unknown RPC method: {path}")))?;
    let claims = identify::Claims::take(&mut head.headers, &peer, roles);
    if let Rule::Nodes(allowed) = rule {
        identify::check_node(path, allowed, &peer, roles)?;
        if allowed == Nodes::Managers {
            head.extensions.insert(Arc::new(Caller::root()));
        }
        return Ok((rule, None));
    }
    let identity = claims.identify(path, rule, &peer, roles)?;
    let mut caller = authenticate(head, identity, claims.token.as_ref(), roles).await?;
    if caller.identity.kind == IdentityKind::Anonymous && rule != Rule::Login {
        return Err(Status::unauthenticated(
            "this request needs credentials\nhelp: run `rswarm auth login`, or set RSWARM_API_TOKEN",
        ));
    }
    caller.scope = select_scope(head, &caller.identity, rule)?;
    let caller = Arc::new(caller);
    head.extensions.insert(caller.clone());
    let Some(action) = rule.action() else { return Ok((rule, None)) };
    // Forwarded calls are not audited here, because the first manager that a call reaches records any denial.
    let is_audited = !caller.is_cluster_admin() && !claims.is_forwarded() && roles.cluster_state().is_some();
    let denials = is_audited.then(|| DenialRecorder::new(caller.clone(), action, path));
    if let Err(rejection) = caller.require_in_scope(action) {
        if let Some(denials) = denials {
            head.extensions.insert(denials);
        }
        return Err(denials::permission_denied_with_help(&rejection, &caller, action, path));
    }
    if let Some(scope) = &caller.scope {
        check_namespace_exists(scope, roles).await?;
    }
    Ok((rule, denials))
}

/// Whether an identity's permissions are in the cluster's state, where they can change at any time.
fn has_account(identity: &Identity) -> bool {
    matches!(identity.kind, IdentityKind::User | IdentityKind::Token)
}

/// Looks up a client's current grants. An API token replaces the identity of the connection.
async fn authenticate(
    head: &mut Parts,
    mut identity: Identity,
    token: Option<&HeaderValue>,
    roles: &dyn Roles,
) -> Result<Caller, Status> {
    if token.is_none() && !has_account(&identity) {
        let grants = identity.grants.clone();
        return Ok(Caller::new(identity, grants));
    }
    if let Some(confirmed) = freshness::ensure_current_state(roles).await? {
        head.extensions.insert(confirmed);
    }
    let state = roles.cluster_state().ok_or_else(freshness::not_a_manager)?;
    if let Some(token) = token {
        let connection = match identity.kind {
            IdentityKind::Anonymous => identity,
            _ => with_origin(Identity::new(IdentityKind::Anonymous, ""), &identity),
        };
        identity = authenticate_bearer(&state, &connection, token.to_str().unwrap_or_default())?;
    }
    accounts::resolve(&state, &identity, now()).map_err(|reason| {
        denials::record_revoked(&identity, &reason);
        Status::unauthenticated(reason)
    })
}

/// Returns the namespace that a call is scoped to. If the client selected none, its default (home) namespace is added
/// to the headers and used instead.
fn select_scope(head: &mut Parts, identity: &Identity, rule: Rule) -> Result<Option<String>, Status> {
    if !identity.home_namespace.is_empty()
        && let Ok(home) = HeaderValue::from_str(&identity.home_namespace)
    {
        head.headers.entry(NAMESPACE).or_insert(home);
    }
    match head.headers.get(NAMESPACE).map(|value| value.to_str().unwrap_or_default()) {
        None | Some(ALL_NAMESPACES) => Ok(None),
        Some(name) if !is_namespace_name(name) => Err(Status::invalid_argument(
            "the selected namespace is invalid: its name must be a lowercase DNS label that begins with a letter",
        )),
        // Cluster-wide actions ignore the selected namespace. Removing a node, for example, must warn about the volumes
        // of all namespaces.
        Some(_) if rule.action().is_some_and(|action| action.is_cluster_wide()) => Ok(None),
        Some(name) => Ok(Some(name.to_owned())),
    }
}

async fn check_namespace_exists(namespace: &str, roles: &dyn Roles) -> Result<(), Status> {
    let is_missing = || roles.cluster_state().is_some_and(|state| !state.has_namespace(namespace));
    if !is_missing() {
        return Ok(());
    }
    // Catch up with the leader and check again, because the namespace may just have been created through another
    // manager.
    freshness::ensure_current_state(roles).await?;
    if is_missing() {
        let help = "`rswarm --namespace '*' namespace ls` lists the namespaces";
        return Err(Status::not_found(format!("namespace {namespace} does not exist\nhelp: {help}")));
    }
    Ok(())
}
