//! Tests of which nodes trust each other during a rotation of the root certificate.

use super::super::ca::{self, RootCa};
use super::super::tls::{self, Credentials};
use super::super::{Identity, token};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, HandshakeKind, ServerConnection};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const CLUSTER: &str = "c1";

/// A node with a certificate that `signer` has signed.
fn node(name: &str, signer: &RootCa, cross: Option<&str>, ca: &RootCa, also: &[&RootCa]) -> Identity {
    node_at(SystemTime::now(), name, signer, cross, ca, also)
}

/// The same, with a certificate signed at this time.
fn node_at(
    now: SystemTime,
    name: &str,
    signer: &RootCa,
    cross: Option<&str>,
    ca: &RootCa,
    also: &[&RootCa],
) -> Identity {
    let (key_pem, csr) = ca::generate_key_and_csr().unwrap();
    let cert_pem = signer.sign(&csr, name, CLUSTER, now, Duration::from_secs(3600)).unwrap();
    Identity {
        format: Identity::FORMAT,
        node: name.into(),
        cluster: CLUSTER.into(),
        cert_pem,
        key_pem,
        ca_pem: ca.cert_pem.clone(),
        also_trusted: also.iter().map(|root| root.cert_pem.clone()).collect(),
        cross_pem: cross.map(str::to_owned),
        advertise_addr: String::new(),
        advertises_own: false,
        listen_addr: String::new(),
        raft_id: None,
        managers: Vec::new(),
        epoch: 1,
        superseded: None,
        lock: None,
    }
}

fn shake(mut client: ClientConnection, mut server: ServerConnection) -> Result<HandshakeKind, rustls::Error> {
    let mut wire = Vec::new();
    for _ in 0..8 {
        wire.clear();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            server.read_tls(&mut rest).unwrap();
            server.process_new_packets()?;
        }
        wire.clear();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            client.process_new_packets()?;
        }
    }
    Ok(server.handshake_kind().expect("a handshake"))
}

/// Whether `caller` and `called` trust each other.
fn meets(caller: &Identity, called: &Identity) -> bool {
    let called_as = called.node.clone();
    let caller = Credentials::from_identity(caller).unwrap();
    let called = Credentials::from_identity(called).unwrap();
    call(&tls::client(caller, b"t").unwrap(), &tls::mutual_tls_server(called, b"t").unwrap(), &called_as)
        .is_ok()
}

fn call(
    client: &Arc<rustls::ClientConfig>,
    server: &Arc<rustls::ServerConfig>,
    called: &str,
) -> Result<HandshakeKind, rustls::Error> {
    let name = ServerName::try_from(ca::server_name(called, CLUSTER)).unwrap();
    let client = ClientConnection::new(client.clone(), name).unwrap();
    shake(client, ServerConnection::new(server.clone()).unwrap())
}

#[test]
fn all_nodes_trust_each_other_at_every_step_of_a_rotation() {
    let old = RootCa::generate(CLUSTER, SystemTime::now()).unwrap();
    let (new, cross) = old.next(CLUSTER, SystemTime::now()).unwrap();
    let untold = node("untold", &old, None, &old, &[]);
    let output = node("told", &old, None, &old, &[&new]);
    let moved = node("moved", &new, Some(&cross), &old, &[&new]);
    let moved_and_untold = node("early", &new, Some(&cross), &old, &[]);
    let done = node("done", &new, None, &new, &[]);
    let of_old = [&untold, &output, &moved, &moved_and_untold];
    for (one, other) in of_old.iter().flat_map(|one| of_old.iter().map(move |other| (one, other))) {
        assert!(meets(one, other), "{} calls {}", one.node, other.node);
    }
    for other in [&moved, &output] {
        assert_eq!(
            (meets(&done, other), meets(other, &done)),
            (other.node == "moved", other.node == "moved")
        );
    }
    assert!(!meets(&untold, &done) && !meets(&done, &untold), "one that was left behind");
    assert_eq!(output.issuer(), Some(old.cert_pem.as_str()));
    assert_eq!(moved.issuer(), Some(new.cert_pem.as_str()));
}

#[test]
fn a_certificate_of_a_dropped_root_is_rejected_on_the_next_connection() {
    let old = RootCa::generate(CLUSTER, SystemTime::now()).unwrap();
    let (new, cross) = old.next(CLUSTER, SystemTime::now()).unwrap();
    let mut server = node("server", &new, Some(&cross), &old, &[&new]);
    let credentials = Credentials::from_identity(&server).unwrap();
    let listens = tls::mutual_tls_server(credentials.clone(), b"t").unwrap();
    let thief = Credentials::from_identity(&node("thief", &old, None, &old, &[&new])).unwrap();
    let calls = tls::client(thief, b"t").unwrap();
    for _ in 0..2 {
        assert_eq!(call(&calls, &listens, "server"), Ok(HandshakeKind::Full));
    }
    assert!(server.set_trusted_roots(new.cert_pem.clone(), Vec::new()));
    assert_eq!(server.cross_pem, None, "the new root needs nobody to vouch for it");
    credentials.replace(&server).unwrap();
    assert!(call(&calls, &listens, "server").is_err());
}

#[test]
fn join_tokens_work_at_every_step_of_a_rotation() {
    let old = RootCa::generate(CLUSTER, SystemTime::now()).unwrap();
    let (new, cross) = old.next(CLUSTER, SystemTime::now()).unwrap();
    let joins = |root: &RootCa, to: &Identity| {
        let digest = token::digest(&ca::pem_to_der(&root.cert_pem).unwrap());
        let called = Credentials::from_identity(to).unwrap();
        let client = tls::join_client_config(&digest, b"t").unwrap();
        call(&client, &tls::control_server(called, b"t").unwrap(), &to.node)
            .map_err(|error| error.to_string())
    };
    let moved = node("moved", &new, Some(&cross), &old, &[&new]);
    let done = node("done", &new, None, &new, &[]);
    assert_eq!(joins(&old, &moved), Ok(HandshakeKind::Full), "tokens name the old root until the end");
    assert_eq!(joins(&new, &done), Ok(HandshakeKind::Full));
    assert!(joins(&old, &done).expect_err("an old token").contains("rswarm join-token"));
}

#[test]
fn a_certificate_from_the_future_is_trusted_and_an_expired_one_is_not() {
    const DAYS: Duration = Duration::from_secs(95 * 86_400);
    let (now, ahead) = (SystemTime::now(), SystemTime::now() + DAYS);
    let old = RootCa::generate(CLUSTER, now).unwrap();
    let (new, cross) = old.next(CLUSTER, ahead).unwrap();
    let today = node("today", &old, None, &old, &[]);
    let early = node_at(ahead, "early", &old, None, &old, &[]);
    let moved = node_at(ahead, "moved", &new, Some(&cross), &old, &[&new]);
    let ended = node_at(now - DAYS, "ended", &old, None, &old, &[]);
    for early in [&early, &moved] {
        assert!(meets(&today, early) && meets(early, &today), "{}", early.node);
        let digest = token::digest(&ca::pem_to_der(&old.cert_pem).unwrap());
        let called = tls::control_server(Credentials::from_identity(early).unwrap(), b"t").unwrap();
        assert!(
            call(&tls::join_client_config(&digest, b"t").unwrap(), &called, &early.node).is_ok(),
            "{}",
            early.node
        );
    }
    assert!(!meets(&today, &ended) && !meets(&ended, &today));

    // The control port accepts the expired certificate, and managers open Raft connections to each other even with
    // expired certificates.
    let of = |identity: &Identity| Credentials::from_identity(identity).unwrap();
    for (caller, called) in [(&ended, &today), (&today, &ended), (&ended, &ended)] {
        let port = tls::control_server(of(called), b"t").unwrap();
        let for_the_log = tls::manager_client_config(of(caller), b"t").unwrap();
        assert!(call(&for_the_log, &port, &called.node).is_ok(), "{} calls {}", caller.node, called.node);
    }
    let foreign = RootCa::generate(CLUSTER, now - DAYS).unwrap();
    let stranger = node_at(now - DAYS, "stranger", &foreign, None, &foreign, &[&old]);
    let port = tls::control_server(of(&today), b"t").unwrap();
    let calls = tls::manager_client_config(of(&stranger), b"t").unwrap();
    assert!(call(&calls, &port, "today").is_err(), "age is forgiven, another root is not");
}

#[test]
fn a_certificate_is_accepted_only_if_signed_by_a_trusted_root() {
    let now = SystemTime::now();
    let root = RootCa::generate(CLUSTER, now).unwrap();
    let other = RootCa::generate(CLUSTER, now).unwrap();
    let check = |identity: &Identity| Credentials::from_identity(identity).unwrap().check();
    assert!(check(&node("one", &root, None, &root, &[])).is_ok());
    // Both roots have the same name, as a forged one would.
    assert!(check(&node("two", &other, None, &root, &[])).is_err());
}
