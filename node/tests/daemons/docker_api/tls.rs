//! The port for Docker's clients on other machines.

use crate::sandbox::{Node, Sandbox, TIMEOUT};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

type Identity = (String, String);

/// Creates a CA, and returns its certificate and a function that issues certificates.
fn new_ca() -> (String, impl Fn(&str) -> Identity) {
    let mut params = rcgen::CertificateParams::new(Vec::<String>::new()).expect("no names");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().expect("a key");
    let root = params.self_signed(&key).expect("a certificate").pem();
    let issuer = rcgen::Issuer::new(params, key);
    let issue = move |name: &str| {
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).expect("a name");
        (params.signed_by(&key, &issuer).expect("a certificate").pem(), key.serialize_pem())
    };
    (root, issue)
}

fn certificate(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")
}

/// The response to a client that trusts `root`; `None` if it gets none.
fn get_version(node: &Node<'_>, root: &str, client: Option<&Identity>) -> Option<String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate(root)).expect("a CA certificate");
    let config =
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider knows them")
            .with_root_certificates(roots);
    let config = match client {
        Some((pem, key)) => {
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("a key");
            config.with_client_auth_cert(vec![certificate(pem)], key).expect("they belong together")
        }
        None => config.with_no_client_auth(),
    };
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let client = rustls::ClientConnection::new(Arc::new(config), name).expect("a client");
    let stream =
        node.sandbox.netns.run(|| TcpStream::connect("127.0.0.1:2376")).expect("the namespace").ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).expect("a nonzero timeout");
    let mut stream = rustls::StreamOwned::new(client, stream);
    stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").ok()?;
    let mut response = Vec::new();
    // If the server rejects the certificate, the read fails with a TLS alert.
    let _ = stream.read_to_end(&mut response);
    (!response.is_empty()).then(|| String::from_utf8_lossy(&response).into_owned())
}

#[test]
fn clients_on_other_machines_need_a_certificate() {
    let Some(sandbox) = Sandbox::open() else { return };
    let (root, issue) = new_ca();
    let (other_root, issue_other) = new_ca();
    let (own, key) = issue("127.0.0.1");
    let mut node = sandbox.machine("n1");
    let mut settings = "docker-addr = \"127.0.0.1:2376\"\n".to_owned();
    for (name, text) in [("ca", &root), ("cert", &own), ("key", &key)] {
        let path = sandbox.path(name);
        fs::write(&path, text).expect("a file");
        settings += &format!("docker-tls-{name} = {path:?}\n");
    }
    fs::write(node.config(), settings).expect("a file");
    node.start();

    let ann = issue("ann");
    let stranger = issue_other("ann");
    let is_served = |node: &Node<'_>, client: &Identity| {
        get_version(node, &root, Some(client)).is_some_and(|response| response.contains("\"ApiVersion\""))
    };
    node.until("the port is open", |node| is_served(node, &ann));
    assert_eq!(get_version(&node, &root, None), None, "a client without a certificate");
    assert!(!is_served(&node, &stranger), "another CA has signed this one");

    fs::write(sandbox.path("ca"), "damaged").expect("a file");
    assert!(is_served(&node, &ann), "the former CA stays");
    fs::write(sandbox.path("ca"), &other_root).expect("a file");
    node.until("the new CA is trusted", |node| is_served(node, &stranger));
    assert!(!is_served(&node, &ann));
}
