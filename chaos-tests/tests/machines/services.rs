//! Services on real clusters: how they are created, reached, scaled and removed.

use crate::cluster::{
    container, demo_field, describe_tasks, eventually, get, in_netns, includes, lookup, scenario,
};
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

#[test]
fn a_service_is_reachable_on_every_node_and_by_name_from_containers() {
    scenario("demo", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--publish", "8080:80"])?;
        let tasks = cluster.wait_for_replicas("n1", "web", 3, 20)?;
        let nodes: BTreeSet<&str> = tasks.iter().map(|task| task.node.as_str()).collect();
        ensure!(nodes.len() == 3, "three tasks belong on three nodes: {}", describe_tasks(&tasks));
        cluster.wait_for_port(&["n1", "n2", "n3"], 8080, 10)?;

        // Every node reaches every task.
        for node in ["n1", "n2", "n3"] {
            let address = cluster.address(node)?;
            let mut seen = BTreeSet::new();
            eventually(&format!("all tasks respond through {node}"), 20, || {
                seen.insert(demo_field(&get(address, 8080, "/")?, "task")?);
                Ok(seen.len() == 3)
            })?;
        }

        // A node without a task responds as well.
        cluster.create("n1", "solo", &["--publish", "8081:80", "--constraint", "node.hostname==n3"])?;
        cluster.wait_for_port(&["n1", "n2", "n3"], 8081, 10)?;
        let solo = cluster.wait_for_replicas("n1", "solo", 1, 10)?.remove(0);
        ensure!(solo.node == "n3", "{}", describe_tasks(&[solo]));

        // Inside a container, names resolve to the virtual IP and to the tasks.
        let service = cluster.inspect("n1", "service", "web")?;
        let vip = service["Endpoint"]["VirtualIPs"][0]["Addr"].as_str().context("web has a virtual IP")?;
        let vip: Ipv4Addr = vip.split('/').next().unwrap_or(vip).parse().context("an address")?;
        let (pid, _) = container(&solo.id)?;
        let mut own = BTreeSet::new();
        eventually("each task has reported its address", 20, || {
            let body = get(cluster.address("n1")?, 8080, "/")?;
            own.insert(demo_field(&body, "address")?.parse::<Ipv4Addr>()?);
            Ok(own.len() == 3)
        })?;
        eventually("web is the virtual IP", 10, || {
            let found = in_netns(pid, || lookup("web"))?;
            ensure!(found == [vip], "web is {found:?}, not {vip}");
            Ok(true)
        })?;
        eventually("tasks.web is all tasks", 10, || {
            let found = in_netns(pid, || lookup("tasks.web"))?;
            ensure!(found.iter().copied().eq(own.iter().copied()), "tasks.web is {found:?}, not {own:?}");
            Ok(true)
        })?;
        let mut seen = BTreeSet::new();
        eventually("the virtual IP leads to all tasks", 20, || {
            seen.insert(demo_field(&in_netns(pid, || get(vip, 80, "/"))?, "task")?);
            Ok(seen.len() == 3)
        })?;
        for address in &own {
            in_netns(pid, || get(*address, 80, "/healthz"))?;
        }
        ensure!(in_netns(pid, || lookup("nobody")).is_err(), "an unknown name must not resolve");
        Ok(())
    });
}

#[test]
fn services_are_created_scaled_and_removed() {
    scenario("services", 2, 1, |cluster| {
        let n1 = |args: &[&str]| cluster.ok("n1", args);
        let rejected = |args: &[&str], why: &str| cluster.rejects("n1", args, why);
        // D01: without services, the list is empty.
        ensure!(n1(&["service", "ls", "-q"])?.is_empty());

        // D09, D13, D14: `inspect` shows the requested options.
        let file = cluster.lab.directory().join("variables");
        std::fs::write(&file, "# none\nFROM_FILE=1\nBOTH=file\n")?;
        let file = file.to_str().context("the path is not UTF-8")?;
        let options =
            ["--replicas", "2", "--publish", "8080:80", "--label", "tier=front", "--env-file", file];
        let more = ["--env", "BOTH=flag", "--mount", "type=tmpfs,target=/scratch,tmpfs-size=1m"];
        let limits = ["--limit-memory", "64m", "--restart-delay", "1s", "--stop-grace-period", "3s"];
        cluster.create("n1", "web", &[&options[..], &more, &limits].concat())?;
        let spec = &cluster.inspect("n1", "service", "web")?["Spec"];
        let template = &spec["TaskTemplate"];
        for (found, expected) in [
            (&spec["Name"], "\"web\""),
            (&spec["Labels"]["tier"], "\"front\""),
            (&spec["Mode"]["Replicated"]["Replicas"], "2"),
            (&spec["EndpointSpec"]["Ports"][0]["PublishedPort"], "8080"),
            (&template["ContainerSpec"]["Env"], r#"["FROM_FILE=1","BOTH=flag"]"#),
            (&template["ContainerSpec"]["Mounts"][0]["Target"], "\"/scratch\""),
            (&template["ContainerSpec"]["Mounts"][0]["TmpfsOptions"]["SizeBytes"], "1048576"),
            (&template["ContainerSpec"]["StopGracePeriod"], "3000000000"),
            (&template["Resources"]["Limits"]["MemoryBytes"], "67108864"),
            (&template["RestartPolicy"]["Delay"], "1000000000"),
        ] {
            let found = found.to_string();
            ensure!(found == expected, "{found} should be {expected} in {spec:#}");
        }
        cluster.wait_for_port(&["n1", "n2"], 8080, 10)?;
        let environment = get(cluster.address("n1")?, 8080, "/env")?;
        ensure!(
            environment.contains("BOTH=flag\n") && environment.contains("FROM_FILE=1\n"),
            "{environment}"
        );

        // D03: a name can be used once, and so can a port.
        rejected(&["service", "create", "--name", "web", "rswarm/demo"], "web")?;
        rejected(&["service", "create", "--name", "two", "-p", "8080:80", "rswarm/demo"], "8080")?;

        // D04, D05: scaling does not touch the tasks that stay.
        let two = cluster.wait_for_replicas("n1", "web", 2, 10)?;
        n1(&["service", "scale", "web=5"])?;
        let five = cluster.wait_for_replicas("n1", "web", 5, 10)?;
        ensure!(two.iter().all(|task| includes(&five, task)), "{}", describe_tasks(&five));
        n1(&["service", "scale", "web=0"])?;
        eventually("none runs", 20, || Ok(cluster.running("n1", "web")?.is_empty()))?;
        ensure!(n1(&["service", "ls", "--format", "{{.Replicas}}"])? == "0/0\n", "D08");
        n1(&["service", "scale", "web=2"])?;
        cluster.wait_for_replicas("n1", "web", 2, 10)?;

        // D07, D08, D24: lists, filters, names and prefixes of ids.
        cluster.create("n1", "api", &["--replicas", "0", "--label", "tier=back"])?;
        for (filter, expected) in
            [("name=w", "web\n"), ("label=tier=back", "api\n"), ("mode=replicated", "api\nweb\n")]
        {
            let found = n1(&["service", "ls", "--filter", filter, "--format", "{{.Name}}"])?;
            ensure!(found == expected, "{filter} chooses {found}");
        }
        ensure!(n1(&["service", "ls", "--filter", "name=web", "--format", "{{.Replicas}}"])? == "2/2\n");
        let id = n1(&["service", "ls", "-q", "--filter", "name=web"])?.trim().to_string();
        let found = n1(&["service", "inspect", &id[..10], "--format", "{{.Spec.Name}}"])?;
        ensure!(found.trim() == "web", "{found}");
        rejected(&["service", "inspect", "nobody"], "nobody")?;

        // D15: invalid options are rejected, and leave nothing.
        for (options, why) in [
            (&["--name", "no_such/name"][..], "name"),
            (&["--limit-memory", "1m"], "memory"),
            (&["--limit-cpu", "0.0001"], "cpu"),
            (&["-p", "9000:80", "-p", "9000:81"], "9000"),
            (&["--mount", "type=tmpfs,target=/a", "--mount", "type=tmpfs,target=/a"], "/a"),
            (&["-p", "70000:80"], "70000"),
            (&["--constraint", "colour"], "colour"),
        ] {
            let output =
                cluster.rejected("n1", &[&["service", "create"], options, &["rswarm/demo"]].concat())?;
            ensure!(
                output.to_lowercase().contains(why),
                "{options:?} should be rejected because of {why}: {output}"
            );
        }
        ensure!(cluster.services("n1")? == ["api", "web"], "a rejected service was created");

        // A task that fits no node waits, and shows the reason.
        for (name, option, why) in [
            ("nowhere", ["--constraint", "node.labels.moon==full"], "moon==full"),
            ("huge", ["--reserve-memory", "900g"], "memory"),
        ] {
            n1(&["service", "create", "-d", "--name", name, option[0], option[1], "rswarm/demo"])?;
            eventually(&format!("{name} says why it waits"), 10, || {
                let tasks = cluster.tasks("n1", name)?;
                let waits = tasks.iter().all(|task| task.current_state.starts_with("Pending"));
                ensure!(
                    waits && tasks.iter().any(|task| task.error.contains(why)),
                    "{}",
                    describe_tasks(&tasks)
                );
                Ok(true)
            })?;
        }
        let failed = cluster.rejected(
            "n1",
            &["service", "create", "--name", "unknown", "--timeout", "2s", "127.0.0.1:1/none"],
        )?;
        println!("an unknown image: {}", failed.trim());

        // D19: removal ends tasks, also those that never ran, and frees ports.
        let last = cluster.wait_for_replicas("n1", "web", 2, 10)?;
        n1(&["service", "rm", "web", "nowhere", "huge", "unknown", "api"])?;
        for task in &last {
            ensure!(container(&task.id).is_err(), "{} has exited", task.name);
        }
        ensure!(n1(&["service", "ls", "-q"])?.is_empty());
        for round in 0..3 {
            cluster
                .create("n1", "web", &["--publish", "8080:80"])
                .with_context(|| format!("round {round}"))?;
            cluster.wait_for_replicas("n1", "web", 1, 10)?;
            n1(&["service", "rm", "web"])?;
        }
        Ok(())
    });
}
