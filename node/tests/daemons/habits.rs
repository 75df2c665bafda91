//! Commands as users of Docker and kubectl type them.

use crate::sandbox::{Sandbox, cluster};

#[test]
fn familiar_commands_do_what_the_user_means() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    let run = |line: &str| nodes[0].rswarm(&line.split(' ').collect::<Vec<_>>());
    run("service create --name web --http a.test/api rswarm/demo").success();

    for line in ["exec web -- /rswarm version", "top web"] {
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
