//! Tag resolution with real daemons and a registry: the result does not depend on the leader, and images outlive the
//! machine on which they were loaded.

use std::fs;

use crate::image_kit::profiles::{Cause, Profile};
use crate::image_kit::registry::{Auth, Registry};
use crate::image_kit::{Layer, docker_archive};
use crate::sandbox::{CommandOutput, Node, Sandbox, cluster};

/// An address at which no registry listens.
const UNREACHABLE_REGISTRY: &str = "127.0.0.1:9";

fn layers(text: &str) -> [Vec<u8>; 1] {
    [Layer::new().file("what", text).end()]
}

/// Loads an image and returns its digest.
fn load(node: &Node<'_>, name: &str, text: &str) -> String {
    let archive = node.sandbox.path(&format!("{text}.tar"));
    fs::write(&archive, docker_archive(&[name], &layers(text))).expect("a file");
    node.rswarm(&["image", "load", "--input", archive.to_str().expect("a UTF-8 path")]).success();
    digest(node, name)
}

fn digest(node: &Node<'_>, name: &str) -> String {
    node.rswarm(&["image", "inspect", "--format", "{{.Digest}}", name]).success().trim().to_owned()
}

/// The digest of the image that a service runs.
fn service_digest(node: &Node<'_>, service: &str) -> String {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let image = node.rswarm(&["service", "inspect", "--format", format, service]).success();
    image.trim().rsplit_once('@').map(|(_, digest)| digest.to_owned()).unwrap_or_default()
}

fn create(node: &Node<'_>, name: &str, image: &str, more: &[&str]) -> CommandOutput {
    let args = ["service", "create", "-d", "--restart-condition", "none", "--name", name];
    node.rswarm(&[&args, more, &[image]].concat())
}

fn has_image(node: &Node<'_>, digest: &str) -> bool {
    node.rswarm(&["image", "inspect", digest]).code == 0
}

#[test]
fn without_a_registry_a_tag_resolves_to_the_image_of_the_contacted_manager() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    let name = format!("{UNREACHABLE_REGISTRY}/shop:latest");
    // The first node is the leader.
    let old = load(&nodes[0], &name, "old");
    let created = create(&nodes[0], "shop", &name, &[]);
    assert!(created.err.contains(&format!("{name} is {}, from node", &old[..19])), "{created}");
    created.success();
    let new = load(&nodes[1], &name, "new");
    let updated = nodes[1].rswarm(&["service", "update", "-d", "--image", &name, "shop"]);
    assert!(updated.err.contains("managers have different images under the name"), "{updated}");
    assert!(updated.err.contains(&old[..19]) && updated.err.contains(&new[..19]), "{updated}");
    updated.success();
    assert_eq!(service_digest(&nodes[0], "shop"), new);
    create(&nodes[1], "another", &name, &[]).success();
    assert_eq!(service_digest(&nodes[0], "another"), new);
}

#[test]
fn the_registry_takes_precedence_over_images_on_managers() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let nodes = cluster(&sandbox, 2, 0);
    let name = format!("{}/app:latest", registry.address);
    let (old, _) = registry.offer("app", "latest", &layers("old"));
    for node in &nodes {
        node.rswarm(&["image", "pull", &name]).success();
    }
    create(&nodes[0], "app", &name, &[]).success();
    assert_eq!(service_digest(&nodes[0], "app"), old.to_string());
    let (new, _) = registry.offer("app", "latest", &layers("new"));
    let updated = nodes[1].rswarm(&["service", "update", "-d", "--image", &name, "app"]);
    assert!(
        updated.err.contains(&format!("is {}, from {}", &new.as_str()[..19], registry.address)),
        "{updated}"
    );
    assert!(!updated.err.contains("Warning"), "{updated}");
    assert_eq!(service_digest(&nodes[0], "app"), new.to_string());

    // A wrong tag in an update does not stop any task.
    let wrong = format!("{}/app:9.9", registry.address);
    let expected =
        ["the registry has no such image: manifest unknown", "and no manager has it", "image load"];
    nodes[1].rswarm(&["service", "update", "-d", "--image", &wrong, "app"]).rejected(1, &expected);
    create(&nodes[0], "wrong", &wrong, &[]).rejected(1, &expected);
    assert_eq!(service_digest(&nodes[0], "app"), new.to_string());
    // An image that the registry does not have may be on a manager.
    let by_hand = load(&nodes[0], &wrong, "by-hand");
    create(&nodes[1], "right", &wrong, &[]).success();
    assert_eq!(service_digest(&nodes[0], "right"), by_hand);
}

#[test]
fn a_login_on_the_contacted_manager_is_enough_for_all_nodes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let (image, _) = registry.offer("x", "1", &layers("vault"));
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let nodes = cluster(&sandbox, 2, 1);
    let address = registry.address.to_string();
    nodes[1].rswarm(&["login", "-u", "u", "-p", "p", &address]).success();
    let created = create(&nodes[1], "x", &format!("{address}/x:1"), &["--mode", "global"]);
    assert!(!created.err.contains("Warning"), "{created}");
    created.success();
    assert_eq!(service_digest(&nodes[0], "x"), image.to_string());
    for node in &nodes {
        node.until("the node has the image", |node| has_image(node, image.as_str()));
    }
    let tasks = nodes[0].rswarm(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "x"]).success();
    assert!(!tasks.contains("credentials"), "no task has failed for it: {tasks}");
}

#[test]
fn managers_keep_the_images_of_current_and_previous_specs() {
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 3, 0);
    let name = format!("{UNREACHABLE_REGISTRY}/db:15");
    let first = load(&nodes[0], &name, "first");
    create(&nodes[0], "db", &name, &["--replicas", "0"]).success();
    for node in &nodes[1..] {
        node.until("the node has copied the image", |node| has_image(node, &first));
        assert_eq!(digest(node, &name), first, "it is known by its name there, too");
    }
    // A manager that was down copies the new image and the previous one.
    nodes[2].stop();
    let second = load(&nodes[0], &name, "second");
    nodes[0].rswarm(&["service", "update", "-d", "--image", &name, "db"]).success();
    nodes[1].until("the node has copied the image", |node| has_image(node, &second));
    // The copy is made before the update, which moves the name.
    nodes[1].until("the name follows the service", |node| digest(node, &name) == second);
    let pruned = nodes[0].rswarm(&["image", "prune", "-a", "-f"]);
    assert!(pruned.err.contains("service db names it"), "{pruned}");
    pruned.success();
    assert!(has_image(&nodes[0], &first) && has_image(&nodes[0], &second));
    nodes[0].rswarm(&["image", "rm", &name]).rejected(1, &["service db", "force"]);
    nodes[2].start();
    nodes[2].until("the node has copied the image", |node| has_image(node, &second));

    // Images that were only loaded are pruned, and those of a service after its removal.
    let unused = load(&nodes[0], "loose:1", "loose");
    nodes[0].rswarm(&["service", "rm", "db"]).success();
    nodes[0].until("all of it is pruned", |node| {
        node.rswarm(&["image", "prune", "-a", "-f"]).success();
        [&first, &second, &unused].iter().all(|digest| !has_image(node, digest))
    });
}

#[test]
fn an_unresponsive_registry_delays_a_service_only_once() {
    let Some(sandbox) = Sandbox::open() else { return };
    let listener = sandbox.netns.run(|| std::net::TcpListener::bind("127.0.0.1:0")).expect("the namespace");
    let listener = listener.expect("a port");
    let address = listener.local_addr().expect("an address");
    let nodes = cluster(&sandbox, 2, 0);
    let name = format!("{address}/mute:1");
    let loaded = load(&nodes[1], &name, "mute");
    create(&nodes[1], "one", &name, &["--replicas", "0"]).success();
    listener.set_nonblocking(true).expect("a socket option");
    let attempts: Vec<_> = listener.incoming().map_while(Result::ok).collect();
    assert!(!attempts.is_empty(), "the first service queries the registry");
    create(&nodes[1], "two", &name, &["--replicas", "0"]).success();
    assert!(listener.accept().is_err(), "the second service queries the registry again");
    assert_eq!(service_digest(&nodes[0], "two"), loaded);
}

#[test]
fn an_expired_login_does_not_hide_the_clusters_credentials() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let (digest, _) = registry.offer("app", "1", &layers("1"));
    let nodes = cluster(&sandbox, 2, 0);
    let address = registry.address.to_string();
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    nodes[0].rswarm(&["login", "--cluster", "-u", "u", "-p", "p", &address]).success();
    registry.require_auth(Auth::Basic("Basic dTpx".into()));
    nodes[1].rswarm(&["login", "--cluster", "-u", "u", "-p", "q", &address]).success();
    nodes[1].rswarm(&["logout", &address]).success();
    let here = format!("node.id=={}", nodes[0].node_id());
    let created =
        nodes[0].rswarm(&["service", "create", "-d", "--constraint", &here, &format!("{address}/app:1")]);
    assert!(created.code == 0 && !created.err.contains("Warning"), "{created}");
    nodes[0].until("the node has pulled the image", |node| has_image(node, digest.as_str()));
}

#[test]
fn a_deployment_says_why_it_could_not_check_its_tag_and_a_misspelled_name_is_rejected() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 1);
    let node = &nodes[0];
    let file = sandbox.path("compose.yaml").display().to_string();
    for profile in Profile::ALL {
        let registry = sandbox.netns.run(|| Registry::imitate(profile)).expect("the namespace exists");
        let name = format!("{}/app:latest", registry.address);
        let (old, _) = registry.offer("app", "latest", &layers("old"));
        node.rswarm(&["login", "-u", "u", "-p", "p", &registry.address.to_string()]).success();
        node.rswarm(&["image", "pull", &name]).success();
        let compose = format!("services:\n  app:\n    image: {name}\n    deploy: {{replicas: 0}}\n");
        fs::write(&file, compose).expect("a file");
        let deploy = || node.rswarm(&["stack", "deploy", "-c", &file, "shop"]);
        let pulls = registry.pulls();
        let deployed = deploy();
        assert!(deployed.code == 0 && !deployed.err.contains("Warning"), "{deployed}");
        assert_eq!(registry.pulls(), pulls, "{profile:?}");

        let reason = profile.refusal(Cause::MissingRepository).message;
        create(node, "typo", &name.replace("app", "pap"), &[]).rejected(1, &[reason, "typos"]);

        registry.offer("app", "latest", &layers("new"));
        for cause in [Cause::ExpiredLogin, Cause::RateLimit] {
            registry.state.lock().unwrap().outage = Some(cause);
            let deployed = deploy();
            let is_explained = ["Warning", "may be outdated", profile.refusal(cause).message]
                .map(|text| deployed.err.contains(text));
            assert_eq!(is_explained, [true; 3], "{profile:?} {cause:?}: {deployed}");
            assert_eq!(service_digest(node, "shop_app"), old.to_string());
        }
    }
}

#[test]
fn a_deployment_during_a_registrys_outage_does_not_return_to_a_pulled_copy() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(|| Registry::imitate(Profile::Ghcr)).expect("the namespace exists");
    let name = format!("{}/app:latest", registry.address);
    registry.offer("app", "latest", &layers("old"));
    node.rswarm(&["login", "-u", "u", "-p", "p", &registry.address.to_string()]).success();
    node.rswarm(&["image", "pull", &name]).success();
    let (new, _) = registry.offer("app", "latest", &layers("new"));
    let file = sandbox.path("compose.yaml").display().to_string();
    fs::write(&file, format!("services:\n  app:\n    image: {name}\n    deploy: {{replicas: 0}}\n"))
        .expect("a file");
    let deploy = || node.rswarm(&["stack", "deploy", "-c", &file, "shop"]);
    deploy().success();

    registry.state.lock().unwrap().outage = Some(Cause::RateLimit);
    let repeated = deploy();
    assert!(repeated.code == 0 && repeated.err.contains("keeps its image"), "{repeated}");
    assert_eq!(service_digest(&node, "shop_app"), new.to_string());
}

#[test]
fn a_denied_image_is_accepted_if_a_worker_has_a_login_or_the_image() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(|| Registry::imitate(Profile::Ghcr)).expect("the namespace exists");
    registry.offer("app", "1", &layers("1"));
    let nodes = cluster(&sandbox, 1, 1);
    let address = registry.address.to_string();
    let private = format!("{address}/app:1");
    let loaded = format!("{address}/loaded:1");
    create(&nodes[0], "early", &private, &[]).rejected(1, &["rswarm login"]);

    nodes[1].rswarm(&["login", "-u", "u", "-p", "p", &address]).success();
    load(&nodes[1], &loaded, "loaded");
    for (service, image) in [("private", &private), ("loaded", &loaded)] {
        let created = create(&nodes[0], service, image, &["--replicas", "0"]);
        assert!(created.code == 0 && created.err.contains("each node will resolve it"), "{created}");
    }
}

#[test]
fn no_resolve_image_accepts_an_image_that_the_registry_refuses() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(|| Registry::imitate(Profile::Ghcr)).expect("the namespace exists");
    let nodes = cluster(&sandbox, 1, 0);
    let image = |tag: &str| format!("{}/app:{tag}", registry.address);

    let created = create(&nodes[0], "app", &image("1"), &["--replicas", "0", "--no-resolve-image"]);
    assert!(created.code == 0 && created.err.contains("each node will resolve it"), "{created}");

    nodes[0].rswarm(&["service", "update", "--image", &image("2"), "app"]).rejected(1, &["rswarm login"]);
    let updated =
        nodes[0].rswarm(&["service", "update", "--no-resolve-image", "--image", &image("2"), "app"]);
    assert!(updated.code == 0 && updated.err.contains("each node will resolve it"), "{updated}");
}

#[test]
fn the_denial_of_a_slow_registry_reaches_the_user() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(|| Registry::imitate(Profile::Ecr)).expect("the namespace exists");
    let nodes = cluster(&sandbox, 2, 0);
    let path = "/v2/app/manifests/1";
    registry.state.lock().unwrap().paused_path = Some(path.into());
    std::thread::scope(|scope| {
        let created = scope.spawn(|| create(&nodes[0], "app", &format!("{}/app:1", registry.address), &[]));
        nodes[0].until("the other manager asks too", |_| registry.requests(path).len() > 1);
        registry.state.lock().unwrap().paused_path = None;
        created.join().expect("it ends").rejected(1, &["authentication required", "rswarm login"]);
    });
}
