//! Checks every RPC of the protocol against `expected.txt`, and which headers each kind of peer is trusted for.

use super::*;
use crate::rpc::forward::{CALLER_HEADER, HOP_HEADER};
use arc_swap::ArcSwap;
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use rswarm_control::ids::TaskId;
use rswarm_control::model::{AccessRole, Account, Grant, HashedToken};
use rswarm_control::state::{Change, Proposal};
use rswarm_control::{Timestamp, WallTime};
use rswarm_proto::headers::{CLIENT_ADDRESS, is_open_to_workers};
use rswarm_proto::names::METHODS;
use std::time::Duration;
use tonic::Code;

const ROLES: [AccessRole; 4] =
    [AccessRole::Viewer, AccessRole::Operator, AccessRole::Editor, AccessRole::Admin];
const LIST: &str = "/rswarm.v1.Control/ListServices";
const MANAGER: u64 = 1;
const WORKER: u64 = 2;
const REMOVED: u64 = 3;

#[derive(Default)]
struct Cluster(ArcSwap<State>);

impl Roles for Cluster {
    fn is_member(&self, node: NodeId) -> bool {
        node.0 != REMOVED
    }

    fn is_removed(&self, node: NodeId) -> bool {
        node.0 == REMOVED
    }

    fn is_manager(&self, node: NodeId) -> bool {
        node.0 == MANAGER
    }

    fn is_raft_member(&self, node: NodeId) -> bool {
        node.0 == MANAGER
    }

    fn cluster_state(&self) -> Option<Arc<State>> {
        Some(self.0.load_full())
    }

    fn raft_log(&self) -> Option<Arc<rswarm_raft::Log>> {
        None
    }
}

/// Each RPC, with the least client that may make it.
fn expectations() -> impl Iterator<Item = (&'static str, &'static str)> {
    METHODS.iter().map(|method| {
        let least = include_str!("expected.txt").lines().find_map(|line| {
            let mut fields = line.split(' ');
            let least = fields.next()?;
            let service = fields.next()?;
            fields.any(|name| method.path == format!("/rswarm.v1.{service}/{name}")).then_some(least)
        });
        assert!(Rule::of(method.path).is_some(), "add {} to rpc/rules.rs", method.path);
        (method.path, least.unwrap_or_else(|| panic!("add {} to expected.txt", method.path)))
    })
}

fn identity(role: AccessRole, namespace: &str) -> Identity {
    Identity { grants: vec![Grant::new(role, namespace)], ..Identity::new(IdentityKind::Socket, "ann") }
}

fn node(id: Option<u64>, expired: bool) -> Peer {
    Peer::Remote { addr: ([127, 0, 0, 1], 1).into(), node: id.map(NodeId), expired_at: expired.then_some(0) }
}

fn call(path: &str, peer: &Peer, headers: &[(&str, &[u8])]) -> Result<Parts, Code> {
    let request = http::Request::post(path).extension(peer.clone());
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (mut head, ()) = request.body(()).expect("a request").into_parts();
    let verdict = admit(&mut head, &Cluster::default()).now_or_never().expect("there is no log to wait for");
    verdict.map(|_| head).map_err(|status| status.code())
}

fn caller_of(head: &Parts) -> &Arc<Caller> {
    head.extensions.get().expect("a caller")
}

#[test]
fn every_rpc_needs_its_role_in_the_selected_namespace() {
    for (path, least) in expectations() {
        for (role, namespace) in
            ROLES.into_iter().flat_map(|role| ["default", "shop", "*"].map(|it| (role, it)))
        {
            let expected = match least {
                "anonymous" | "authenticated" => true,
                "cluster-admin" => role == AccessRole::Admin && namespace == "*",
                _ => namespace != "shop" && AccessRole::of(least).is_some_and(|least| role >= least),
            };
            let identity = Arc::new(identity(role, namespace));
            let scope = (NAMESPACE, "default".as_bytes());
            let case = format!("{path} as {role} of {namespace}");
            let header = encode_identity(&identity);
            for peer in
                [Peer::Client(identity.clone()), Peer::Container { task: TaskId(1).container(0), identity }]
            {
                assert_eq!(call(path, &peer, &[scope]).is_ok(), expected, "{case}");
            }
            if Rule::of(path).is_some_and(Rule::is_forwardable) {
                let headers = [scope, (IDENTITY_HEADER, header.as_bytes())];
                assert_eq!(
                    call(path, &node(Some(MANAGER), false), &headers).is_ok(),
                    expected,
                    "forwarded {case}"
                );
            }
        }
        let anonymous = Peer::Client(Arc::new(Identity::new(IdentityKind::Anonymous, "")));
        let expected = (least != "anonymous").then_some(Code::Unauthenticated);
        assert_eq!(call(path, &anonymous, &[]).err(), expected, "{path}");
    }
}

#[test]
fn each_kind_of_node_can_make_its_own_calls_only() {
    for (path, least) in expectations() {
        let is_open = least == "joining";
        let is_local = ["Builds/", "Containers/", "Local/", "ManagerLock/", "Uploads/"]
            .iter()
            .any(|it| path.contains(it));
        let is_read = is_open_to_workers(path) && ["anonymous", "authenticated", "viewer"].contains(&least);
        for (peer, expected) in [
            (node(Some(MANAGER), false), !is_local),
            (node(Some(MANAGER), true), is_open || path.contains(".Raft/")),
            (node(Some(WORKER), false), is_open || is_read || least == "node"),
            (node(Some(WORKER), true), is_open),
            (node(Some(REMOVED), false), is_open),
            (node(None, false), is_open),
        ] {
            assert_eq!(call(path, &peer, &[]).is_ok(), expected, "{path} by {peer:?}");
        }
    }
    assert_eq!(
        call("/rswarm.v1.Control/New", &node(Some(MANAGER), false), &[]).err(),
        Some(Code::Unimplemented)
    );
}

#[test]
fn only_managers_are_trusted_for_an_identity() {
    let root = encode_identity(&Caller::root().identity);
    let viewer = identity(AccessRole::Viewer, "*");
    let headers = [IDENTITY_HEADER, TASK_HEADER, HOP_HEADER, CALLER_HEADER, CLIENT_ADDRESS];
    let headers = headers.map(|name| (name, root.as_bytes()));
    let head = call(LIST, &Peer::Client(Arc::new(viewer.clone())), &headers).expect("a viewer may read");
    assert!(head.headers.is_empty() && caller_of(&head).identity == viewer, "{head:?}");

    let manager = node(Some(MANAGER), false);
    let worker = node(Some(WORKER), false);
    assert!(call(LIST, &worker, &headers[..1]).is_err());
    assert!(
        call(LIST, &worker, &[(TASK_HEADER, TaskId(1).to_string().as_bytes())]).is_err(),
        "it has no such task"
    );
    assert!(call(LIST, &manager, &[(IDENTITY_HEADER, b"?")]).is_err());
}

#[test]
fn only_those_with_a_role_learn_that_a_namespace_does_not_exist() {
    let error = |granted: &str, selected: &str| {
        let peer = Peer::Client(Arc::new(identity(AccessRole::Viewer, granted)));
        call(LIST, &peer, &[(NAMESPACE, selected.as_bytes())]).err()
    };
    assert_eq!(error("*", "shop"), Some(Code::NotFound));
    assert_eq!(error("default", "shop"), Some(Code::PermissionDenied));
    assert_eq!(error("*", "a/b"), Some(Code::InvalidArgument));
}

fn state_with_token(grant: Grant, expires_at: Option<WallTime>) -> Arc<State> {
    let token = Some(HashedToken { expires_at, ..HashedToken::default() });
    let account = Some(Box::new(Account { grants: vec![grant], token, ..Account::default() }));
    let changes = vec![Change::SetAccount { key: "token:ci".into(), version: 0, account }];
    let mut state = State::default();
    state.apply(1, &Proposal { changes, proposed_at: Timestamp(1) }).expect("it is new");
    Arc::new(state)
}

#[tokio::test(start_paused = true)]
async fn streams_that_nobody_reads_end_within_a_second_of_losing_access() {
    let editor = Grant::new(AccessRole::Editor, "shop");
    let stream = || {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let frames =
            crate::rpc::stream_from_channel::<bytes::Bytes>(receiver).map(|data| data.map(Frame::data));
        (sender, Body::new(StreamBody::new(frames)))
    };
    for (next, expected) in [
        (Arc::default(), Some(Code::Unauthenticated)),
        (state_with_token(editor.clone(), Some(WallTime(1))), Some(Code::Unauthenticated)),
        (state_with_token(Grant::new(AccessRole::Viewer, "shop"), None), Some(Code::PermissionDenied)),
        (
            state_with_token(Grant { excludes_logs: true, ..editor.clone() }, None),
            Some(Code::PermissionDenied),
        ),
        (state_with_token(Grant::new(AccessRole::Admin, "*"), None), None),
    ] {
        let cluster = Arc::new(Cluster(ArcSwap::new(state_with_token(editor.clone(), None))));
        let caller = Arc::new(Caller::new(Identity::new(IdentityKind::Token, "ci"), vec![editor.clone()]));
        let (input, request) = stream();
        let (output, response) = stream();
        let mut held = None;
        let served = OpenCalls::new(cluster.clone()).serve(
            caller,
            Action::ReadObjects,
            http::Request::new(request),
            |request| {
                held = Some(request);
                std::future::ready(Ok::<_, ()>(http::Response::new(response)))
            },
        );
        let response = served.await.expect("a response");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(!input.is_closed() && !output.is_closed());

        cluster.0.store(next);
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!([input.is_closed(), output.is_closed()], [expected.is_some(); 2]);
        drop((input, output));
        let request = http_body_util::BodyExt::collect(held.expect("a request")).await;
        assert_eq!(request.err().map(|status| status.code()), expected);
        let response = response.into_body().collect().await.expect("trailers");
        assert_eq!(
            response.trailers().and_then(Status::from_header_map).map(|status| status.code()),
            expected
        );
    }
}
