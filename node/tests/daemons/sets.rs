//! Apply sets on real daemons: atomic applies, dry runs, plans, retries, pruning, rollbacks and removal.

use crate::sandbox::{Node, Sandbox, cluster};
use rswarm_control::admission::{DeclaredService, DeclaredSet, Joined, NetworkSpec};
use rswarm_control::model::{ContainerSpec, Release, ServiceSpec};
use rswarm_proto::headers::REQUEST_ID;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;

fn service(name: &str, image: &str, fields: &[&str]) -> DeclaredService {
    let spec = ServiceSpec::new(name, 1, ContainerSpec::new(image));
    let networks = vec![Joined {
        network: "shop_back".into(),
        aliases: [format!("{name}-alias")].into(),
        address: None,
    }];
    let fields = fields.iter().chain(&["networks"]).map(|field| (*field).to_owned()).collect();
    DeclaredService { spec, fields, networks }
}

fn shop(services: Vec<DeclaredService>) -> pb::DeclaredSet {
    let networks = if services.is_empty() { Vec::new() } else { vec![NetworkSpec::new("shop_back")] };
    let owner = "shop".into();
    let origin = "compose.yaml".into();
    let file_objects = Vec::new();
    (&DeclaredSet { owner, origin, networks, file_objects, services, prune: true, ..Default::default() })
        .into()
}

fn apply(node: &Node<'_>, set: pb::DeclaredSet) -> Result<Vec<String>, String> {
    let response = node.call(async |mut client| client.control.apply_set(set).await);
    let response = response.map_err(|status| status.message().to_owned())?.into_inner();
    let describe = |object: &pb::apply_set_response::Object| {
        format!("{} {} {}", object.kind, object.name, object.done().as_str_name())
    };
    Ok(response.objects.iter().map(describe).collect())
}

fn names(node: &Node<'_>, kind: &str) -> Vec<String> {
    node.rswarm(&[kind, "ls", "--format", "{{.Name}}"]).success().lines().map(str::to_owned).collect()
}

#[test]
fn a_set_is_planned_applied_and_pruned_atomically() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    // The second node forwards the requests to the leader.
    let node = &nodes[1];
    let set = shop(vec![service("shop_db", "rswarm/demo", &[]), service("shop_web", "rswarm/demo", &[])]);

    let planned = pb::PlannedRequest { what: Some(What::ApplySet(set.clone())), preview: false };
    let dry_run = node.call(async |mut client| client.diagnostics.dry_run(planned).await);
    let dry_run = dry_run.expect("the request is accepted").into_inner();
    assert!(dry_run.settled && dry_run.places.len() == 2, "{dry_run:?}");
    assert!(names(node, "service").is_empty(), "a dry run changes nothing");

    let broken = service("shop_web", "rswarm/demo", &["colour"]);
    let output =
        apply(node, shop(vec![service("shop_db", "rswarm/demo", &[]), broken])).expect_err("no such field");
    assert!(output.contains("service shop_web") && output.contains("colour"), "{output}");
    assert!(names(node, "service").is_empty(), "nothing of it is applied");

    let plan = pb::ApplyPlanRequest { plan: dry_run.plan };
    let applied = node.call(async |mut client| client.diagnostics.apply_plan(plan).await);
    let applied = applied.expect("the plan still holds").into_inner();
    assert_eq!((applied.name.as_str(), applied.set.map(|set| set.objects.len())), ("shop", Some(3)));
    assert_eq!(names(node, "service"), ["shop_db", "shop_web"]);
    let output = apply(node, set).expect("the request is accepted");
    assert!(output.iter().all(|line| line.ends_with("DONE_UNCHANGED")), "{output:?}");

    let output = apply(node, shop(vec![])).expect("the request is accepted");
    assert_eq!(output.len(), 3, "{output:?}");
    assert!(names(node, "service").is_empty());
    node.until("the network goes with its last task", |node| {
        !names(node, "network").contains(&"shop_back".into())
    });
}

#[test]
fn a_repeated_request_applies_a_set_once() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let set = shop(vec![service("shop_web", "rswarm/demo", &["replicas"])]);
    let send = |set: pb::DeclaredSet| {
        let mut request = tonic::Request::new(set);
        request.metadata_mut().insert(REQUEST_ID, "0".repeat(32).parse().expect("digits"));
        let response = nodes[0].call(async |mut client| client.control.apply_set(request).await);
        response.expect("the request is accepted").into_inner()
    };
    assert!(!send(set.clone()).repeated);
    nodes[0].rswarm(&["service", "scale", "-d", "shop_web=3"]).success();
    assert!(send(set.clone()).repeated);
    let replicas = |node: &Node<'_>| {
        node.rswarm(&["service", "inspect", "--format", "{{.Spec.Mode.Replicated.Replicas}}", "shop_web"])
            .success()
    };
    assert_eq!(
        replicas(&nodes[0]).trim(),
        "3",
        "the response to the first request is repeated, not its effect"
    );
    apply(&nodes[0], set).expect("the request is accepted");
    assert_eq!(replicas(&nodes[0]).trim(), "1", "the set declares the number");
}

#[test]
fn a_set_rolls_back_to_an_earlier_release_and_is_removed_with_its_history() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 0);
    let node = &nodes[1];
    let web = || service("shop_web", "rswarm/demo", &[]);
    apply(node, shop(vec![web()])).expect("the request is accepted");
    node.until("the release has succeeded", |node| {
        node.rswarm(&["stack", "history", "shop"]).out.contains("succeeded")
    });
    apply(node, shop(vec![web(), service("shop_db", "rswarm/demo", &[])])).expect("the request is accepted");

    let rollback =
        pb::RollbackSetRequest { owner: "shop".into(), to: 0, author: "ann".into(), ..Default::default() };
    let response = node.call(async |mut client| client.control.rollback_set(rollback).await);
    let objects = response.expect("there is an earlier release").into_inner().objects;
    let removed = objects.iter().filter(|object| object.done() == pb::apply_set_response::Done::Removed);
    assert_eq!(removed.map(|object| object.name.as_str()).collect::<Vec<_>>(), ["shop_db"]);
    assert_eq!(names(node, "service"), ["shop_web"]);

    let label = "com.docker.stack.namespace=blog";
    node.rswarm(&["service", "create", "-d", "--name", "blog_web", "--label", label, "rswarm/demo"])
        .success();
    let list = |owners: Vec<String>| {
        let request = pb::ListSetsRequest { owners };
        let response = node.call(async |mut client| client.control.list_sets(request).await);
        response.map(|response| response.into_inner().sets)
    };
    let sets = list(Vec::new()).expect("all of them");
    let output: Vec<_> = sets.iter().map(|set| (set.owner.as_str(), set.services.join(" "))).collect();
    assert_eq!(output, [("blog", "blog_web".into()), ("shop", "shop_web".into())]);
    assert!(sets[0].releases.is_empty(), "the docker command keeps none");
    let releases = sets[1].releases.iter();
    let output: Vec<_> =
        releases.map(|release| (release.number, release.rollback_to, release.images.len())).collect();
    assert_eq!(output, [(1, 0, 1), (2, 0, 2), (3, 1, 1)]);
    assert_eq!(sets[1].releases[2].author, "ann");

    for owner in ["blog", "shop"] {
        let request = pb::RemoveSetRequest { owner: owner.into() };
        let response = node.call(async |mut client| client.control.remove_set(request).await);
        assert!(!response.expect("it exists").into_inner().objects.is_empty());
        let gone = list(vec![owner.into()]).expect_err("it is gone");
        assert_eq!(gone.code(), tonic::Code::NotFound, "{gone}");
    }
    assert!(names(node, "service").is_empty());
}

#[test]
fn a_retried_rollback_succeeds_after_its_release_is_pruned() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    for number in 1..=Release::KEPT_MAX as u32 {
        let spec = ServiceSpec::new("shop_web", number % 2, ContainerSpec::new("rswarm/demo"));
        let web = DeclaredService { spec, ..service("shop_web", "rswarm/demo", &["replicas"]) };
        apply(&nodes[0], shop(vec![web])).expect("the request is accepted");
    }
    let send = || {
        let rollback = pb::RollbackSetRequest {
            owner: "shop".into(),
            to: 1,
            author: String::new(),
            ..Default::default()
        };
        let mut request = tonic::Request::new(rollback);
        request.metadata_mut().insert(REQUEST_ID, "0".repeat(32).parse().expect("digits"));
        let response = nodes[0].call(async |mut client| client.control.rollback_set(request).await);
        response.expect("the rollback succeeds").into_inner().repeated
    };
    assert_eq!([send(), send()], [false, true]);
}
