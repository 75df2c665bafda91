//! Lookups and pulls under the profile of each public registry: every refusal keeps its kind and its reason.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::image_kit::profiles::{Cause, Profile};
use crate::image_kit::registry::{Auth, Fault, Registry};
use crate::image_kit::{Fixture, pull_with, two_layers};
use crate::quirks::{settings, small};
use crate::registry::block_on;
use rswarm_containers::image::{Digest, RegistrySettings};
use rswarm_control::rules::images::{FailureKind, LookupFailure};

/// A registry with the image `shop/web:1`, and a node that has logged in to it.
struct Setup {
    registry: Registry,
    node: Fixture,
    settings: RegistrySettings,
    digest: Digest,
    _logins: tempfile::TempDir,
}

impl Setup {
    fn new(profile: Profile) -> Self {
        let registry = Registry::imitate(profile);
        let (digest, _) = registry.offer("shop/web", "1", &small());
        let logins = tempfile::tempdir().unwrap();
        Self {
            settings: settings(&registry, &logins),
            registry,
            node: Fixture::new(),
            digest,
            _logins: logins,
        }
    }

    fn look_up(&self, name: &str) -> Result<Digest, LookupFailure> {
        let reference = self.registry.reference(name);
        block_on(self.node.store.resolve_remote(&reference, &self.settings)).map(|found| found.digest)
    }

    fn pull(&self, name: &str) -> Result<Digest, String> {
        let pulled = pull_with(&self.node, &self.registry.reference(name), &self.settings, |_| {});
        pulled.map(|image| image.digest).map_err(|error| error.to_string())
    }
}

#[test]
fn each_refusal_has_its_own_outcome_and_the_registrys_reason() {
    std::thread::scope(|scope| {
        for profile in Profile::ALL {
            scope.spawn(move || check_refusals(profile));
        }
    });
}

fn check_refusals(profile: Profile) {
    let setup = Setup::new(profile);
    setup.pull("shop/web:1").unwrap();
    let hidden = if profile == Profile::Ecr { FailureKind::Missing } else { FailureKind::Denied };
    for (cause, name, kind) in [
        (Cause::MissingRepository, "shop/wbe:1", hidden),
        (Cause::MissingTag, "shop/web:2", FailureKind::Missing),
        (Cause::ExpiredLogin, "shop/web:1", FailureKind::Denied),
        (Cause::RateLimit, "shop/web:1", FailureKind::RateLimited),
    ] {
        setup.registry.state.lock().unwrap().outage = Some(cause).filter(|_| name == "shop/web:1");
        let reason = profile.refusal(cause).message;
        let failure = setup.look_up(name).unwrap_err();
        assert!(
            failure.kind == kind && failure.message.contains(reason),
            "{profile:?} {cause:?}: {failure:?}"
        );
        let error = setup.pull(name).unwrap_err();
        assert!(error.contains(reason), "{profile:?} {cause:?}: {error}");
    }
}

#[test]
fn an_unchanged_image_costs_no_pull_and_a_moved_tag_is_noticed() {
    for profile in Profile::ALL {
        let setup = Setup::new(profile);
        setup.pull("shop/web:1").unwrap();
        let pulls = setup.registry.pulls();
        assert_eq!(setup.look_up("shop/web:1").as_ref(), Ok(&setup.digest));
        assert_eq!(setup.pull("shop/web:1").as_ref(), Ok(&setup.digest));
        assert_eq!(setup.registry.pulls(), pulls, "{profile:?}");

        let (moved, _) = setup.registry.offer("shop/web", "1", &two_layers());
        assert_eq!(setup.look_up("shop/web:1").as_ref(), Ok(&moved));
        assert_eq!(setup.pull("shop/web:1"), Ok(moved));
    }
}

#[test]
fn a_lookup_waits_out_a_short_rate_limit() {
    let setup = Setup::new(Profile::Ecr);
    setup.registry.state.lock().unwrap().quirks.retry_after = Some(1);
    setup.registry.inject_faults("/v2/shop/web/manifests/1", &[Fault::Status(429)]);
    let started = Instant::now();
    assert_eq!(setup.look_up("shop/web:1").as_ref(), Ok(&setup.digest));
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[test]
fn the_remembered_failure_of_a_registry_names_the_image_that_was_asked_for() {
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = Fixture::new();
    let settings = RegistrySettings::default();
    let look_up = |name: &str| {
        let reference = format!("{}/{name}", mute.local_addr().unwrap()).parse().unwrap();
        block_on(node.store.resolve_remote(&reference, &settings)).unwrap_err()
    };
    look_up("mysql:5.7");
    let LookupFailure { kind, message } = look_up("postgres:14");
    assert_eq!(kind, FailureKind::Unreachable);
    assert!(
        message.contains("postgres:14") && message.contains("last attempt") && !message.contains("mysql"),
        "{message}"
    );
}

/// As with vanity domains for other registries (google/go-containerregistry#2359).
#[test]
fn the_challenge_of_a_redirects_target_is_answered_without_the_credentials() {
    let setup = Setup::new(Profile::Ecr);
    let target = Registry::start();
    let (digest, _) = target.offer("x", "1", &two_layers());
    target.require_auth(Auth::Bearer("Basic another".into()));
    target.state.lock().unwrap().quirks.hides_names = true;
    let paths: Vec<String> = target.state.lock().unwrap().content.keys().cloned().collect();
    {
        let mut state = setup.registry.state.lock().unwrap();
        state.profile = None;
        state.redirects.extend(paths.into_iter().map(|path| (path.clone(), target.base() + &path)));
    }

    assert_eq!(setup.pull("x:1"), Ok(digest));
    let headers = target.state.lock().unwrap().auth_headers.clone();
    assert!(headers.iter().flatten().all(|header| header.starts_with("Bearer ")), "{headers:?}");
}
