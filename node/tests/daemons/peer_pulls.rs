//! Pulling images from peers, with real daemons and a registry that counts its requests.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use crate::image_kit::registry::Registry;
use crate::image_kit::{Layer, docker_archive, two_layers};
use crate::sandbox::{Node, Sandbox, cluster};
use rswarm_containers::image::Digest;

fn blob(node: &Node<'_>, digest: &Digest) -> PathBuf {
    node.state.join("images/blobs/sha256").join(digest.hex())
}

fn pull_count(registry: &Registry, digest: &Digest) -> usize {
    registry.requests(&format!("GET /v2/x/blobs/{digest}")).len()
}

#[test]
fn a_rollout_pulls_each_blob_from_the_registry_once() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let (manifest, layers) = registry.offer("x", "1", &two_layers());
    let nodes = cluster(&sandbox, 3, 2);
    let image = format!("{}/x@{manifest}", registry.address);
    std::thread::scope(|scope| {
        let pulls: Vec<_> =
            nodes.iter().map(|node| scope.spawn(|| node.rswarm(&["image", "pull", &image]))).collect();
        for pull in pulls {
            pull.join().expect("the thread does not panic").success();
        }
    });
    let counts: Vec<usize> = layers.iter().map(|digest| pull_count(&registry, digest)).collect();
    assert_eq!(counts, [1, 1], "{:?}", registry.requests(""));
    assert_eq!(registry.requests("/manifests/").len(), 1, "{:?}", registry.requests(""));
    for node in &nodes {
        assert!(layers.iter().all(|digest| blob(node, digest).exists()), "{}", node.name);
    }

    // A node that pulls later, without the registry, gets the image from the other nodes.
    let requests_before = registry.requests("").len();
    nodes[4].rswarm(&["image", "rm", &image]).success();
    nodes[4].rswarm(&["image", "pull", &image]).success();
    assert_eq!(registry.requests("").len(), requests_before);
}

/// `ROLLOUT_MB=100` sets the size of the image, and `ROLLOUT_LINE=40` the MB per second that the registry
/// sends. Both cases are timed: one node alone, and five at the same time.
#[test]
fn a_large_image_rolls_out_to_five_nodes_by_one_pull_from_the_registry() {
    let Some(sandbox) = Sandbox::open() else { return };
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<usize>().expect("a number"));
    let bytes = setting("ROLLOUT_MB").unwrap_or(8) << 20;
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let mut seed = 1_u64;
    // The image cannot be compressed, and has five layers.
    let mut image = |tag: &str| {
        let mut part = |number: usize| {
            let mut noise = Vec::with_capacity(bytes / 5 + 8);
            while noise.len() < bytes / 5 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                noise.extend_from_slice(&(seed ^ seed >> 29).to_le_bytes());
            }
            Layer::new().mode(&format!("part-{number}"), &noise, 0o644).end()
        };
        let layers: Vec<Vec<u8>> = (0..5).map(&mut part).collect();
        registry.offer("x", tag, &layers)
    };
    let trials = if setting("ROLLOUT_MB").is_some() { 3 } else { 1 };
    let images: Vec<_> =
        (0..trials).map(|trial| (image(&format!("a{trial}")), image(&format!("b{trial}")))).collect();
    registry.state.lock().expect("the lock is not poisoned").bandwidth =
        setting("ROLLOUT_LINE").map(|line| (line << 20) as u64);
    let nodes = cluster(&sandbox, 3, 2);
    let pull = |nodes: &[Node<'_>], manifest: &Digest| {
        let image = format!("{}/x@{manifest}", registry.address);
        let started_at = Instant::now();
        std::thread::scope(|scope| {
            let pulls: Vec<_> = nodes
                .iter()
                .map(|node| scope.spawn(|| node.rswarm(&["image", "pull", "-q", &image])))
                .collect();
            pulls
                .into_iter()
                .for_each(|pull| drop(pull.join().expect("the thread does not panic").success()));
        });
        started_at.elapsed().as_secs_f64()
    };
    for ((alone, _), (all, layers)) in &images {
        let one = pull(&nodes[..1], alone);
        let five = pull(&nodes, all);
        println!("    one node {one:.2} s, five nodes {five:.2} s: {:.2} times as long", five / one);
        let counts: Vec<usize> = layers.iter().map(|digest| pull_count(&registry, digest)).collect();
        assert_eq!(counts, [1; 5], "{:?}", registry.requests(""));
    }
}

#[test]
fn an_image_loaded_on_a_manager_is_available_to_all_nodes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 2);
    // No registry listens at this address.
    let name = "127.0.0.1:9/team/x:1";
    let archive = sandbox.path("x.tar");
    fs::write(&archive, docker_archive(&[name], &two_layers())).expect("a file");
    let archive = archive.to_str().expect("a UTF-8 path");
    nodes[1].rswarm(&["image", "load", "--input", archive]).success();
    let id = nodes[1].rswarm(&["image", "ls", "--no-trunc", "-q"]).success();
    let create =
        ["service", "create", "--mode", "global", "--restart-condition", "none", "--name", "s", name];
    let created = nodes[0].rswarm(&create);
    assert!(!created.err.contains("could not be resolved"), "{created}");
    for node in &nodes {
        node.until("the node has the image", |node| node.rswarm(&["image", "inspect", id.trim()]).code == 0);
    }
    // A tag on a worker is not used to resolve the image for other nodes.
    let mine = "127.0.0.1:9/team/y:1";
    let archive = sandbox.path("y.tar");
    fs::write(&archive, docker_archive(&[mine], &[Layer::new().file("y", "").end()])).expect("a file");
    nodes[3].rswarm(&["image", "load", "--input", archive.to_str().expect("a UTF-8 path")]).success();
    let created = nodes[0].rswarm(&["service", "create", "--detach", "--name", "t", mine]);
    assert!(created.err.contains("could not be resolved"), "{created}");
}

#[test]
fn a_peer_that_sends_a_corrupt_blob_is_not_used_again() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let small = |name: &str| [Layer::new().file(name, name).end()];
    let (x, x_layers) = registry.offer("x", "1", &small("x"));
    let (y, y_layers) = registry.offer("x", "2", &small("y"));
    let nodes = cluster(&sandbox, 1, 1);
    let pull = |node: &Node<'_>, manifest: &Digest| {
        node.rswarm(&["image", "pull", &format!("{}/x@{manifest}", registry.address)]).success();
    };
    pull(&nodes[0], &x);
    pull(&nodes[0], &y);
    let damaged = blob(&nodes[0], &x_layers[0]);
    let mut bytes = fs::read(&damaged).expect("a blob");
    bytes[20] ^= 1;
    fs::write(&damaged, &bytes).expect("a blob");

    pull(&nodes[1], &x);
    assert_eq!(pull_count(&registry, &x_layers[0]), 2);
    assert!(nodes[1].log().contains("sent a corrupt blob; no longer fetching from it"), "{}", nodes[1].log());
    assert_ne!(fs::read(blob(&nodes[1], &x_layers[0])).expect("a blob"), bytes);
    pull(&nodes[1], &y);
    assert_eq!(pull_count(&registry, &y_layers[0]), 2, "the corrupt peer was used again");
}
