//! The `api-addr` listener, and logins with one-time tokens and OIDC.

mod browser;
mod mock_provider;
mod oidc;
mod profiles;
mod providers;

use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};
use crate::teams::{docker_as, enable_api, rswarm_as, token};
use rswarm_client::Client;
use rswarm_client::tls::ApiAddress;
use rswarm_proto::access_token::{AccessToken, TokenKind};
use rswarm_proto::v1::{self as pb, log_in_request::Credential};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use tonic::Status;

const ADDRESS: &str = "127.0.0.1:2378";

/// Runs a command, whose arguments contain no spaces, through the socket.
#[track_caller]
fn run(node: &Node<'_>, command: &str) -> String {
    node.rswarm(&Vec::from_iter(command.split_whitespace())).success().trim().to_owned()
}

/// Runs a command with a user's home directory. It can name the context `prod` there.
fn at_home(node: &Node<'_>, command: &str) -> CommandOutput {
    let home = node.sandbox.path("home").display().to_string();
    let variables = ["HOME", "XDG_CONFIG_HOME", "DOCKER_CONFIG"].map(|name| (name, home.as_str()));
    node.rswarm_with(&Vec::from_iter(command.split_whitespace()), &variables)
}

fn ca_hash(node: &Node<'_>) -> String {
    run(node, "auth settings --format {{.CAHash}}")
}

fn anonymously<T: Send>(node: &Node<'_>, action: impl AsyncFnOnce(Client) -> T + Send) -> T {
    let address = ADDRESS.parse::<ApiAddress>().unwrap();
    let hash = ca_hash(node);
    node.sandbox.inside(async |_| action(address.connect(&hash, None).await.unwrap().client(None)).await)
}

fn new_request() -> pb::LogInRequest {
    pb::LogInRequest {
        csr_pem: rswarm_base::identity::ca::generate_key_and_csr().unwrap().1,
        ..Default::default()
    }
}

fn log_in(
    node: &Node<'_>,
    request: &pb::LogInRequest,
    credential: Credential,
) -> Result<Option<pb::UserCertificate>, Status> {
    let request = pb::LogInRequest { credential: Some(credential), ..request.clone() };
    Ok(anonymously(node, async |mut client| client.login.log_in(request).await)?.into_inner().certificate)
}

fn connect(sandbox: &Sandbox, address: &str) -> Option<TcpStream> {
    sandbox.netns.run(|| TcpStream::connect(address)).unwrap().ok()
}

#[test]
fn the_listener_follows_settings_roles_and_the_root() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let leader = &nodes[0];
    let other = &nodes[1];
    let id = nodes[1].node_id();
    let until_open =
        |address, is_open| leader.until(address, |_| connect(&sandbox, address).is_some() == is_open);
    let until_status =
        |text, is_shown| leader.until(text, |node| node.rswarm(&["status"]).out.contains(text) == is_shown);
    let occupant = sandbox.netns.run(|| TcpListener::bind(ADDRESS)).unwrap().unwrap();
    leader.rswarm(&["update", "--api-addr", ":2378"]).rejected(1, &["in use"]);
    until_status("cannot listen on api-addr", true);
    drop(occupant);
    until_status("cannot listen on api-addr", false);

    until_open("127.0.0.2:2378", false);
    run(leader, &format!("node promote {id}"));
    until_open("127.0.0.2:2378", true);
    let one_time = run(leader, "user add ann --role viewer -q");
    at_home(other, &format!("auth login 127.0.0.2 --name prod --token {one_time}")).success();
    let old = token(leader, "viewer", "*");
    rswarm_as(other, &old, &["service", "ls"]).success();
    assert!(last_use(leader).is_some());

    run(leader, "ca --rotate");
    until_status("API tokens from before", true);
    other.until("the old root is gone", |node| at_home(node, "--context prod service ls").code != 0);
    assert_eq!(docker_as(leader, &old, "GET", "/services", "").0, 401);
    rswarm_as(other, &token(leader, "viewer", "*"), &["service", "ls"]).success();

    run(leader, &format!("node demote {id}"));
    until_open("127.0.0.2:2378", false);
    run(leader, "update --api-addr none");
    assert!(connect(&sandbox, ADDRESS).is_none());
}

#[test]
fn a_login_uses_another_manager_unless_the_command_means_its_node() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    run(&nodes[0], "update --api-addr :2378");
    let one_time = run(&nodes[0], "user add ann --role admin --namespace * -q");
    at_home(&nodes[0], &format!("auth login 127.0.0.3 --name prod --token {one_time}")).success();
    let config = at_home(&nodes[0], "--context prod kubeconfig").success();
    assert_eq!(config.matches("https://127.0.0.").count(), 3, "{config}");

    nodes[2].stop();
    let node = &nodes[0];
    node.until("another manager answers", |node| at_home(node, "--context prod node ls").code == 0);
    assert!(
        at_home(node, "--context prod service ls").err.contains("127.0.0.3:2378 does not respond; using")
    );
    at_home(node, "--context prod kubeconfig --credential").success();
    for command in ["leave --force", "volume prune -f", "node update --availability drain self"] {
        let output = at_home(node, &format!("--context prod {command}"));
        assert!(
            output.code != 0 && output.err.contains("cannot connect to tcp://127.0.0.3"),
            "{command}: {}",
            output.err
        );
    }
    assert_ne!(at_home(node, "-H tcp://127.0.0.3 service ls").code, 0);
    assert!(!at_home(node, "--context prod kubeconfig").success().contains("127.0.0.3"));
    at_home(node, "--context prod auth logout").success();
}

fn last_use(node: &Node<'_>) -> Option<u64> {
    let listed = node.call(async |mut client| client.accounts.list_tokens(pb::ListTokensRequest {}).await);
    listed.ok()?.into_inner().tokens[0].last_used_at_ms
}

#[test]
fn failures_are_limited_and_audited_while_valid_tokens_keep_working() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut node = sandbox.manager("n1");
    enable_api(&node);
    let valid = token(&node, "admin", "default");
    let parsed: AccessToken = valid.parse().unwrap();
    let wrong = AccessToken::generate(TokenKind::Api, &parsed.ca_hash, &parsed.name).to_string();
    for attempt in 0..12 {
        assert_eq!(docker_as(&node, &wrong, "GET", "/services", "").0, if attempt < 10 { 401 } else { 429 });
    }
    assert_eq!(last_use(&node), None);
    run(&node, "token create hidden --role admin --namespace *");
    run(&node, "role grant viewer --group hidden --namespace *");
    for list in [["token", "ls"], ["role", "grants"]] {
        assert!(!rswarm_as(&node, &valid, &list).success().contains("hidden"));
    }
    node.until("the failures are audited", |node| run(node, "audit").contains("auth.token"));
    node.until("the last use is saved", |node| node.state.join("token-uses.json").exists());

    node.stop();
    std::fs::write(node.config(), "api-addr = '127.0.0.1:2400'").unwrap();
    node.start();
    node.until("the last use is restored", |node| last_use(node).is_some());
    assert!(connect(&sandbox, "127.0.0.1:2400").is_some() && connect(&sandbox, ADDRESS).is_none());
}

#[test]
fn the_server_certificate_verifies_for_the_host_that_a_user_dials() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    run(&node, "update --api-addr :2378 --api-public-ip 192.0.2.1");
    let one_time = Credential::OneTimeToken(run(&node, "user add ann --role viewer -q"));
    assert!(log_in(&node, &pb::LogInRequest::default(), one_time.clone()).is_err());
    let request = pb::LogInRequest { server_host: "192.0.2.2".into(), ..new_request() };
    let issued = log_in(&node, &request, one_time.clone()).unwrap().unwrap();
    assert_eq!(log_in(&node, &new_request(), one_time).unwrap_err().code(), tonic::Code::Unauthenticated);

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(issued.ca_pem.as_bytes()).unwrap()).unwrap();
    let config =
        Arc::new(rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth());
    let verifies = |host: &'static str| {
        let mut tls = rustls::ClientConnection::new(config.clone(), host.try_into().unwrap()).unwrap();
        tls.complete_io(&mut connect(&sandbox, ADDRESS).unwrap()).is_ok()
    };
    assert_eq!(["127.0.0.1", "192.0.2.1", "192.0.2.2", "prod.test"].map(verifies), [true; 4]);
    assert_eq!(["192.0.2.3", "node.c1.rswarm"].map(verifies), [false; 2]);
}
