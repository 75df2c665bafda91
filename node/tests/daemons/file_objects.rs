//! Secrets and configs on real daemons: they reach their containers and leak nowhere else.

mod capture;

use crate::image_kit::Layer;
use crate::image_kit::registry::{Auth, Registry};
use crate::sandbox::{Node, Sandbox, cluster};
use capture::Capture;
use rswarm_control::model::{ContainerSpec, FileReference, OnChange, ServiceSpec};
use rswarm_proto::headers::REQUEST_ID;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::planned_request::What;
use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn payload(node: &Node<'_>, text: &str) -> String {
    let request = pb::AddPayloadRequest { bytes: text.to_owned().into() };
    let added = node.call(async |mut client| client.control.add_payload(request).await);
    added.expect("the request is accepted").into_inner().payload
}

fn create(node: &Node<'_>, kind: pb::FileObjectKind, name: &str, text: &str) {
    let payload = payload(node, text);
    let template = text.contains("{{");
    let request = pb::CreateFileObjectRequest {
        kind: kind.into(),
        name: name.into(),
        payload,
        template,
        ..Default::default()
    };
    node.call(async |mut client| client.control.create_file_object(request).await)
        .expect("the request is accepted");
}

fn update(node: &Node<'_>, kind: pb::FileObjectKind, name: &str, text: &str) {
    let payload = payload(node, text);
    let request = pb::UpdateFileObjectRequest {
        kind: kind.into(),
        file_object: name.into(),
        payload,
        ..Default::default()
    };
    let updated = node.call(async |mut client| client.control.update_file_object(request).await);
    assert_eq!(updated.expect("the request is accepted").into_inner().services, ["web"]);
}

/// Runs a service of one task on a node.
fn serve(manager: &Node<'_>, on: &Node<'_>, secrets: Vec<FileReference>, configs: Vec<FileReference>) {
    let mut container = ContainerSpec::new("rswarm/demo");
    container.options.secrets = secrets;
    container.options.configs = configs;
    let mut spec = ServiceSpec::new("web", 1, container);
    let constraint = format!("node.id=={}", on.node_id()).parse().expect("a constraint");
    Arc::make_mut(&mut spec.task).placement.constraints.push(constraint);
    let request = pb::CreateServiceRequest { spec: Some((&spec).into()), ..Default::default() };
    manager
        .call(async |mut client| client.control.create_service(request).await)
        .expect("the request is accepted");
}

fn file(name: &str) -> FileReference {
    FileReference { name: name.into(), mode: FileReference::DEFAULT_MODE, ..FileReference::default() }
}

/// The root of the only container that runs on a node, as this machine sees it.
pub fn root(node: &Node<'_>) -> Option<PathBuf> {
    let containers = fs::read_dir(node.sandbox.path(&node.name).join("containers")).ok()?;
    let roots = containers.flatten().filter_map(|entry| {
        let state: serde_json::Value =
            serde_json::from_slice(&fs::read(entry.path().join("state.json")).ok()?).ok()?;
        Some(PathBuf::from(format!("/proc/{}/root", state["pid"].as_i64()?)))
    });
    let mut running = roots.filter(|root| root.join("etc").exists());
    running.next().filter(|_| running.next().is_none())
}

fn file_equals(node: &Node<'_>, path: &str, text: &str) -> bool {
    root(node).is_some_and(|root| fs::read_to_string(root.join(path)).is_ok_and(|found| found == text))
}

#[test]
fn secret_and_config_files_are_updated_and_removed_with_their_task() {
    use pb::FileObjectKind::{Config, Secret};
    const DB: &str = "run/secrets/db.password";
    const APP: &str = "etc/app/app.conf";
    let Some(sandbox) = Sandbox::open() else { return };
    let mut nodes = cluster(&sandbox, 1, 1);
    create(&nodes[0], Secret, "db.password", "one");
    create(&nodes[0], Config, "app", "{{.Service.Name}} {{secret \"db.password\"}} {{env \"NONE\"}}.");
    let secret = FileReference { uid: 33, gid: 34, mode: 0o440, ..file("db.password") };
    let hup = OnChange::Signal("HUP".into());
    let config = FileReference { target: format!("/{APP}"), on_change: hup, ..file("app") };
    serve(&nodes[0], &nodes[1], vec![secret], vec![config]);
    nodes[1].until("the container has its secret", |node| file_equals(node, DB, "one"));
    assert!(file_equals(&nodes[1], APP, "web one ."), "the template is filled in");
    // A task that does not run yet would be replaced.
    nodes[0].until("the managers know that it runs", |node| {
        node.rswarm(&["service", "ps", "web", "--format", "{{.CurrentState}}"]).out.starts_with("Running")
    });
    let first = root(&nodes[1]).expect("the process is running");
    let found = fs::metadata(first.join(DB)).expect("the path exists");
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (33, 34, 0o440));

    update(&nodes[0], Config, "app", "in place {{.Service.Name}}");
    nodes[1].until("the file has changed", |node| file_equals(node, APP, "in place web"));
    // A restarted daemon finds the containers' files and can still update them.
    nodes[1].stop();
    nodes[1].start();
    assert!(file_equals(&nodes[1], DB, "one") && file_equals(&nodes[1], APP, "in place web"));
    update(&nodes[0], Config, "app", "again");
    nodes[1].until("the file has changed again", |node| file_equals(node, APP, "again"));
    assert_eq!(root(&nodes[1]), Some(first.clone()), "the task was replaced");

    update(&nodes[0], Secret, "db.password", "two");
    nodes[1].until("another task has the new secret", |node| file_equals(node, DB, "two"));
    assert_ne!(root(&nodes[1]), Some(first));

    nodes[0].rswarm(&["service", "rm", "web"]).success();
    nodes[1].until("nothing is left in memory", |node| {
        let run_dir = node.sandbox.path(&node.name);
        !run_dir.join("payloads").exists() && !run_dir.join("containers/.memory").exists()
    });
}

#[test]
fn a_retried_update_returns_the_original_response() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    let kind = pb::FileObjectKind::Config;
    create(node, kind, "app", "one");
    serve(node, node, Vec::new(), vec![file("app")]);
    let payload = payload(node, "two");
    let send = || {
        let kind = kind.into();
        let file_object = "app".into();
        let payload = payload.clone();
        let update = pb::UpdateFileObjectRequest { kind, file_object, payload, ..Default::default() };
        let mut request = tonic::Request::new(update);
        request.metadata_mut().insert(REQUEST_ID, "0".repeat(32).parse().expect("digits"));
        let response = node.call(async |mut client| client.control.update_file_object(request).await);
        response.expect("the request is accepted").into_inner()
    };
    let first = send();
    assert!(first.changed && first.services == ["web"], "{first:?}");
    assert_eq!(send(), first);
}

#[test]
fn a_task_without_a_usable_template_fails_with_the_file_and_the_placeholder() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    create(&nodes[0], pb::FileObjectKind::Config, "app", "{{.Service.Colour}}");
    serve(&nodes[0], &nodes[0], Vec::new(), vec![file("app")]);
    nodes[0].until("the reason is shown", |node| {
        let output = node.rswarm(&["service", "ps", "--no-trunc", "web"]).out;
        output.contains("config app") && output.contains("{{.Service.Colour}}")
    });
}

#[test]
fn nodes_that_never_logged_in_pull_with_the_clusters_credentials() {
    let Some(sandbox) = Sandbox::open() else { return };
    let registry = sandbox.netns.run(Registry::start).expect("the namespace exists");
    let (image, _) = registry.offer("x", "1", &[Layer::new().file("what", "vault").end()]);
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let nodes = cluster(&sandbox, 1, 1);
    let address = registry.address.to_string();
    create(&nodes[0], pb::FileObjectKind::Credential, &address, r#"{"username":"u","password":"p"}"#);
    let name = format!("{address}/x:1");
    let args = ["service", "create", "-d", "--restart-condition", "none", "--mode", "global", "--name", "x"];
    let created = nodes[0].rswarm(&[&args[..], &[&*name]].concat());
    assert!(created.err.contains(&format!("is {}, from {address}", &image.as_str()[..19])), "{created}");
    created.success();
    for node in &nodes {
        node.until("the node has the image", |node| {
            node.rswarm(&["image", "inspect", image.as_str()]).code == 0
        });
    }
}

#[test]
fn a_plan_references_a_secret_without_containing_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let node = &nodes[0];
    create(node, pb::FileObjectKind::Secret, "key", "one");
    serve(node, node, vec![file("key")], Vec::new());
    node.until("the container has its secret", |node| file_equals(node, "run/secrets/key", "one"));
    let text = sandbox.path("text");
    fs::write(&text, CANARY).expect("the file is writable");
    let output =
        node.rswarm(&["secret", "update", "--dry-run", "key", text.to_str().expect("text")]).success();
    assert!(output.contains("~ secret key\n    ~ version: 1 → 2") && output.contains("web.1"), "{output}");

    let kind = pb::FileObjectKind::Secret.into();
    let payload = payload(node, CANARY);
    let request =
        pb::UpdateFileObjectRequest { kind, file_object: "key".into(), payload, ..Default::default() };
    let planned = pb::PlannedRequest { what: Some(What::UpdateFileObject(request)), preview: false };
    let dry_run = node.call(async |mut client| client.diagnostics.dry_run(planned).await);
    let plan = dry_run.expect("the request is accepted").into_inner().plan;
    assert!(!contains(&plan, CANARY), "the plan shows the secret");
    assert!(file_equals(node, "run/secrets/key", "one"), "a dry run changes nothing");
    let applied =
        node.call(async |mut client| client.diagnostics.apply_plan(pb::ApplyPlanRequest { plan }).await);
    let updated =
        applied.expect("the plan still holds").into_inner().file_object.expect("the updated secret");
    assert_eq!(updated.services, ["web"]);
    node.until("another task has the new secret", |node| file_equals(node, "run/secrets/key", CANARY));
}

const CANARY: &str = "canary-that-only-one-task-may-see";

#[test]
fn a_secret_is_only_where_a_task_needs_it() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 2);
    let capture = Capture::start(&sandbox, |packet| contains(packet, CANARY));
    create(&nodes[0], pb::FileObjectKind::Secret, "canary", CANARY);
    serve(&nodes[0], &nodes[1], vec![file("canary")], Vec::new());
    nodes[1].until("the container has its secret", |node| file_equals(node, "run/secrets/canary", CANARY));

    assert!(memory_contains(&nodes[0], CANARY), "the search must find the secret on a manager");
    assert!(!memory_contains(&nodes[2], CANARY), "a node without such a task has it in memory");
    let daemon = format!("/proc/{}", nodes[1].child.as_ref().expect("the process is running").id());
    let task = root(&nodes[1]).expect("the process is running");
    assert!(!dumps_memory(Path::new(&daemon)), "a core dump of the daemon would show it");
    assert!(dumps_memory(task.parent().expect("a process")), "containers are dumped as usual");
    let mut leaks = Vec::new();
    find_canary_files(sandbox.directory.path(), &mut leaks);
    assert!(leaks.is_empty(), "the secret is on disk: {leaks:?}");
    for args in [
        &["service", "inspect", "web"][..],
        &["service", "ps", "--no-trunc", "web"],
        &["service", "logs", "web"],
        &["events", "--since", "1h"],
    ] {
        let result = nodes[0].rswarm(args);
        assert!(result.code == 0 && !result.out.contains(CANARY) && !result.err.contains(CANARY), "{result}");
    }
    assert_eq!(capture.found(), 0, "the secret was sent in plaintext");
    sandbox.inside(async |_| {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.send_to(CANARY.as_bytes(), "127.0.0.1:9").expect("loopback is up");
    });
    nodes[0].until("the search finds it in the clear", |_| capture.found() > 0);

    let request = pb::ListFileObjectsRequest {
        kind: pb::FileObjectKind::Secret.into(),
        with_bytes: true,
        ..Default::default()
    };
    let listed = nodes[0].call(async |mut client| client.control.list_file_objects(request).await);
    let listed = listed.expect("the request succeeds").into_inner();
    assert_eq!((listed.file_objects.len(), listed.bytes.len()), (1, 0));
}

#[test]
fn a_certificate_is_only_on_nodes_that_serve_http() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 2);
    let without_http = nodes[2].node_id();
    nodes[0].rswarm(&["node", "update", "--http=false", &without_http]).success();
    let generated = rcgen::generate_simple_self_signed(["a.test".to_owned()]).expect("a certificate");
    let text = format!("{CANARY}\n{}{}", generated.cert.pem(), generated.signing_key.serialize_pem());
    let request = pb::CreateFileObjectRequest {
        kind: pb::FileObjectKind::Secret.into(),
        name: "a.test".into(),
        labels: [("rswarm.certificate".to_owned(), String::new())].into(),
        payload: payload(&nodes[0], &text),
        ..Default::default()
    };
    nodes[0]
        .call(async |mut client| client.control.create_file_object(request).await)
        .expect("the request is accepted");
    let create = ["service", "create", "-q", "--name", "web", "--http", "a.test", "rswarm/demo"];
    nodes[0].rswarm(&create).success();
    // Once a later task runs there, the node has everything that the leader had for it before.
    let constraint = format!("node.id=={without_http}");
    let create = ["service", "create", "-q", "--name", "late", "--constraint", &constraint, "rswarm/demo"];
    nodes[0].rswarm(&create).success();
    assert!(memory_contains(&nodes[0], CANARY), "the search must find the secret on a manager");
    assert!(!memory_contains(&nodes[2], CANARY), "a node without a gateway has it in memory");
    let mut leaks = Vec::new();
    find_canary_files(sandbox.directory.path(), &mut leaks);
    assert!(leaks.is_empty(), "the secret is on disk: {leaks:?}");
}

/// Whether core dumps of a process contain its own memory.
fn dumps_memory(process: &Path) -> bool {
    let kinds = fs::read_to_string(process.join("coredump_filter")).expect("the process is running");
    u32::from_str_radix(kinds.trim(), 16).expect("a number") & 1 == 1
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    bytes.windows(text.len()).any(|part| part[0] == text[0] && part == text)
}

/// Collects the files in the sandbox that contain the canary. Skips mounts, which are not on disk, and images, which
/// predate the canary.
fn find_canary_files(directory: &Path, found: &mut Vec<PathBuf>) {
    let disk = fs::metadata(directory).expect("the path exists").dev();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        // Files come and go while the daemons run.
        let Ok(data) = entry.metadata() else { continue };
        if data.is_dir() {
            if data.dev() == disk && entry.file_name() != "images" {
                find_canary_files(&entry.path(), found);
            }
        } else if data.is_file() && fs::read(entry.path()).is_ok_and(|bytes| contains(&bytes, CANARY)) {
            found.push(entry.path());
        }
    }
}

/// Whether a node's daemon has the text in its memory.
fn memory_contains(node: &Node<'_>, text: &str) -> bool {
    const CHUNK_BYTES: usize = 1 << 20;
    let pid = node.child.as_ref().expect("the process is running").id();
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("the process is running");
    let memory = File::open(format!("/proc/{pid}/mem")).expect("it is a child of this process");
    let empty = vec![0; CHUNK_BYTES + text.len()];
    let mut part = empty.clone();
    let mut file_equals = |first: u64, last: u64| {
        (first..last).step_by(CHUNK_BYTES).any(|at| {
            let wanted = part.len().min((last - at) as usize);
            // Some of it may be gone by now.
            let count = memory.read_at(&mut part[..wanted], at).unwrap_or(0);
            part[..count] != empty[..count] && contains(&part[..count], text)
        })
    };
    maps.lines().filter(|line| line.contains(" rw")).any(|line| {
        let range = line.split(' ').next().and_then(|range| range.split_once('-')).expect("a range");
        let number = |text| u64::from_str_radix(text, 16).expect("an address");
        file_equals(number(range.0), number(range.1))
    })
}

#[test]
fn the_internal_ca_can_be_replaced_only_by_a_ca_with_its_key() {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let original = node.rswarm(&["http", "ca"]).success();
    let key = KeyPair::generate().expect("a key");
    let other = KeyPair::generate().expect("a key");
    let certificate = |is_ca| {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        params.self_signed(&key).expect("a certificate").pem()
    };
    let root = certificate(IsCa::Ca(BasicConstraints::Unconstrained));
    let leaf = certificate(IsCa::NoCa);
    let update = |data: &str, options: &[&str]| {
        let file = sandbox.path("ca.pem");
        std::fs::write(&file, data).expect("a file");
        let operands = ["rswarm.internal-ca", file.to_str().expect("a UTF-8 path")];
        node.rswarm(&[&["secret", "update"], options, &operands].concat())
    };
    for (data, reason) in [
        ("garbage".to_owned(), "must hold a CA certificate"),
        (format!("{root}{}", other.serialize_pem()), "does not match"),
        (format!("{leaf}{}", key.serialize_pem()), "not a CA certificate"),
    ] {
        for options in [&[][..], &["--dry-run"]] {
            let output = update(&data, options);
            assert!(output.code != 0 && output.err.contains(reason), "{output}");
        }
    }
    assert_eq!(node.rswarm(&["http", "ca"]).success(), original);
    update(&format!("{root}{}", key.serialize_pem()), &[]).success();
    assert_eq!(node.rswarm(&["http", "ca"]).success().trim(), root.trim());
}
