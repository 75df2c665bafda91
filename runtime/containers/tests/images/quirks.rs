//! Registries with quirks, including slight protocol violations.

use std::fs;
use std::process::Command;

use crate::image_kit::quirks::Quirks;
use crate::image_kit::registry::{Auth, Fault, Registry};
use crate::image_kit::{Fixture, Layer, docker_archive, pull, pull_with};
use rswarm_containers::image::{Error, RegistrySettings};
use serde_json::json;

pub fn small() -> [Vec<u8>; 1] {
    [Layer::new().file("a", "").end()]
}

/// Settings with the registry's certificate, if it uses TLS, and the credentials u:p.
pub fn settings(registry: &Registry, directory: &tempfile::TempDir) -> RegistrySettings {
    let host = registry.address.to_string();
    let credentials = directory.path().join("config.json");
    fs::write(&credentials, json!({"auths": {&host: {"auth": "dTpw"}}}).to_string()).unwrap();
    let root = directory.path().join("root.pem");
    let roots = registry.root.as_ref().map(|pem| {
        fs::write(&root, pem).unwrap();
        (host, root)
    });
    RegistrySettings {
        ca_files: roots.into_iter().collect(),
        docker_config_file: Some(credentials),
        ..RegistrySettings::default()
    }
}

/// Pushes an image to a registry that requires a token, and pulls it again.
fn round_trip(registry: &Registry, quirks: Quirks) -> Result<(), Error> {
    registry.require_auth(Auth::Bearer("Basic dTpw".into()));
    registry.state.lock().unwrap().quirks = quirks;
    let directory = tempfile::tempdir().unwrap();
    let fixture = Fixture::new();
    let reference = registry.reference("x:1");
    let registries = settings(registry, &directory);
    fixture.load(docker_archive(&[&reference.to_string()], &small())).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let pushed = runtime.block_on(fixture.store.push(&reference, &registries, |_| {}))?;
    let found = runtime.block_on(fixture.store.resolve_remote(&reference, &registries)).unwrap();
    assert_eq!(found.digest, pushed.digest);
    let pulled = pull_with(&Fixture::new(), &reference, &registries, |_| {})?;
    assert_eq!(pulled.digest, pushed.digest);
    Ok(())
}

#[test]
fn an_upload_states_its_length_from_the_beginning() {
    round_trip(&Registry::start(), Quirks { wants_length: true, ..Quirks::default() }).unwrap();
}

#[test]
fn a_placeholder_in_a_challenge_does_not_set_the_token_scope() {
    let registry = Registry::start();
    let push = Quirks { scope: Some("repository%3Ax%3Apull%2Cpush"), ..Quirks::default() };
    registry.require_auth(Auth::Bearer("Basic dTpw".into()));
    registry.state.lock().unwrap().quirks = push;
    let directory = tempfile::tempdir().unwrap();
    let fixture = Fixture::new();
    let reference = registry.reference("x:1");
    let registries = settings(&registry, &directory);
    fixture.load(docker_archive(&[&reference.to_string()], &small())).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(fixture.store.push(&reference, &registries, |_| {})).unwrap();
    registry.state.lock().unwrap().quirks.scope = Some("repository%3Ax%3Apull");
    pull_with(&Fixture::new(), &reference, &registries, |_| {}).unwrap();
}

#[test]
fn a_registry_without_head_support_works() {
    round_trip(&Registry::start(), Quirks { no_head: true, ..Quirks::default() }).unwrap();
}

#[test]
fn http_urls_from_a_proxied_registry_are_upgraded_to_tls() {
    // The registry only accepts TLS, so a plaintext request would fail.
    round_trip(&Registry::start_tls(), Quirks { forgets_tls: true, ..Quirks::default() }).unwrap();
}

#[test]
fn a_token_server_may_redirect() {
    round_trip(&Registry::start(), Quirks { token_moved: true, ..Quirks::default() }).unwrap();
}

#[test]
fn a_missing_repository_is_not_reported_only_as_an_auth_error() {
    let registry = Registry::start();
    registry.require_auth(Auth::Bearer("Basic dTpw".into()));
    registry.state.lock().unwrap().quirks.hides_names = true;
    let reference = registry.reference("ngnix:1");
    let error = pull(&Fixture::new(), &reference).unwrap_err().to_string();
    assert!(error.contains("the repository does not exist, or credentials are required: "), "{error}");
    assert!(error.contains("rswarm login"), "{error}");
    let directory = tempfile::tempdir().unwrap();
    let error = pull_with(&Fixture::new(), &reference, &settings(&registry, &directory), |_| {}).unwrap_err();
    assert!(error.to_string().contains("does not exist, or different credentials are required: "), "{error}");
}

#[test]
fn a_self_signed_certificate_is_its_own_ca_but_not_for_other_names_or_dates() {
    for (name, year, why) in [
        ("127.0.0.1", 4000, None),
        ("registry.lan", 4000, Some("not valid for name")),
        ("127.0.0.1", 2020, Some("expired")),
    ] {
        let registry = Registry::start_self_signed(name, year);
        registry.offer("x", "1", &small());
        let directory = tempfile::tempdir().unwrap();
        let registries = settings(&registry, &directory);
        let pulled = pull_with(&Fixture::new(), &registry.reference("x:1"), &registries, |_| {});
        match why {
            None => drop(pulled.unwrap()),
            Some(why) => {
                let error = pulled.unwrap_err().to_string();
                assert!(error.contains(why), "{error}");
            }
        }
    }
    // Trusting another registry's certificate does not validate this one.
    let registry = Registry::start_self_signed("127.0.0.1", 4000);
    let other = Registry::start_self_signed("127.0.0.1", 4000);
    let directory = tempfile::tempdir().unwrap();
    let mut registries = settings(&other, &directory);
    let path = registries.ca_files.pop_first().unwrap().1;
    registries.ca_files.insert(registry.address.to_string(), path);
    let error =
        pull_with(&Fixture::new(), &registry.reference("x:1"), &registries, |_| {}).unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
}

#[test]
fn a_self_signed_certificate_may_be_among_those_of_the_machine() {
    const HOST: &str = "RSWARM_TEST_TRUSTED";
    // A process reads the system trust store only once, so the client runs in a separate process.
    if let Ok(host) = std::env::var(HOST) {
        let registries =
            RegistrySettings { tls_only_hosts: [host.clone()].into(), ..RegistrySettings::default() };
        pull_with(&Fixture::new(), &format!("{host}/x:1").parse().unwrap(), &registries, |_| {}).unwrap();
        return;
    }
    let registry = Registry::start_self_signed("127.0.0.1", 4000);
    registry.offer("x", "1", &small());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca-certificates.crt");
    for (pem, is_trusted) in
        [(registry.root.clone(), true), (Registry::start_self_signed("127.0.0.1", 4000).root, false)]
    {
        fs::write(&path, pem.unwrap()).unwrap();
        let client = Command::new(std::env::current_exe().unwrap())
            .args(["quirks::a_self_signed_certificate_may_be_among_those_of_the_machine", "--exact", "-q"])
            .env(HOST, registry.address.to_string())
            .env("SSL_CERT_FILE", &path)
            .env_remove("SSL_CERT_DIR")
            .output()
            .unwrap();
        assert_eq!(client.status.success(), is_trusted, "{}", String::from_utf8_lossy(&client.stdout));
    }
}

#[test]
fn a_registry_is_not_contacted_during_a_long_retry_after() {
    let registry = Registry::start();
    registry.offer("x", "1", &small());
    registry.state.lock().unwrap().quirks.retry_after = Some(3600);
    registry.inject_faults("/v2/x/manifests/1", &[Fault::Status(429)]);
    let error = pull(&Fixture::new(), &registry.reference("x:1")).unwrap_err().to_string();
    assert!(error.contains("429") && error.contains("after 3600 s"), "{error}");
    assert_eq!(registry.requests("/manifests/1").len(), 1);
}
