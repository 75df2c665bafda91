//! Tests the objects that small Compose files declare.

mod keys;

use keys::SHAPES;
use proptest::prelude::*;
use rswarm_control::admission::field_names;
use rswarm_control::model::{
    ContainerSpec, EnvVar, FileObjectKind, FileReference, Mount, PortMode, PortSpec, Protocol,
    RestartCondition, ServiceSpec, TaskSpec, VolumeSpec,
};
use rswarm_formats::compose::{Options, keys, read};
use rswarm_formats::draft::ServiceDraft;
use rswarm_formats::files::{Declared, Files, Outcome, ReadResult};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The files beside the project. Any other is missing.
const OTHERS: [(&str, &str); 5] = [
    ("key.txt", "hunter2"),
    ("web.env", "LEVEL=debug\nA=file\n"),
    ("more.env", "B=$A/$TOKEN\nPASSWORD=pa$word\n"),
    ("./nginx.conf", "events {}"),
    ("./check.sh", "#!/bin/sh\n"),
];

fn files(project: &str) -> Files {
    let mut files = Files::default();
    files.contents.insert("compose.yaml".into(), project.into());
    files.variables.insert("TOKEN".into(), "abc".into());
    files.variables.insert("HOME".into(), "/home/ann".into());
    files
}

fn options() -> Options {
    Options { files: vec!["compose.yaml".into()], name: Some("shop".into()), ..Default::default() }
}

/// Reads a project as the stack `shop`.
pub fn declared(project: &str) -> Declared {
    let mut files = files(project);
    let options = options();
    for _ in 0..9 {
        let needs = match read(&files, &options) {
            ReadResult::Done(declared) => return declared,
            ReadResult::Needs(needs) => needs,
        };
        for name in needs {
            match OTHERS.iter().find(|(other, _)| *other == name) {
                Some((_, text)) => drop(files.contents.insert(name, (*text).into())),
                None => drop(files.missing.insert(name, "no such file".into())),
            }
        }
    }
    panic!("the same files are asked for again and again");
}

pub fn with(line: &str) -> Declared {
    declared(&project(line))
}

/// A project in which the service `web` has one more key.
fn project(line: &str) -> String {
    format!(
        "services:\n  web:\n    image: nginx\n    {line}\n  db:\n    image: postgres\n\
         networks:\n  front: {{}}\nvolumes:\n  data: {{}}\n\
         secrets:\n  key:\n    file: key.txt\nconfigs:\n  site:\n    content: hello\n"
    )
}

pub fn diagnostics(declared: &Declared, outcome: Outcome) -> Vec<String> {
    let diagnostics = declared.diagnostics.iter().filter(|warning| warning.outcome == outcome);
    diagnostics.map(ToString::to_string).collect()
}

/// The service `web` with one more key.
fn web(line: &str) -> ServiceDraft {
    let mut declared = with(line);
    assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0], "{line}");
    declared.services.remove("shop_web").expect("the service")
}

fn task(spec: &mut ServiceSpec) -> &mut TaskSpec {
    Arc::make_mut(&mut spec.task)
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    &mut task(spec).containers[0]
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

fn env(variables: &[(&str, &str)]) -> Vec<EnvVar> {
    variables.iter().map(|(name, value)| EnvVar { name: (*name).into(), value: (*value).into() }).collect()
}

fn port(published: Option<u16>, target: u16) -> PortSpec {
    PortSpec {
        published,
        target,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    }
}

fn file(name: &str, target: &str) -> FileReference {
    FileReference { name: name.into(), target: target.into(), mode: 0o444, ..FileReference::default() }
}

fn volume(name: &str, read_only: bool) -> Mount {
    let labels = [("com.docker.stack.namespace".to_owned(), "shop".to_owned())].into();
    let spec =
        if name.is_empty() { VolumeSpec::default() } else { VolumeSpec { labels, ..VolumeSpec::default() } };
    Mount::Volume {
        source: name.into(),
        target: "/data".into(),
        read_only,
        no_copy: false,
        spec,
        scope: Default::default(),
        upload: None,
    }
}

type Case = (&'static str, fn(&mut ServiceSpec));

#[test]
fn rejections_say_what_to_do() {
    for (line, message) in [
        ("replicas: 3", "move it under `deploy:`"),
        ("imgae: x", "unknown key; did you mean `image`?"),
        ("ports: ['1-3:1-2']", "cannot map 3 published ports to 2"),
        ("ports: [80/sctp]", "expected tcp or udp"),
        ("volumes: ['dta:/data']", "add it under the top-level `volumes:`; did you mean `data`?"),
        ("volumes: [data]", "use `data:/PATH`"),
        ("volumes: ['./src:/src']", "into the cluster: no such file"),
        ("volumes: [{type: cluster, source: data, target: /data}]", "expected volume, bind or tmpfs"),
        ("networks: [back]", "add it under the top-level `networks:`"),
        ("networks: {front: {ipv4_address: 10.0.0.5}}", "`ipv4_address` needs a subnet"),
        ("network_mode: 'container:db'", "attach both to the same network"),
        ("secrets: [kee]", "did you mean `key`?"),
        ("secrets: [{source: key, mode: 0999}]", "use octal"),
        ("depends_on: [dbb]", "the file has no service `dbb`; did you mean `db`?"),
        ("deploy: {mode: bogus}", "expected replicated or global"),
        ("deploy: {mode: global, replicas: 2}", "one task per node"),
        ("deploy: {placement: {constraints: [disk]}}", "has no operator"),
        ("cpus: many", "is not a number of CPUs"),
        ("env_file: none.env", "cannot read none.env: no such file"),
        ("environment: x", "expected a mapping (KEY: VALUE)"),
        ("command: \"a 'b\"", "a quote is not closed"),
        ("tty: maybe", "neither true nor false"),
        ("pid: 'service:db'", "cannot share a PID namespace"),
        ("x-api: root", "expected viewer or operator or editor or admin or node"),
        ("x-http: ftp://a.test", "leave out the scheme"),
        ("x-api: admin\n    deploy: {labels: {rswarm.api: viewer}}", "conflicts with the role in the label"),
    ] {
        let declared = with(line);
        let rejected = diagnostics(&declared, Outcome::Rejected);
        assert!(rejected.iter().any(|warning| warning.contains(message)), "{line}: {rejected:?}");
        assert!(
            rejected[0].starts_with("compose.yaml:") && rejected[0].contains(": services.web"),
            "{rejected:?}"
        );
        assert!(!declared.services.contains_key("shop_web"), "{line}");
    }
    assert!(with("build: .").is_valid(), "there is an image");
    let built = declared("services:\n  web:\n    build: .\n");
    let rejected = diagnostics(&built, Outcome::Rejected);
    assert!(rejected.len() == 1 && rejected[0].contains("use `rswarm up`"), "{rejected:?}");
}

#[test]
fn object_names_are_prefixed_with_the_stack_name() {
    let declared = declared(
        "services:
  web:
    image: nginx
    container_name: proxy
    networks: {front: {aliases: [www]}, shared: }
    links: ['db:store']
    secrets: [key]
    volumes: ['data:/data', 'old:/old']
  db:
    image: postgres
networks:
  front: {name: edge}
  shared: {external: true}
  unused: {}
volumes:
  spare:
  data: {name: files}
  old: {external: {name: older}}
secrets:
  key: {external: true}
",
    );
    assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0]);
    assert_eq!(diagnostics(&declared, Outcome::Noted), [""; 0], "nothing here needs attention");
    assert_eq!(declared.networks.keys().collect::<Vec<_>>(), ["edge", "shop_default"]);
    assert!(declared.networks.values().all(|network| network.prefix == Some(20)), "room for 4,000 addresses");
    let external =
        [("network", "shared".to_owned()), ("secret", "key".to_owned()), ("volume", "older".to_owned())];
    assert_eq!(declared.external, BTreeSet::from(external));
    let web = &declared.services["shop_web"];
    let joined = |service: &str| {
        let networks = declared.services[service].networks.iter();
        let names = |aliases: &BTreeSet<String>| aliases.iter().cloned().collect::<Vec<_>>().join(" ");
        networks.map(|joined| format!("{}: {}", joined.network, names(&joined.aliases))).collect::<Vec<_>>()
    };
    assert_eq!(joined("shop_web"), ["edge: proxy web www", "shared: proxy web"]);
    assert_eq!(joined("shop_db"), ["shop_default: db store"]);
    let container = &web.spec.task.containers[0];
    assert!(matches!(&container.mounts[0], Mount::Volume { source, .. } if source == "files"));
    assert!(matches!(&container.mounts[1], Mount::Volume { source, .. } if source == "older"));
    assert_eq!(container.options.secrets, [file("key", "")]);
    assert_eq!(web.spec.labels["com.docker.stack.namespace"], "shop");
    assert_eq!(web.spec.labels["com.docker.stack.image"], "nginx");
    assert_eq!(container.labels["com.docker.stack.namespace"], "shop");
}

#[test]
fn names_that_the_cluster_cannot_have_are_rejected() {
    for service in ["web-", "w+b"] {
        let declared = declared(&format!("services:\n  {service}:\n    image: nginx\n"));
        let rejected = diagnostics(&declared, Outcome::Rejected).concat();
        assert!(rejected.contains(&format!("invalid service name `shop_{service}`")), "{rejected}");
    }
}

#[test]
fn a_dot_in_a_key_becomes_a_dash_and_the_key_an_alias() {
    let dotted = declared("services:\n  a.b: {image: x}\n  c: {image: x, depends_on: [a.b]}\n");
    assert_eq!(dotted.services["shop_a-b"].networks[0].aliases, BTreeSet::from(["a.b".to_owned()]));
    assert!(dotted.services["shop_c"].spec.depends_on.contains_key("shop_a-b"));
    let long = declared(&format!("services:\n  {0}1: {{image: x}}\n  {0}2: {{image: x}}\n", "x".repeat(60)));
    assert_eq!(long.services.keys().map(String::len).collect::<Vec<_>>(), [63, 63]);
    let twice = declared("services:\n  a.b: {image: x}\n  a-b: {image: x}\n");
    assert!(diagnostics(&twice, Outcome::Rejected).concat().contains("conflicts with the service `a.b`"));
}

#[test]
fn a_selection_has_the_named_services_with_what_they_need() {
    let whole = with("depends_on: [db]\n    networks: [front]\n    secrets: [key]");
    let selected = |name: &str, has_dependencies| {
        let mut part = whole.clone();
        part.select(&[name.to_owned()].into(), has_dependencies);
        let file_objects = part.file_objects.into_iter().map(|file_object| file_object.name);
        part.services
            .into_keys()
            .chain(part.networks.into_keys())
            .chain(file_objects)
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(selected("shop_web", true), "shop_db shop_web shop_default shop_front shop_key");
    assert_eq!(selected("shop_web", false), "shop_web shop_front shop_key");
    assert_eq!(selected("shop_db", true), "shop_db shop_default");
}

#[test]
#[allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the test, not the crate, reads the clock"
)]
fn reading_takes_linear_time() {
    let time = |lines: usize, services: usize| {
        let chain = (1..services).map(|at| format!("  s{at}: {{image: x, depends_on: [s{}]}}\n", at - 1));
        let mut files = files(&format!(
            "services:\n  s0: {{image: x, env_file: big.env}}\n{}",
            chain.collect::<String>()
        ));
        let variables: String = (0..lines).map(|at| format!("V{at}=some value ${{V0:-}}\n")).collect();
        files.contents.insert("big.env".into(), variables.into());
        let once = |_| {
            let started = std::time::Instant::now();
            assert!(
                matches!(read(&files, &options()), ReadResult::Done(it) if it.services.len() == services)
            );
            started.elapsed()
        };
        (0..5).map(once).min().unwrap_or_default()
    };
    // Ten times the input would take a hundred times as long if the time were quadratic.
    for (small, large) in [((1_000, 1), (10_000, 1)), ((1, 100), (1, 990))] {
        let is_linear = |_| time(large.0, large.1) < 30 * time(small.0, small.1);
        assert!((0..10).any(is_linear), "{large:?}");
    }
}

#[test]
fn secrets_and_configs_have_bytes() {
    let declared = declared(
        "services: {}
secrets:
  key: {file: key.txt}
  token: {environment: TOKEN}
configs:
  site: {content: 'a: $$b', template_driver: golang, labels: {tier: front}}
",
    );
    assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0]);
    let file_objects = &declared.file_objects;
    let found = file_objects
        .iter()
        .map(|file_object| (file_object.kind, file_object.name.as_str(), &file_object.bytes.0[..]));
    let expected: [(FileObjectKind, &str, &[u8]); 3] = [
        (FileObjectKind::Config, "shop_site", b"a: $b"),
        (FileObjectKind::Secret, "shop_key", b"hunter2"),
        (FileObjectKind::Secret, "shop_token", b"abc"),
    ];
    assert_eq!(found.collect::<Vec<_>>(), expected);
    assert!(file_objects[0].template && file_objects[0].labels["tier"] == "front");
    for (secret, message) in [
        ("{environment: NOPE}", "the variable `NOPE` is not set"),
        ("{file: none.txt}", "cannot read none.txt: no such file"),
        ("{}", "a secret needs exactly one of `file`"),
        ("{file: key.txt, environment: TOKEN}", "a secret needs exactly one of `file`"),
    ] {
        let rejected = diagnostics(
            &self::declared(&format!("services: {{}}\nsecrets:\n  key: {secret}\n")),
            Outcome::Rejected,
        );
        assert!(rejected.concat().contains(message), "{secret}: {rejected:?}");
    }
}

#[test]
fn a_file_beside_the_project_becomes_a_config() {
    let declared = with("volumes: ['./nginx.conf:/etc/nginx/nginx.conf:ro', './check.sh:/check']");
    assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0]);
    let configs = &declared.services["shop_web"].spec.task.containers[0].options.configs;
    let program = FileReference { mode: 0o555, ..file("shop_check.sh", "/check") };
    assert_eq!(*configs, [file("shop_nginx.conf", "/etc/nginx/nginx.conf"), program]);
    assert!(declared.file_objects.iter().any(|file_object| file_object.name == "shop_nginx.conf"));
}

#[test]
fn only_what_the_file_says_is_declared() {
    let always_declared = ["container-labels", "labels", "networks"];
    assert_eq!(web("").fields, BTreeSet::from(always_declared.map(String::from)));
    for (line, field) in [
        ("scale: 2", "replicas"),
        ("deploy: {replicas: 2}", "replicas"),
        ("cpus: 1", "limits"),
        ("environment: [A=1]", "env"),
        ("volumes: ['./nginx.conf:/x']", "configs"),
    ] {
        let fields = web(line).fields;
        assert!(fields.contains(field), "{line}: {fields:?}");
        assert!(fields.iter().all(|field| field_names().any(|known| known == field)), "{fields:?}");
    }
    assert!(!web("deploy: {labels: {a: b}}").fields.contains("replicas"));
}

#[test]
fn a_service_runs_to_completion_if_another_depends_on_that() {
    let project = |restart: &str| {
        declared(&format!(
            "services:\n  web:\n    image: a\n    depends_on: {{setup: {{condition: service_completed_successfully}}}}\n  \
             setup:\n    image: b\n    {restart}\n"
        ))
    };
    let declared = project("");
    assert_eq!(declared.services["shop_setup"].spec.task.restart.condition, RestartCondition::OnFailure);
    let rejected = diagnostics(&project("restart: always"), Outcome::Rejected).concat();
    assert!(rejected.contains("prevents the service from completing"), "{rejected}");
}

#[test]
fn dependency_cycles_are_rejected_with_their_path() {
    let service = |name: &str, waits: &str| format!("  {name}:\n    image: x\n    depends_on: [{waits}]\n");
    let project = [service("a", "b"), service("b", "c, d"), service("c", ""), service("d", "b")].concat();
    let rejected = diagnostics(&declared(&format!("services:\n{project}")), Outcome::Rejected);
    assert_eq!(rejected, ["compose.yaml:5: services.b: dependency cycle: b → d → b"]);
}

#[test]
fn the_host_network_excludes_other_networks() {
    let declared = with("network_mode: host");
    let web = &declared.services["shop_web"];
    assert_eq!((web.networks.len(), web.networks[0].network.as_str()), (1, "host"));
    assert!(web.networks[0].aliases.is_empty());
}

#[test]
fn variables_in_files_may_use_others() {
    let declared = with("env_file: [web.env, more.env]");
    let web = &declared.services["shop_web"].spec.task.containers[0];
    let expected = env(&[("A", "file"), ("B", "file/abc"), ("LEVEL", "debug"), ("PASSWORD", "pa")]);
    assert_eq!(web.env, expected);
    let notes = diagnostics(&declared, Outcome::Noted).concat();
    assert!(notes.contains("more.env: line 2: `$` refers to an unset variable"), "{notes}");
}

#[test]
fn a_misspelled_extension_is_noted() {
    let notes = diagnostics(&with("x-htpp: [a.test]"), Outcome::Noted);
    assert!(notes.iter().any(|note| note.contains("did you mean `x-http`?")), "{notes:?}");
}

#[test]
fn numbers_that_docker_would_change_are_noted() {
    let mut notes = diagnostics(&with("environment: {A: 0440, B: 1.50, C: '0440', D: 12}"), Outcome::Noted);
    notes.retain(|note| note.contains("environment"));
    assert_eq!(notes.len(), 2, "{notes:?}");
    assert!(notes[0].contains("`0440`, but Docker Swarm converts it to `288`"), "{notes:?}");
}

#[test]
fn no_shape_of_a_value_panics() {
    for key in keys() {
        let name = key.path.rsplit('.').next().unwrap_or_default();
        for shape in SHAPES {
            let project = match key.path.split('.').next() {
                Some("services") if key.path.contains(".deploy.") => {
                    format!("services:\n  a:\n    image: b\n    deploy:\n      {name}: {shape}\n")
                }
                Some("services") if key.path.contains(".x-autoscale.") => {
                    format!(
                        "services:\n  a:\n    image: b\n    x-autoscale:\n      max: 2\n      {name}: {shape}\n"
                    )
                }
                Some("services") if key.path.contains(".x-cron.") => {
                    format!("services:\n  a:\n    image: b\n    x-cron:\n      {name}: {shape}\n")
                }
                Some("volumes") if key.path.contains(".x-backup.") => {
                    format!("volumes:\n  a:\n    x-backup:\n      {name}: {shape}\n")
                }
                Some("services") if key.path.contains(".build.") => {
                    format!("services:\n  a:\n    build:\n      {name}: {shape}\n")
                }
                Some("services") => format!("services:\n  a:\n    image: b\n    {name}: {shape}\n"),
                Some(section) if key.path.contains('.') => format!("{section}:\n  a:\n    {name}: {shape}\n"),
                _ => format!("{name}: {shape}\n"),
            };
            declared(&project);
        }
    }
}

proptest! {
    #[test]
    fn no_text_panics(name in prop::sample::select(names()), text in "\\PC{0,20}") {
        let text = text.replace('\'', "''").replace('$', "$$");
        with(&format!("{name}: '{text}'"));
        with(&format!("{name}: ['{text}']"));
        with(&format!("{name}: {{'{text}': '{text}'}}"));
    }
}

fn names() -> Vec<String> {
    let keys = keys();
    let names = keys.iter().filter_map(|key| key.path.strip_prefix("services.*."));
    names.filter(|name| !name.contains('.')).map(str::to_owned).collect()
}

#[test]
fn the_empty_profile_is_active_without_any_other() {
    assert!(with("profiles: ['', postgresql]").services.contains_key("shop_web"));
}

#[test]
fn a_kubernetes_manifest_gets_one_error_that_identifies_it() {
    let manifest = "apiVersion: apps/v1\nkind: Deployment\nspec: {command: 'echo ${'}\n";
    for text in [manifest.to_owned(), format!("{manifest}---\n{manifest}---\n")] {
        let errors = diagnostics(&declared(&text), Outcome::Rejected);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].starts_with("compose.yaml:2: kind: this is a Kubernetes manifest"), "{errors:?}");
        assert!(errors[0].contains("rswarm apply -f"), "{errors:?}");
    }
}

#[test]
fn services_that_share_a_network_namespace_become_one_task() {
    let project = |app: &str| {
        declared(&format!(
            "services:\n  vpn: {{image: a}}\n  db: {{image: b}}\n  web: {{image: c, depends_on: [app]}}\n  \
             app: {{image: d, network_mode: 'service:vpn', {app}}}\n  \
             setup: {{image: e, network_mode: 'service:vpn', x-role: init, depends_on: [db]}}\n"
        ))
    };
    let valid = project("mem_limit: 8m, depends_on: {vpn: {condition: service_healthy}}");
    assert_eq!(diagnostics(&valid, Outcome::Rejected), [""; 0]);
    assert_eq!(Vec::from_iter(valid.services.keys()), ["shop_db", "shop_vpn", "shop_web"]);
    let vpn = &valid.services["shop_vpn"].spec;
    assert_eq!(vpn.task.start_stages(), [[2], [0], [1]]);
    assert_eq!(vpn.task.container_resources(1).0.memory_bytes, 8 << 20);
    assert!(vpn.task.restart.in_place && vpn.depends_on.contains_key("shop_db"));
    assert!(valid.services["shop_web"].spec.depends_on.contains_key("shop_vpn"));
    for (app, expected) in [
        ("ports: ['80:80']", "set this key on that service"),
        ("x-role: init, depends_on: [vpn]", "starts later"),
    ] {
        assert!(diagnostics(&project(app), Outcome::Rejected).concat().contains(expected), "{app}");
    }
}

#[test]
fn an_empty_volume_source_is_noted() {
    let notes = diagnostics(&with("volumes: [':/data']"), Outcome::Noted);
    assert!(notes.iter().any(|note| note.contains("the source is empty")), "{notes:?}");
}

#[test]
fn a_common_mistake_gets_one_error_with_the_fix() {
    for (line, fix) in [
        ("ports: [8080: 80]", "replace `: ` with `:`"),
        ("volumes: [data: /data]", "replace `: ` with `:`"),
        ("environment: [PASSWORD: hunter2]", "replace `: ` with `=`"),
        ("labels: [header=Accept: all]", "put it in quotes"),
        ("deploy: {ports: [80]}", "move it out of `deploy:`"),
        (r"volumes: ['C:\data:/data:ro']", "a Windows path"),
    ] {
        let errors = diagnostics(&with(line), Outcome::Rejected);
        assert!(
            matches!(&errors[..], [error] if error.contains(fix) && !error.contains("hunter2")),
            "{line}: {errors:?}"
        );
    }
}

#[test]
fn each_container_of_a_task_keeps_the_port_of_its_traefik_routers() {
    let route = |name: &str, port: u16| {
        format!(
            "traefik.http.routers.{name}.rule=Host(`{name}.test`), traefik.http.services.{name}.loadbalancer.server.port={port}"
        )
    };
    let project = |vpn: &str, app: &str| {
        declared(&format!(
            "services:\n  vpn: {{image: a, labels: [{vpn}]}}\n  \
             app: {{image: b, network_mode: 'service:vpn', labels: [{app}]}}\n"
        ))
    };
    let disabled = |labels: String| labels + ", traefik.enable=false";
    for (vpn, app, expected) in [
        (route("a", 81), route("b", 82), &[81, 82][..]),
        (disabled(route("a", 81)), route("b", 82), &[82]),
        (route("a", 81), disabled(route("b", 82)), &[81]),
    ] {
        let declared = project(&vpn, &app);
        assert_eq!(diagnostics(&declared, Outcome::Rejected), [""; 0]);
        let labels = &declared.services["shop_vpn"].spec.task.containers[0].labels;
        let routes = rswarm_routes::labels::read(labels, &Default::default(), &Default::default()).routes;
        assert_eq!(routes.iter().map(|route| route.target.port).collect::<Vec<_>>(), expected);
    }
    for (app, fix) in [
        (route("a", 82), "or another name"),
        (route("b", 82) + ", traefik.enable=true", "set it on all"),
        ("traefik.http.routers.b.rule=Host(`b.test`)".to_owned(), "no default port"),
    ] {
        assert!(
            diagnostics(&project(&route("a", 81), &app), Outcome::Rejected).concat().contains(fix),
            "{app}"
        );
    }
}

#[test]
fn only_the_names_and_values_of_an_env_file_must_be_utf8() {
    use rswarm_formats::compose::load::parse_dotenv;
    let variables = parse_dotenv(b"# caf\xe9\nA=1 # \xd6\xd0\r\n\xef\xbb\xbfB='2' # \xe9\n");
    assert_eq!(variables, Ok([("A".into(), "1".into()), ("B".into(), "2".into())].into()));
    for text in [&b"\nA=caf\xe9"[..], b"\n\xe9=1"] {
        assert!(
            parse_dotenv(text).is_err_and(|error| error.starts_with("line 2: the file is not valid UTF-8"))
        );
    }
}

#[test]
fn a_service_without_a_network_shares_none_and_publishes_nothing() {
    let project = declared(
        "services: {a: {image: a, network_mode: none, ports: ['80:80']}, b: {image: b, network_mode: none}}",
    );
    assert_eq!(diagnostics(&project, Outcome::Rejected), [""; 0]);
    for (name, service) in &project.services {
        let joined: Vec<_> = service.networks.iter().map(|joined| joined.network.clone()).collect();
        assert_eq!(joined, [format!("{name}-none")]);
        assert!(project.networks[&joined[0]].internal && service.spec.endpoint.ports.is_empty());
    }

    let both = declared("services: {a: {image: a, network_mode: none, networks: [default]}}");
    assert!(!both.is_valid());
}
