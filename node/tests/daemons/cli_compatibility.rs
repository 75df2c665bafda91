//! Commands as users of Docker and kubectl type them.

use crate::sandbox::{Sandbox, cluster};

#[test]
fn familiar_commands_do_what_the_user_means() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let run = |line: &str| nodes[0].rswarm(&line.split(' ').collect::<Vec<_>>());
    run("service create --name web --http a.test/api rswarm/demo").success();

    for line in ["exec web -- /rswarm version", "top web", "cp -q web:/etc/passwd -"] {
        let result = run(line);
        assert_eq!(result.err, "Using task web.1 of service `web`.\n", "{result}");
        assert!(!result.success().is_empty(), "{line}");
    }
    assert_eq!(run("exec web.1 /rswarm version").err, "");
    run("exec wbe /rswarm version").rejected(1, &["no such task: wbe"]);
    run("top nodes").rejected(1, &["no such task: nodes", "rswarm node ls --usage"]);

    assert_eq!(run("scale -d web=0").success(), "web scaled to 0\n");
    nodes[0]
        .until("no task runs", |_| run("exec web /rswarm version").err.contains("`web` has no running task"));

    run("service create -d --replicas 0 --name api -l traefik.http.routers.api.rule=Host(`b.test`) rswarm/demo").success();
    let hostnames = || run("services --format {{.Name}}={{.Hostnames}}").success();
    assert_eq!(hostnames(), "api=\nweb=a.test\n", "labels are not enabled yet");
    run("service update -d --label-add traefik.enable=true api").success();
    run("http enable").success();
    assert_eq!(hostnames(), "api=b.test\nweb=a.test\n");

    for (verb, availability) in [("drain", "Drain\n"), ("cordon", "Pause\n"), ("uncordon", "Active\n")] {
        run(&format!("node {verb} self")).success();
        assert_eq!(run("nodes --format {{.Availability}}").success(), availability);
    }
}

#[test]
fn compose_restart_stays_in_its_project() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let project = sandbox.path("shop");
    std::fs::create_dir(&project).expect("a directory");
    std::fs::write(project.join("compose.yaml"), "services: {web: {image: rswarm/demo, scale: 0}}")
        .expect("a file");
    let run = |line: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_rswarm"));
        let output = command
            .args(line.split(' '))
            .env("RSWARM_SOCKET", nodes[0].socket())
            .current_dir(&project)
            .output();
        let output = output.expect("rswarm runs");
        assert!(output.status.success(), "{line}: {output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    run("service create -d --replicas 0 --name web rswarm/demo");
    run("up -d");
    assert_eq!(run("compose restart -d web")[0], "shop_web\n");
    let [out, err] = run("restart -d web");
    assert!(out == "web\n" && err.contains("not this project's `shop_web`"), "{out}{err}");
}

#[test]
fn an_update_names_the_cordoned_nodes_that_it_skips() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let run = |line: &str| nodes[0].rswarm(&line.split(' ').collect::<Vec<_>>());
    run("service create --name agent --mode global rswarm/demo:1").success();
    run("cordon self").success();
    let update = run("service update -d --image rswarm/demo:2 agent");
    assert!(update.err.contains("agent is not updated on paused nodes"), "{update}");
    let why = run("why agent").success();
    assert!(why.contains("paused nodes") && !why.contains("is up to date"), "{why}");
}
