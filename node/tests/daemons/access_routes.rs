//! Who may make each RPC, on the leader and through a follower.

use crate::sandbox::{CommandOutput, Node, Sandbox, TIMEOUT, cluster};
use crate::teams::{call_as, enable_api, rswarm_as, token};
use futures_util::{StreamExt as _, stream};
use rswarm_client::Connection;
use rswarm_client::tls::ApiAddress;
use rswarm_proto::access_token::AccessToken;
use rswarm_proto::names::METHODS;
use rswarm_proto::v1 as pb;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::{Code, Status};

const EXPECTED: &str = include_str!("../../../daemon/base/src/rpc/access/expected.txt");
const ROLES: [&str; 5] = ["viewer", "operator", "editor", "admin", "cluster-admin"];

fn run(node: &Node<'_>, command: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(command.split(' ')))
}

/// The least client that may make an RPC.
fn least_client(path: &str) -> &'static str {
    let least = EXPECTED.lines().find_map(|line| {
        let mut fields = line.split(' ');
        let least = fields.next()?;
        let service = fields.next()?;
        fields.any(|name| path == format!("/rswarm.v1.{service}/{name}")).then_some(least)
    });
    least.unwrap_or_else(|| panic!("add {path} to expected.txt"))
}

/// Makes every RPC without a message, so that none has an effect, and describes the unexpected results.
async fn check_all(connection: &Connection, role: &str, namespace: &str) -> String {
    let checks = stream::iter(METHODS).map(|method| async move {
        let path = method.path;
        let least = least_client(path);
        let rank = |role| ROLES.iter().position(|it| *it == role);
        let expected = match least {
            "anonymous" | "authenticated" => None,
            "joining" | "node" | "manager" => Some(Code::Unauthenticated),
            _ if role == "cluster-admin" || namespace == "shop" && rank(role) >= rank(least) => None,
            _ => Some(Code::PermissionDenied),
        };
        let request = http::Request::post(path).header("content-type", "application/grpc");
        let request = request.header("rswarm-namespace", namespace).body(Body::empty()).expect("a request");
        let response =
            tokio::time::timeout(TIMEOUT, connection.clone().call(request)).await.expect(path).expect(path);
        let status = Status::from_header_map(response.headers());
        let rejections =
            [Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented, Code::Unavailable];
        let rejection = status.as_ref().map(Status::code).filter(|code| rejections.contains(code));
        (rejection != expected).then(|| format!("{path} as {role} in {namespace}: {status:?}\n"))
    });
    checks.buffer_unordered(16).collect::<Vec<_>>().await.into_iter().flatten().collect()
}

#[test]
fn every_rpc_needs_its_role_on_the_leader_and_on_a_follower() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    let addresses = [enable_api(&nodes[1]), enable_api(&nodes[0])];
    run(&nodes[0], "namespace create shop").success();
    run(&nodes[0], "namespace create blog").success();
    let mut failures = String::new();
    for role in ROLES {
        let token = if role == "cluster-admin" {
            token(&nodes[0], "admin", "*")
        } else {
            token(&nodes[0], role, "shop")
        };
        let ca_hash = token.parse::<AccessToken>().expect("a token").ca_hash;
        for address in &addresses {
            failures += &sandbox.inside(async |_| {
                let address: ApiAddress = address.parse().expect("an address");
                let connection = address.connect(&ca_hash, None).await.and_then(|it| it.with_token(&token));
                let connection = connection.expect("the manager responds");
                check_all(&connection, role, "shop").await + &check_all(&connection, role, "blog").await
            });
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn a_user_has_the_role_of_each_objects_own_namespace_through_a_follower() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    let leader = &nodes[0];
    let address = enable_api(&nodes[1]);
    for namespace in ["shop", "blog", "hidden"] {
        run(leader, &format!("namespace create {namespace}")).success();
        let options = format!("--update-monitor 1ms --constraint node.id=={}", leader.node_id());
        run(leader, &format!("service create {options} --namespace {namespace} --name web rswarm/demo"))
            .success();
    }
    let token = run(leader, "user add ann --role editor --namespace shop -q").success();
    run(leader, "role grant viewer --user ann --namespace blog --no-logs").success();
    let as_ann = |command: &str| {
        let mut process = std::process::Command::new(env!("CARGO_BIN_EXE_rswarm"));
        process.args(command.split(' ')).env_clear().env("HOME", sandbox.path("ann"));
        let output = sandbox.netns.run(|| process.output()).expect("the namespace").expect("the binary runs");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    };
    let login = format!("auth login {address} --token {}", token.trim());
    let why = format!("why {}", leader.node_id());
    let cases = [
        (login.as_str(), true, "ann"),
        ("service logs shop/web", true, ""),
        ("service logs blog/web", false, "a grant that includes logs"),
        ("service logs hidden/web", false, ""),
        ("exec blog/web.1 true", false, "editor role in namespace blog"),
        ("service update --dry-run --replicas 2 shop/web", true, "shop/web.2"),
        ("service update --dry-run --replicas 2 blog/web", false, "role in namespace blog"),
        ("service rm blog/web", false, "editor role in namespace blog"),
        ("why blog/web", true, "blog/web"),
        ("why hidden/web", false, ""),
        (why.as_str(), true, "blog/web ×1, shop/web ×1, 1 in other namespaces"),
    ];
    let failures = String::from_iter(cases.into_iter().filter_map(|(command, succeeds, text)| {
        let (has_succeeded, output) = as_ann(command);
        (has_succeeded != succeeds || !output.contains(text)).then(|| format!("$ {command}\n{output}\n"))
    }));
    assert!(failures.is_empty(), "{failures}");
    leader.until("a denial is audited", |node| run(node, "audit --user ann").out.contains("task.exec"));
}

#[test]
fn a_follower_ends_streams_after_a_revocation_and_without_a_quorum() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 2, 0);
    let [leader, follower] = &mut nodes[..] else { unreachable!("there are two nodes") };
    enable_api(follower);
    let follow_events = |token: &str, interrupt: &mut (dyn FnMut() + Send)| {
        call_as(follower, token, async |mut client| {
            let request = pb::EventsRequest { follow: true, ..Default::default() };
            let mut events = client.events.events(request).await.expect("a new token works").into_inner();
            interrupt();
            let interrupted_at = Instant::now();
            loop {
                match tokio::time::timeout(TIMEOUT, events.message()).await.expect("the stream ends") {
                    Ok(batch) => assert!(batch.is_some(), "the stream ends with an error"),
                    Err(status) => return (status.code(), interrupted_at.elapsed()),
                }
            }
        })
    };
    let removed = run(leader, "token create -q ci --role viewer --namespace default").success();
    let (code, delay) = follow_events(removed.trim(), &mut || drop(run(leader, "token rm ci").success()));
    assert!(code == Code::Unauthenticated && delay < Duration::from_secs(1), "{code:?} after {delay:?}");
    assert_ne!(rswarm_as(follower, removed.trim(), &["service", "ls"]).code, 0);

    let valid = token(leader, "viewer", "default");
    assert_eq!(follow_events(&valid, &mut || leader.stop()).0, Code::Unavailable);
}

#[test]
fn the_group_socket_has_its_configured_role() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.machine("n1");
    let path = sandbox.path("group.sock");
    std::fs::write(node.config(), format!("[group-socket]\ngroup = \"1234\"\npath = {path:?}\n"))
        .expect("a file");
    node.start();
    node.init("127.0.0.1").success();
    let file = std::fs::metadata(&path).expect("a socket");
    assert_eq!((file.gid(), file.mode() & 0o777), (1234, 0o660));
    sandbox.inside(async |_| {
        let mut client = rswarm_client::connect(&path, None).await.expect("the daemon responds");
        client.services(&[]).await.expect("a viewer may read");
        let denied = client.control.get_join_tokens(pb::GetJoinTokensRequest {}).await;
        assert_eq!(denied.err().map(|status| status.code()), Some(Code::PermissionDenied));
    });
    node.until("the denial is audited", |node| {
        run(node, "audit --user root").out.contains("join-token.manage")
    });
    node.stop();
    assert!(!path.exists());
}
