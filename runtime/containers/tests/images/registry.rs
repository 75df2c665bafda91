//! Registries: tokens over TLS, resumption, damage, slow and dead registries, mirrors, credentials and their
//! helpers; and the real registry of Debian's package `docker-registry`, if it is installed.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::image_kit::registry::{Auth, Fault, Registry};
use crate::image_kit::{Fixture, Layer, docker_archive, gzip, oci_archive, pull, pull_with, two_layers};
use rswarm_containers::image::{Digest, Error, PushResult, Reference, RegistrySettings};
use rswarm_control::rules::images::FailureKind;
use serde_json::json;

fn small() -> [Vec<u8>; 1] {
    [Layer::new().file("a", "").end()]
}

/// The settings for a registry, with its certificate if it uses TLS.
fn trusting(registry: &Registry, directory: &tempfile::TempDir) -> RegistrySettings {
    let path = directory.path().join("root.pem");
    fs::write(&path, registry.root.as_ref().expect("it speaks TLS")).unwrap();
    RegistrySettings {
        ca_files: [(registry.address.to_string(), path)].into(),
        ..RegistrySettings::default()
    }
}

/// A Docker configuration with the credentials u:p.
fn docker_config(directory: &tempfile::TempDir, registry: &Registry) -> PathBuf {
    let path = directory.path().join("config.json");
    let auths = json!({"auths": {registry.address.to_string(): {"auth": "dTpw"}}});
    fs::write(&path, auths.to_string()).unwrap();
    path
}

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), work).await.expect("it ends") })
}

#[test]
fn a_registry_with_tokens_over_tls_is_understood() {
    let registry = Registry::start_tls();
    let fixture = Fixture::new();
    let directory = tempfile::tempdir().unwrap();
    let (digest, _) = registry.offer("x", "1", &two_layers());
    registry.require_auth(Auth::Bearer("Basic dTpw".into()));
    let reference = registry.reference("x:1");

    // A client that does not trust the registry's CA sends no request.
    let distrusting = RegistrySettings { insecure_hosts: Vec::new(), ..trusting(&registry, &directory) };
    let stranger = Registry::start_tls();
    let other = RegistrySettings {
        ca_files: [(registry.address.to_string(), {
            let path = directory.path().join("other.pem");
            fs::write(&path, stranger.root.as_ref().unwrap()).unwrap();
            path
        })]
        .into(),
        ..distrusting.clone()
    };
    let error = pull_with(&fixture, &reference, &other, |_| {}).unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");

    let error = pull_with(&fixture, &reference, &distrusting, |_| {}).unwrap_err().to_string();
    assert!(error.contains("incorrect username or password") && error.contains("rswarm login"), "{error}");
    fixture.assert_empty("let in by nobody");

    let registries =
        RegistrySettings { docker_config_file: Some(docker_config(&directory, &registry)), ..distrusting };
    let image = pull_with(&fixture, &reference, &registries, |_| {}).unwrap();
    assert_eq!(image.digest, digest);
    let looked_up = block_on(fixture.store.resolve_remote(&reference, &registries)).unwrap();
    assert_eq!(looked_up.digest, digest);
    // Only the token server gets the password.
    let state = registry.state.lock().unwrap();
    for (seen, rendered) in state.requests.iter().zip(&state.auth_headers) {
        let password = rendered.as_ref().is_some_and(|rendered| rendered.starts_with("Basic"));
        assert!(!password || seen.contains("/token"), "{seen}");
    }
}

#[test]
fn a_login_is_checked_before_it_is_kept() {
    let registry = Registry::start();
    let directory = tempfile::tempdir().unwrap();
    registry.offer("x", "1", &small());
    let host = registry.address.to_string();
    for auth in [Auth::Basic("Basic dTpw".into()), Auth::Bearer("Basic dTpw".into())] {
        registry.require_auth(auth);
        let logins = directory.path().join("logins.json");
        let registries = RegistrySettings { login_file: Some(logins.clone()), ..RegistrySettings::default() };
        let error = block_on(registries.login(&host, "u", "wrong")).unwrap_err().to_string();
        assert!(error.contains("cannot log in") && error.contains("registry error: "), "{error}");
        assert!(!logins.exists());
        assert_eq!(block_on(registries.login(&format!("http://{host}/v2/"), "u", "p")).unwrap(), host);
        pull_with(&Fixture::new(), &registry.reference("x:1"), &registries, |_| {}).unwrap();
        assert!(registries.logout(&host).unwrap().1);
        pull_with(&Fixture::new(), &registry.reference("x:1"), &registries, |_| {}).unwrap_err();
        fs::remove_file(logins).unwrap();
    }
    let registries = RegistrySettings::default();
    assert!(block_on(registries.login("not a host", "u", "p")).is_err());
}

#[test]
fn credential_helpers_are_asked() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("x", "1", &small());
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let directory = tempfile::tempdir().unwrap();
    let helper = directory.path().join("docker-credential-vault");
    let host = registry.address.to_string();
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = get ] && [ \"$(cat)\" = {host} ] || exit 1\n\
         printf '{{\"ServerURL\":\"x\",\"Username\":\"u\",\"Secret\":\"p\"}}'\n"
    );
    fs::write(&helper, script).unwrap();
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755)).unwrap();
    let config = directory.path().join("config.json");
    // `PATH` is process-wide, so the credential helper is tested in a separate process.
    let child = std::env::var_os("RSWARM_TEST_HELPER");
    if child.is_none() {
        for (settings, works) in [
            (json!({"credHelpers": {&host: "vault"}}), true),
            (json!({"credsStore": "vault"}), true),
            (json!({"credsStore": "vault", "credHelpers": {&host: "missing"}}), false),
            (json!({"credsStore": "../vault"}), false),
        ] {
            fs::write(&config, settings.to_string()).unwrap();
            let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
            let status = Command::new(std::env::current_exe().unwrap())
                .args(["registry::credential_helpers_are_asked", "--exact", "-q"])
                .env("RSWARM_TEST_HELPER", format!("{host} {}", config.display()))
                .env("PATH", path)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .unwrap();
            assert_eq!(status.success(), works, "{settings}");
        }
        return;
    }
    let output = child.unwrap().into_string().unwrap();
    let (host, config) = output.split_once(' ').unwrap();
    let registries =
        RegistrySettings { docker_config_file: Some(config.into()), ..RegistrySettings::default() };
    pull_with(&fixture, &format!("{host}/x:1").parse().unwrap(), &registries, |_| {}).unwrap();
}

#[test]
fn a_repeatedly_interrupted_blob_is_resumed_until_complete() {
    for no_ranges in [false, true] {
        let registry = Registry::start();
        let fixture = Fixture::new();
        let (_, blobs) = registry.offer("x", "1", &two_layers());
        let path = format!("/v2/x/blobs/{}", blobs[0]);
        registry.state.lock().unwrap().no_ranges = no_ranges;
        let length = registry.state.lock().unwrap().content[&path].1.len();
        // There are more faults than allowed retries, but each attempt makes progress.
        let cuts: Vec<Fault> =
            (1..=6).map(|n| Fault::Cut(if no_ranges { n * 1000 } else { length / 10 })).collect();
        registry.inject_faults(&path, &cuts);
        let pulled = pull(&fixture, &registry.reference("x:1"));
        let requests = registry.requests(&path);
        assert!(pulled.is_ok(), "{pulled:?} {requests:?}");
        assert_eq!(requests.len(), 7, "{requests:?}");
        if !no_ranges {
            assert!(requests[6].ends_with(&format!("bytes={}-", length / 10 * 6)), "{requests:?}");
        }
        fixture.assert_tidy("pulled by parts");
    }
}

#[test]
fn a_stalled_registry_is_retried_a_limited_number_of_times() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let (_, blobs) = registry.offer("x", "1", &two_layers());
    let path = format!("/v2/x/blobs/{}", blobs[0]);
    let registries =
        RegistrySettings { idle_timeout: Duration::from_millis(300), ..RegistrySettings::default() };
    registry.inject_faults(&path, &[Fault::Stall(1000)]);
    pull_with(&fixture, &registry.reference("x:1"), &registries, |_| {}).unwrap();
    assert!(registry.requests(&path)[1].ends_with("bytes=1000-"));

    let fixture = Fixture::new();
    registry.inject_faults(&path, &[Fault::Stall(0); 20]);
    let error = pull_with(&fixture, &registry.reference("x:1"), &registries, |_| {}).unwrap_err().to_string();
    assert!(error.contains("no data received for 0.3 s"), "{error}");
    fixture.assert_empty("given up");
}

#[test]
fn a_registry_that_is_overloaded_is_retried_and_a_refusal_is_final() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("x", "1", &small());
    registry.inject_faults("/v2/x/manifests/1", &[Fault::Status(503), Fault::Status(429), Fault::Cut(10)]);
    pull(&fixture, &registry.reference("x:1")).unwrap();
    assert_eq!(registry.requests("/manifests/1").len(), 4);

    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.offer("x", "1", &small());
    registry.inject_faults("/v2/x/manifests/1", &[Fault::Status(403)]);
    let error = pull(&fixture, &registry.reference("x:1")).unwrap_err().to_string();
    assert!(error.contains("403") && error.contains("credentials"), "{error}");
    assert_eq!(registry.requests("/manifests/1").len(), 1);
}

#[test]
fn a_manifest_is_rejected_for_its_size_before_it_is_read() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    let huge = vec![b' '; 5 << 20];
    let kind = "application/vnd.oci.image.manifest.v1+json".to_owned();
    registry.state.lock().unwrap().content.insert("/v2/x/manifests/1".into(), (kind, huge));
    // The rest is never sent, so a client that waits for it does not notice the size.
    registry.inject_faults("/v2/x/manifests/1", &[Fault::Stall(10)]);
    let registries =
        RegistrySettings { idle_timeout: Duration::from_secs(20), ..RegistrySettings::default() };
    let began = Instant::now();
    let error = pull_with(&fixture, &registry.reference("x:1"), &registries, |_| {}).unwrap_err().to_string();
    assert!(error.contains("larger than") && began.elapsed() < Duration::from_secs(15), "{error}");
    fixture.assert_empty("too large");
}

#[test]
fn blob_redirects_are_followed_without_forwarding_credentials() {
    let registry = Registry::start();
    let elsewhere = Registry::start();
    let fixture = Fixture::new();
    let (_, blobs) = registry.offer("x", "1", &two_layers());
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let path = format!("/v2/x/blobs/{}", blobs[0]);
    let blob = registry.state.lock().unwrap().content[&path].clone();
    elsewhere.state.lock().unwrap().content.insert("/there".into(), blob);
    let to = format!("{}/there", elsewhere.base());
    registry.state.lock().unwrap().redirects.insert(path.clone(), to);
    let directory = tempfile::tempdir().unwrap();
    let registries = RegistrySettings {
        docker_config_file: Some(docker_config(&directory, &registry)),
        ..RegistrySettings::default()
    };
    elsewhere.inject_faults("/there", &[Fault::Cut(5000)]);
    pull_with(&fixture, &registry.reference("x:1"), &registries, |_| {}).unwrap();
    assert_eq!(elsewhere.requests("/there"), ["GET /there", "GET /there bytes=5000-"]);
    assert_eq!(elsewhere.state.lock().unwrap().auth_headers, [None, None]);

    // A path that redirects to itself.
    registry.state.lock().unwrap().redirects.insert(path.clone(), path.clone());
    let error = pull_with(&Fixture::new(), &registry.reference("x:1"), &registries, |_| {}).unwrap_err();
    assert!(error.to_string().contains("refusing to follow a redirect"), "{error}");
}

// ---- Debian's registry ----

/// A `docker-registry` with its own directory.
struct Real {
    child: Child,
    host: String,
    directory: tempfile::TempDir,
}

impl Real {
    /// Starts the registry; `None`, with a message, if it is not installed.
    fn start(test: &str, extra: &str) -> Option<Self> {
        if Command::new("docker-registry").arg("--version").stdout(Stdio::null()).status().is_err() {
            rswarm_testing::skip_missing_program!(
                "{test} needs the program docker-registry (Debian's package of that name)"
            );
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let host = format!("127.0.0.1:{port}");
        let at = directory.path().display();
        let config = directory.path().join("config.yml");
        let text = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {at}/data}}}}\nhttp: {{addr: {host}}}\n{}",
            extra.replace("DIRECTORY", &at.to_string())
        );
        fs::write(&config, text).unwrap();
        // The credentials u:p in the format of htpasswd.
        fs::write(
            directory.path().join("htpasswd"),
            "u:$2b$05$abcdefghijklmnopqrstuuqwWMzKt5N8p.u2GX5MuH1t19BMWuLOW\n",
        )
        .unwrap();
        let child = Command::new("docker-registry")
            .arg("serve")
            .arg(&config)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let real = Self { child, host, directory };
        let deadline = Instant::now() + Duration::from_secs(30);
        while std::net::TcpStream::connect(&real.host).is_err() {
            assert!(Instant::now() < deadline, "it does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        Some(real)
    }

    fn reference(&self, rest: &str) -> Reference {
        format!("{}/{rest}", self.host).parse().unwrap()
    }
}

impl Drop for Real {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn debian_registry_supports_push_pull_and_auth() {
    let auth = "auth: {htpasswd: {realm: vault, path: DIRECTORY/htpasswd}}\n";
    let Some(real) = Real::start("debian_registry_supports_push_pull_and_auth", auth) else { return };
    let fixture = Fixture::new();
    let reference = real.reference("shop/web:1");
    let error = pull(&fixture, &reference).unwrap_err().to_string();
    assert!(error.contains("authentication required") && error.contains("rswarm login"), "{error}");

    let directory = tempfile::tempdir().unwrap();
    let registries = RegistrySettings {
        login_file: Some(directory.path().join("logins.json")),
        ..RegistrySettings::default()
    };
    block_on(registries.login(&real.host, "u", "wrong")).unwrap_err();
    block_on(registries.login(&real.host, "u", "p")).unwrap();
    let error = pull_with(&fixture, &reference, &registries, |_| {}).unwrap_err().to_string();
    assert!(error.contains("manifest unknown"), "{error}");
    for (settings, kind, reason) in [
        (&RegistrySettings::default(), FailureKind::Denied, "authentication required"),
        (&registries, FailureKind::Missing, "manifest unknown"),
    ] {
        let failure = block_on(fixture.store.resolve_remote(&reference, settings)).unwrap_err();
        assert!(failure.kind == kind && failure.message.contains(reason), "{failure:?}");
    }

    let archive = docker_archive(&[&reference.to_string()], &two_layers());
    let sent = fixture.load(archive).unwrap().remove(0).image;
    let pushed = push(&fixture, &reference, &registries).unwrap();
    assert_eq!(pushed.digest, sent.digest);
    let other = Fixture::new();
    let got = pull_with(&other, &reference, &registries, |_| {}).unwrap();
    assert_eq!((got.digest, got.layers), (sent.digest.clone(), sent.layers));
    let found = block_on(fixture.store.resolve_remote(&reference, &registries)).unwrap();
    assert_eq!(found.digest, sent.digest);
    let platforms: Vec<String> = found.platforms.iter().map(ToString::to_string).collect();
    assert!(matches!(platforms.as_slice(), [one] if one.starts_with("linux/")), "{platforms:?}");
}

#[test]
fn a_corrupt_blob_in_the_debian_registry_is_detected() {
    let Some(real) = Real::start("a_corrupt_blob_in_the_debian_registry_is_detected", "") else { return };
    let fixture = Fixture::new();
    let reference = real.reference("web:1");
    fixture.load(docker_archive(&[&reference.to_string()], &two_layers())).unwrap();
    push(&fixture, &reference, &RegistrySettings::default()).unwrap();
    let hex = Digest::compute(&two_layers()[0]).hex().to_owned();
    let data = real.directory.path().join("data/docker/registry/v2/blobs/sha256");
    let path = data.join(&hex[..2]).join(&hex).join("data");
    let mut bytes = fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let other = Fixture::new();
    let error = pull(&other, &reference).unwrap_err().to_string();
    assert!(error.contains("digest mismatch"), "{error}");
    other.assert_empty("damaged");
    bytes[1000] ^= 1;
    fs::write(&path, &bytes[..5000]).unwrap();
    let error = pull(&other, &reference).unwrap_err().to_string();
    assert!(error.contains(&hex[..12]) || error.contains("size mismatch"), "{error}");
    other.assert_empty("cut short");
    fs::write(&path, &bytes).unwrap();
    pull(&other, &reference).unwrap();
}

// ---- pushing, and archives ----

fn push(
    fixture: &Fixture,
    reference: &Reference,
    registries: &RegistrySettings,
) -> Result<PushResult, Error> {
    block_on(fixture.store.push(reference, registries, |_| {}))
}

#[test]
fn blobs_that_the_registry_has_are_not_sent_again() {
    let registry = Registry::start();
    let fixture = Fixture::new();
    registry.require_auth(Auth::Bearer("Basic dTpw".into()));
    let directory = tempfile::tempdir().unwrap();
    let registries = RegistrySettings {
        docker_config_file: Some(docker_config(&directory, &registry)),
        ..RegistrySettings::default()
    };
    let first = registry.reference("x:1");
    let second = registry.reference("x:2");
    let [big, small] = two_layers();
    fixture.load(docker_archive(&[&first.to_string()], std::slice::from_ref(&big))).unwrap();
    fixture.load(docker_archive(&[&second.to_string()], &[big, small])).unwrap();
    registry.inject_faults("/v2/x/blobs/uploads/", &[Fault::Status(500)]);
    push(&fixture, &first, &registries).unwrap();
    let sent = |registry: &Registry| registry.requests("PUT /v2/x/blobs").len();
    assert_eq!(sent(&registry), 2, "a layer and a configuration");
    let pushed = push(&fixture, &second, &registries).unwrap();
    assert_eq!(sent(&registry), 4, "the other layer and the other configuration");
    let other = Fixture::new();
    let image = pull_with(&other, &second, &registries, |_| {}).unwrap();
    assert_eq!(image.digest, pushed.digest);
    let known = fixture.store.resolve(&second.to_string()).unwrap().repo_digests;
    assert_eq!(known, [second.with_digest_only(pushed.digest)], "now it has a digest there");

    assert!(matches!(push(&fixture, &registry.reference("y:1"), &registries), Err(Error::NotFound(_))));
    registry.require_auth(Auth::Basic("another".into()));
    let error = push(&fixture, &first, &registries).unwrap_err().to_string();
    assert!(error.contains("cannot push `") && error.contains("authentication required"), "{error}");
    let error = push(&fixture, &"rswarm/demo".parse().unwrap(), &registries).unwrap_err().to_string();
    assert!(error.contains("on every node"), "{error}");
}

#[test]
fn a_saved_image_is_the_same_when_it_is_loaded() {
    let fixture = Fixture::new();
    let archive = oci_archive("shop/web:1", &two_layers(), gzip);
    let image = fixture.load(archive).unwrap().remove(0).image;
    fixture.store.tag(&image, &"shop/web:2".parse().unwrap()).unwrap();
    fixture.load(docker_archive(&["db:1"], &two_layers()[1..])).unwrap();
    let save = |names: &[&str]| {
        let mut bytes = Vec::new();
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        fixture.store.save(&names, &mut bytes).map(|()| bytes)
    };
    let bytes = save(&["shop/web:1", "shop/web:2", "db:1"]).unwrap();
    assert_eq!(
        bytes,
        save(&["db:1", "shop/web:2", "shop/web:1"]).unwrap(),
        "it depends on what is in it alone"
    );
    let other = Fixture::new();
    let loaded = other.load(bytes).unwrap();
    assert_eq!(loaded.len(), 2);
    let same = other.store.resolve("shop/web:2").unwrap();
    assert_eq!((same.digest, same.id, same.references.len()), (image.digest, image.id.clone(), 2));
    assert!(other.store.resolve("db:1").is_ok());

    let nameless = other.load(save(&[image.id.short_hex()]).unwrap()).unwrap();
    assert!(nameless[0].references.is_empty());
    assert!(matches!(save(&["nosuch"]), Err(Error::NotFound(_))));
    let blob = fixture
        .directory
        .path()
        .join("store/blobs/sha256")
        .join(Digest::compute(&gzip(&two_layers()[0])).hex());
    let mut bytes = fs::read(&blob).unwrap();
    bytes[100] ^= 1;
    fs::write(&blob, bytes).unwrap();
    let error = save(&["shop/web:1"]).unwrap_err().to_string();
    assert!(error.contains("corrupt"), "{error}");
}

#[test]
fn archives_are_exchanged_with_skopeo() {
    let skopeo = |words: &[&str]| Command::new("skopeo").args(words).stdout(Stdio::null()).output();
    if skopeo(&["--version"]).is_err() {
        rswarm_testing::skip_missing_program!("archives_are_exchanged_with_skopeo needs the program skopeo");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let fixture = Fixture::new();
    let image = fixture.load(oci_archive("shop/web:1", &two_layers(), gzip)).unwrap().remove(0).image;
    let mut out = fs::File::create(path("ours.tar")).unwrap();
    fixture.store.save(&["shop/web:1".to_owned()], &mut out).unwrap();
    for (kind, name) in [("docker-archive", "d.tar"), ("oci-archive", "o.tar")] {
        let from = format!("{kind}:{}", path("ours.tar"));
        let to = format!("{kind}:{}:shop/web:7", path(name));
        let copied = skopeo(&["--insecure-policy", "copy", "-q", &from, &to]).unwrap();
        assert!(copied.status.success(), "{kind}: {}", String::from_utf8_lossy(&copied.stderr));
        let other = Fixture::new();
        let loaded = other.load(fs::read(path(name)).unwrap()).unwrap();
        assert_eq!(loaded[0].image.layers, image.layers, "{kind}");
        assert!(other.store.resolve("shop/web:7").is_ok(), "{kind}: {:?}", loaded[0].references);
    }
}

#[test]
fn only_unwanted_images_are_pruned() {
    let fixture = Fixture::new();
    fixture.load(docker_archive(&["a:1"], &two_layers()[..1])).unwrap();
    fixture.load(docker_archive(&["b:1"], &two_layers()[1..])).unwrap();
    let image = fixture.store.resolve("b:1").unwrap();
    let pruned = fixture.store.prune_if(true, |image, config| {
        config.labels.contains_key("l") && image.references[0].familiar_string() == "a:1"
    });
    let pruned = pruned.unwrap();
    assert_eq!(pruned.images.len(), 1);
    assert!(pruned.sweep_result.bytes > 1_600_000, "{pruned:?}");
    assert_eq!(fixture.store.list().unwrap(), [image]);
    let details = fixture.store.image_details("b:1").unwrap();
    assert_eq!(details.layers[0].size, two_layers()[1].len() as u64);
}

#[test]
fn mirrors_are_tried_first_and_an_unresponsive_one_is_skipped() {
    let mirror = Registry::start();
    let registry = Registry::start();
    let (digest, _) = registry.offer("x", "1", &small());
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let reference = registry.reference("x:1");
    let mirrors = vec![mute.local_addr().unwrap().to_string(), mirror.address.to_string()];
    let mirrors = [(registry.address.to_string(), mirrors)].into();
    let registries = RegistrySettings { mirrors, ..RegistrySettings::default() };
    let fixture = Fixture::new();
    let look_up = || block_on(fixture.store.resolve_remote(&reference, &registries));
    assert_eq!(look_up().unwrap().host, registry.address.to_string(), "the mirror does not have it");
    assert_eq!(mirror.requests("/manifests/1").len(), 1);
    let begun = Instant::now();
    assert_eq!(look_up().unwrap().digest, digest);
    assert!(begun.elapsed() < Duration::from_millis(500), "{:?}", begun.elapsed());
    let (newer, _) = mirror.offer("x", "1", &two_layers());
    assert_eq!(look_up().unwrap().digest, newer);

    let error = block_on(fixture.store.resolve_remote(&registry.reference("x:2"), &registries)).unwrap_err();
    assert!(
        error.kind == FailureKind::Missing && error.to_string().contains("the registry has no such image"),
        "{error}"
    );
}

#[test]
fn a_registry_that_requires_tls_is_recognized_by_its_error_page() {
    for words in [
        "Client sent an HTTP request to an HTTPS server.",
        "<center>The plain HTTP request was sent to HTTPS port</center>",
        "Reason: You're speaking plain HTTP to an SSL-enabled server port.",
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let reference = format!("{}/x:1", listener.local_addr().unwrap()).parse().unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                assert_ne!(stream.read(&mut [0; 4096]).unwrap(), 0);
                let head = "HTTP/1.1 400 Bad Request\r\nConnection: close";
                write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{words}", words.len()).unwrap();
            }
        });
        // A registry on loopback is accessed over plain HTTP.
        let error = pull_with(&Fixture::new(), &reference, &RegistrySettings::default(), |_| {}).unwrap_err();
        assert!(error.to_string().contains("requires TLS"), "{error}");
    }
}

#[test]
fn a_registry_without_tls_is_distinguished_from_a_broken_one() {
    // Many plain HTTP servers respond to a TLS handshake like this.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            assert_ne!(stream.read(&mut [0; 4096]).unwrap(), 0);
            stream.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n").unwrap();
        }
    });
    // If a certificate authority is configured for a registry, TLS is required, even on loopback.
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("root.pem");
    fs::write(&root, Registry::start_tls().root.unwrap()).unwrap();
    let registries =
        RegistrySettings { ca_files: [(host.clone(), root)].into(), ..RegistrySettings::default() };
    let reference = format!("{host}/x:1").parse().unwrap();
    let error = pull_with(&Fixture::new(), &reference, &registries, |_| {}).unwrap_err().to_string();
    let remedy = format!("insecure-registries = [\"{host}\"]");
    assert!(error.contains("does not use TLS") && error.contains(&remedy), "{error}");
}
