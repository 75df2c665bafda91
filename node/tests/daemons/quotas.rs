//! The quotas, defaults, policies and usage of namespaces on real daemons.

use crate::sandbox::{CommandOutput, Node, Sandbox};
use crate::teams::{docker_as, enable_api, token};
use std::fs;

fn run(node: &Node<'_>, line: &str) -> CommandOutput {
    node.rswarm(&Vec::from_iter(line.split(' ')))
}

fn in_shop(node: &Node<'_>, line: &str) -> CommandOutput {
    run(node, &format!("--namespace shop {line}"))
}

#[test]
fn a_namespace_limits_its_tasks_and_accounts_for_them() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    let defaults = "--default-limit-memory 64m --default-limit-cpu 0.5 --default-reserve-memory 16m";
    run(node, &format!("namespace create shop --quota tasks=2,volumes=1 --require-limits {defaults}"))
        .success();
    in_shop(node, "service create --name web --replicas 2 rswarm/demo").success();
    in_shop(node, "service scale web=3").rejected(1, &["2 of 2 used", "1 more"]);
    assert_eq!(run(node, "namespace ls --format {{.Name}}:{{.Tasks}}").success(), "default:0\nshop:2/2\n");
    assert!(!in_shop(node, "service inspect web").success().contains("MemoryBytes"));
    let mut cgroups = sandbox.cgroups();
    let mut limited = 0;
    while let Some(cgroup) = cgroups.pop() {
        let has_limit =
            |file: &&str| fs::read_to_string(cgroup.join(file)).is_ok_and(|it| it.trim() == "67108864");
        limited += ["memory.max", "memory.limit_in_bytes"].into_iter().filter(has_limit).count();
        cgroups.extend(
            fs::read_dir(&cgroup)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path())
                .filter(|it| it.is_dir()),
        );
    }
    assert!(limited >= 2, "{limited} cgroups have the default limit");

    in_shop(node, "volume create one").success();
    in_shop(node, "volume create two").rejected(1, &["volumes quota"]);
    node.until("both tasks are sampled", |node| {
        run(node, "namespace usage shop -f {{.Reserved.memory}}").success() == "33554432\n"
    });
    in_shop(node, "service rm web").success();
    node.until("only the volume is left", |node| {
        run(node, "namespace rm shop").err.contains("still has volume shop/one;")
    });
    assert_eq!(run(node, "--namespace shop namespace usage -f {{.Name}}").success(), "shop\n");
    let past = run(node, "namespace usage shop --since 1h -f {{.Measured.memory}}");
    assert!(past.err.contains("no samples for"), "{past}");
    assert_ne!(past.success(), "0\n", "exited tasks still count");
    in_shop(node, "volume rm one").success();
    node.until("the namespace is empty", |node| run(node, "namespace rm shop").out == "shop\n");
}

#[test]
fn policies_apply_to_every_front_end() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.manager("n1");
    run(node, "namespace create shop").success();
    enable_api(node);
    let editor = token(node, "editor", "shop");
    let body = r#"{"Name":"api","Mode":{"Replicated":{"Replicas":0}},"TaskTemplate":{"ContainerSpec":{"Image":"rswarm/demo"}}}"#;
    let file = sandbox.path("stack.yml");
    fs::write(&file, "services:\n  web:\n    image: rswarm/demo\n    deploy:\n      replicas: 0\n")
        .expect("a writable directory");
    let deploy = format!("stack deploy -c {} app", file.display());
    let lines = [
        &format!("{deploy} --dry-run"),
        &deploy,
        "service create --name web --replicas 0 rswarm/demo",
        "cron create --name job --schedule @yearly rswarm/demo",
    ];
    let networks = run(node, "network ls -q").success();
    for (command, policy, on, off) in [
        ("update", "allow-registry", "registry.test", "none"),
        ("namespace update shop", "require-digest", "true", "false"),
        ("update", "require-limits", "true", "false"),
    ] {
        run(node, &format!("{command} --{policy}={on}")).success();
        lines.iter().for_each(|line| in_shop(node, line).rejected(1, &[policy]));
        let (status, text) = docker_as(node, &editor, "POST", "/services/create", body);
        assert!(status >= 400 && text.contains(policy), "{status} {text}");
        run(node, &format!("{command} --{policy}={off}")).success();
    }
    assert_eq!(run(node, "network ls -q").success(), networks, "the stack applied nothing");

    run(node, "update --require-limits --policy-mode warn").success();
    for line in lines.into_iter().chain(["status"]) {
        let output = in_shop(node, line);
        assert!(output.to_string().contains("violates the policy require-limits"), "{output}");
    }
    assert_eq!(in_shop(node, "service ls -q").success().lines().count(), 2);
    let (status, text) = docker_as(node, &editor, "POST", "/services/create", body);
    assert!(status == 201 && text.contains("require-limits"), "{status} {text}");
}
