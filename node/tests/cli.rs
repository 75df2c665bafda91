//! Runs the real CLI against a fake daemon with canned responses.

mod cli_fake;
mod cli_file_objects;
mod cli_stacks;

use cli_fake::Fake;
use expect_test::expect;
use rswarm_proto::v1 as pb;
use std::process::{Command, Output};

fn rswarm(socket: &std::path::Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.args(args).env("RSWARM_SOCKET", socket).env_remove("RSWARM_STATE_DIR").env_remove("RSWARM_TOKEN");
    command.stdin(std::process::Stdio::null()).output().expect("the binary runs")
}

/// Standard output, standard error and the exit code in one text.
fn format_output(output: &Output, socket: &std::path::Path) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(&socket.display().to_string(), "SOCKET");
    let code = output.status.code().map_or("killed".into(), |code| code.to_string());
    format!("{}--- stderr\n{}--- exit {code}\n", text(&output.stdout), text(&output.stderr))
}

fn transcript(fake: &Fake, args: &[&str]) -> String {
    format_output(&rswarm(fake.socket(), args), fake.socket())
}

/// Asserts that a command succeeds, and prints this text and nothing else.
#[track_caller]
fn assert_prints(fake: &Fake, args: &[&str], text: &str) {
    assert_eq!(transcript(fake, args), format!("{text}--- stderr\n--- exit 0\n"));
}

#[test]
fn without_a_daemon_the_error_suggests_a_fix() {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("none.sock");
    expect![[r#"
        --- stderr
        Error: no rswarm daemon is listening on SOCKET
          help: start one with `rswarm init` or `rswarm join`, or `systemctl start rswarm`; if it listens elsewhere, specify its socket with --socket or RSWARM_SOCKET
        --- exit 1
    "#]]
    .assert_eq(&format_output(&rswarm(&socket, &["service", "ls"]), &socket));
    // A socket without a listener leads to the same message.
    drop(std::os::unix::net::UnixListener::bind(&socket).expect("a socket"));
    let output = rswarm(&socket, &["status"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no rswarm daemon is listening"));
}

#[test]
fn a_request_is_retried_with_the_same_id_if_the_daemon_dies_before_responding() {
    let fake = Fake::start();
    let args = ["service", "create", "--detach", "--name", "lost", "rswarm/demo"];
    assert_prints(&fake, &args, "000000000000c\n");
    let request_ids = fake.lost_request_ids();
    let is_request_id = |name: &String| name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    assert!(
        request_ids.len() == 2 && request_ids[0] == request_ids[1] && is_request_id(&request_ids[0]),
        "{request_ids:?}"
    );
}

#[test]
fn only_read_commands_accept_the_stale_flag() {
    let fake = Fake::start();
    expect![[r#"
        --- stderr
        Error: --stale only applies to listing or inspecting nodes, services, tasks, networks, secrets, configs, stacks, cron jobs and backup policies
        --- exit 2
    "#]]
    .assert_eq(&transcript(&fake, &["--stale", "service", "rm", "web"]));
}

#[test]
fn a_backup_is_awaited_across_leader_changes_and_fails_if_any_destination_does() {
    let fake = Fake::start();
    expect![[r"
        Stored snapshot 01234567 in node:n2: 2MB, 3kB sent.
        Backed up volume `db` in 2s; its writers were paused for 13ms.
        --- stderr
        db: uploading, 50% of 2MB
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["volume", "backup", "run", "db"]));
    expect![[r"
        Stored snapshot 01234567 in node:n2: 2MB, 3kB sent.
        --- stderr
        Error: the backup of the cluster failed: node:n3 is full\u001b[2J
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["backup", "run"]));
}

#[test]
fn an_interrupted_download_is_repeated_with_the_same_snapshot() {
    let output = transcript(&Fake::start(), &["volume", "restore", "db", "latest", "--replace"]);
    assert!(output.starts_with("Restored db on n2 ") && output.ends_with("--- exit 0\n"), "{output}");
    assert_eq!(output.matches("starting the restore again").count(), 1, "{output}");
}

#[test]
fn a_restore_without_a_result_fails_and_is_not_repeated_once_it_may_have_changed_the_volume() {
    let fake = Fake::start();
    for (volume, repetitions, error) in [
        ("silent", 0, "stopped before completing"),
        ("endless", 2, "stopped before completing"),
        ("switched", 0, "may have succeeded"),
    ] {
        let output = transcript(&fake, &["volume", "restore", volume, "latest", "--replace"]);
        assert!(output.contains(error) && output.ends_with("--- exit 1\n"), "{output}");
        assert_eq!(output.matches("starting the restore again").count(), repetitions, "{output}");
    }
}

#[test]
fn a_restore_of_all_volumes_fails_if_the_leader_stops_between_two_of_them() {
    let output = transcript(&Fake::start(), &["volume", "restore", "--all"]);
    assert!(output.starts_with("Restored "), "{output}");
    assert!(output.contains("stopped before completing") && output.ends_with("--- exit 1\n"), "{output}");
}

#[test]
fn a_list_of_snapshots_fails_if_a_destination_cannot_be_read() {
    assert_eq!(
        transcript(&Fake::start(), &["volume", "backup", "ls", "-q", "db"]),
        "01234567\n--- stderr\nError: the list is incomplete: node:n3 is down\n--- exit 1\n"
    );
}

#[test]
fn ambiguous_backup_commands_are_rejected() {
    let fake = Fake::start();
    for args in [
        &["backup"][..],
        &["backup", "-o-", "--images"],
        &["backup", "--images", "run"],
        &["volume", "backup", "rm", ""],
    ] {
        assert_eq!(rswarm(fake.socket(), args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn a_malformed_token_starts_no_daemon() {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("none.sock");
    let output = rswarm(&socket, &["join", "--token", "RSWTKN-1-cut", "10.0.0.1:2377"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("invalid or incomplete join token"),
        "{output:?}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
}

#[test]
fn usage_errors_exit_with_2() {
    let fake = Fake::start();
    for args in [
        &["service", "create"][..],
        &["service", "scale", "web"],
        &["serivce", "ls"],
        &["node", "update", "--availability", "sleepy", "n1"],
        &["service", "ls", "--filter", "nmae=web"],
        &["network", "create", "-d", "bridge", "x"],
        &["service", "ls", "--filter", "mode=sideways"],
        &["service", "rm", "--detach=perhaps", "web"],
    ] {
        assert_eq!(rswarm(fake.socket(), args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn an_unknown_subcommand_suggests_the_equivalent() {
    let fake = Fake::start();
    expect![[r#"
        --- stderr
        error: unrecognized subcommand 'start'

          tip: `rswarm service scale SERVICE=1` starts a task of a service that was scaled to 0, and `rswarm compose start SERVICE` a stopped one of a Compose project

        Usage: rswarm [OPTIONS] <COMMAND>

        For more information, try '--help'.
        --- exit 2
    "#]]
    .assert_eq(&transcript(&fake, &["start", "web.1"]));
}

#[test]
fn commands_and_flags_may_be_written_as_in_docker() {
    let fake = Fake::start();
    let output = |args: &[&str]| transcript(&fake, args);
    for (docker_args, ours) in [
        (&["swarm", "join-token", "-q=true", "worker"][..], &["join-token", "-q", "worker"][..]),
        (&["history", "web:1"], &["image", "history", "web:1"]),
        (&["save", "web:1"], &["image", "save", "web:1"]),
        (&["info", "--format", "json"], &["status", "--format", "json"]),
        (&["help", "service", "create"], &["service", "create", "--help"]),
        (
            &["service", "create", "--detach=true", "--with-registry-auth", "--name", "web", "rswarm/demo"],
            &["service", "create", "--detach", "--name", "web", "rswarm/demo"],
        ),
    ] {
        let response = output(docker_args);
        assert!(response.ends_with("--- exit 0\n"), "{docker_args:?}: {response}");
        assert_eq!(response, output(ours), "{docker_args:?}");
    }
    let waited = output(&["service", "create", "--detach=false", "--name", "web", "rswarm/demo"]);
    assert!(waited.contains("web: converged"), "{waited}");
}

#[test]
fn names_are_completed_in_bash() {
    let fake = Fake::start();
    let script = r#"
        source <(rswarm completion bash)
        COMP_WORDS=(rswarm service rm w); COMP_CWORD=3
        _rswarm_names rswarm w rm; echo "${COMPREPLY[@]}"
        COMP_WORDS=(rswarm service r); COMP_CWORD=2
        _rswarm_names rswarm r service; echo "${COMPREPLY[@]}""#;
    let folder = std::path::Path::new(env!("CARGO_BIN_EXE_rswarm")).parent().expect("a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").expect("a path"));
    let mut bash = Command::new("bash");
    let output = bash.args(["-c", script]).env("PATH", path).env("RSWARM_SOCKET", fake.socket()).output();
    let output = output.expect("bash runs");
    let lines = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<&str> = lines.lines().collect();
    assert_eq!(lines.first(), Some(&"web"), "{output:?}");
    assert!(lines[1].split(' ').any(|word| word == "rollback"), "{output:?}");
}

#[test]
fn a_service_is_created_and_waited_for() {
    let fake = Fake::start();
    let output =
        rswarm(fake.socket(), &["service", "create", "--name", "web", "--replicas", "2", "rswarm/demo"]);
    let report = format_output(&output, fake.socket());
    // The duration is the only part that differs from run to run.
    let report = report.rsplit_once(" (").map_or(report.as_str(), |(before, _)| before);
    expect![[r#"
        000000000000c
        --- stderr
        web: 1 of 2 tasks running
          web.1  running on n1
          web.2  preparing on n2
        web: 2 of 2 tasks running; verifying that they are stable
          web.2  running on n2
        web: converged, 2 of 2 tasks running"#]]
    .assert_eq(report);
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn self_is_the_node_the_command_runs_on_also_for_changes() {
    let fake = Fake::start();
    for args in [&["node", "update", "--availability", "drain", "self"][..], &["node", "demote", "self"]] {
        assert_eq!(rswarm(fake.socket(), args).status.code(), Some(0), "{args:?}");
    }
}

#[test]
fn detached_and_quiet_commands_print_only_the_id() {
    let fake = Fake::start();
    for flag in ["--detach", "--quiet"] {
        assert_prints(&fake, &["service", "create", flag, "--name", "web", "rswarm/demo"], "000000000000c\n");
    }
}

#[test]
fn a_service_that_does_not_converge_quotes_its_task() {
    let fake = Fake::start();
    expect![[r#"
        000000000000c
        --- stderr
        broken: 0 of 1 task running
          broken.1  failed on n1: exited with 3: no such table
        Error: `broken` failed to converge (task broken.1): exited with 3: no such table
          help: see `rswarm service ps --no-trunc broken` and `rswarm service logs broken`
        --- exit 3
    "#]]
    .assert_eq(&transcript(&fake, &["service", "create", "--name", "broken", "rswarm/demo"]));
    let output = rswarm(fake.socket(), &["service", "create", "--name", "paused", "-q", "rswarm/demo"]);
    assert_eq!(output.status.code(), Some(5));
    let args = ["service", "create", "--name", "stuck", "-q", "--timeout", "50ms", "rswarm/demo"];
    expect![[r"
        000000000000c
        --- stderr
        Error: `stuck` has not converged after 50ms; task stuck.1 is pending: no node has 8GiB free
          help: follow it with `rswarm service ps stuck`
        --- exit 6
    "]]
    .assert_eq(&transcript(&fake, &args));
}

#[test]
fn an_error_names_the_object_and_the_fix() {
    let fake = Fake::start();
    expect![[r"
        --- stderr
        Error: cannot create `taken`: a service named `taken` exists
          help: choose another --name
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["service", "create", "--name", "taken", "rswarm/demo"]));
    expect![[r"
        --- stderr
        Error: cannot update `nosuch`: there is no service `nosuch`
          help: `rswarm service ls` shows the services
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["service", "update", "--image", "x", "nosuch"]));
    expect![[r#"
        --- stderr
        Error: no such node: `n7`
          help: `rswarm node ls` shows the nodes
        --- exit 1
    "#]]
    .assert_eq(&transcript(&fake, &["node", "inspect", "n7"]));
}

#[test]
fn options_that_an_older_daemon_would_ignore_are_rejected() {
    let fake = Fake::start();
    let report = |command: &str| {
        let output = rswarm(fake.socket(), &command.split(' ').collect::<Vec<_>>());
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let commands = [
        "service create --detach --name web --http a.test rswarm/demo",
        "service update --detach --http-add a.test web",
        "service rm -q --stop-grace-period 1s web",
    ];
    for command in commands {
        assert_eq!(report(command), (Some(0), String::new()), "{command}");
    }
    fake.emulate_old_version();
    for command in commands {
        let (code, message) = report(command);
        assert_eq!(code, Some(1), "{command}");
        assert!(message.contains("upgrade all managers, and restart their daemons"), "{message}");
    }
    assert_eq!(report("service create --detach --name web rswarm/demo").0, Some(0));
}

#[test]
fn an_update_is_repeated_if_only_the_rollout_has_progressed() {
    let fake = Fake::start();
    fake.progress_before_next_update();
    rswarm(fake.socket(), &["service", "update", "-d", "--image", "rswarm/demo:2", "web"]);
    assert_eq!(fake.take_service_update().map(|request| request.version), Some(8));
}

#[test]
fn an_update_carries_the_version_it_was_made_from() {
    let fake = Fake::start();
    let output = rswarm(fake.socket(), &["service", "update", "-d", "--image", "rswarm/demo:2", "web"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let request = fake.take_service_update().expect("an update request");
    assert_eq!(request.version, 7);
    let task = request.spec.expect("a spec").task.expect("a task");
    assert_eq!(task.containers[0].image, "rswarm/demo:2");
    assert_eq!(task.networks, ["000000000000n"], "existing networks are preserved");
}

#[test]
fn only_the_named_settings_of_the_cluster_are_changed() {
    let fake = Fake::start();
    let output = transcript(&fake, &["update", "--placement", "binpack", "--task-history-limit", "3"]);
    assert!(output.starts_with("Cluster updated.\n"), "{output}");
    let placement = Some(pb::PlacementStrategy::BinPack.into());
    let task_history_limit = Some(3);
    let wanted = pb::UpdateClusterRequest { placement, task_history_limit, ..Default::default() };
    assert_eq!(fake.take_cluster_update(), Some(wanted));
    assert!(transcript(&fake, &["update"]).contains("nothing to change"));
    assert_eq!(fake.take_cluster_update(), None);
}

#[test]
fn networks_are_added_and_removed_by_name() {
    let fake = Fake::start();
    let attachment = "name=front,alias=db";
    let args = ["service", "update", "-d", "--network-add", attachment, "--network-rm", "backend", "web"];
    let output = rswarm(fake.socket(), &args);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let request = fake.take_service_update().expect("an update request");
    assert!(request.networks.is_empty(), "the networks belong in the spec");
    let spec = request.spec.expect("a spec");
    assert_eq!(spec.task.expect("a task").networks, ["000000000000p"]);
    let aliases = &spec.endpoint.expect("an endpoint").aliases;
    assert_eq!(
        (aliases[0].network.as_str(), &aliases[0].names[..]),
        ("000000000000p", &["db".to_owned()][..])
    );
    let output = rswarm(fake.socket(), &["service", "update", "-d", "--network-rm", "backend", "web"]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("must be attached to at least one network"),
        "{output:?}"
    );
}

#[test]
fn services_are_scaled_and_removed() {
    let fake = Fake::start();
    assert_prints(&fake, &["service", "scale", "-d", "web=5"], "web scaled to 5\n");
    assert_prints(&fake, &["service", "rm", "-q", "web"], "web\n");
}

#[test]
fn rm_continues_after_a_missing_object() {
    let fake = Fake::start();
    for (kind, done) in [("node", "one\ntwo\n"), ("volume", "one\ntwo\n"), ("image", "")] {
        let output = rswarm(fake.socket(), &[kind, "rm", "one", "gone", "two"]);
        let report = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(String::from_utf8_lossy(&output.stdout), done, "{report}");
        assert_eq!(output.status.code(), Some(1), "{report}");
        assert_eq!(report.lines().next(), Some("Error: cannot remove `gone`: there is none"));
    }
}

#[test]
fn scale_continues_after_a_missing_service() {
    let fake = Fake::start();
    expect![[r"
        web scaled to 5
        --- stderr
        Error: cannot scale `nosuch`: there is no service `nosuch`
          help: `rswarm service ls` shows the services
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["service", "scale", "-d", "nosuch=2", "web=5"]));
}

#[test]
fn lists_are_tables_or_templates() {
    let fake = Fake::start();
    expect![[r"
        ID              NAME      MODE         REPLICAS   IMAGE         PORTS
        000000000000c   web       replicated   2/2        rswarm/demo   *:8080->80/tcp
        --- stderr
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["service", "ls"]));
    assert_prints(&fake, &["service", "ls", "--format", "{{.Name}}\\t{{.Replicas}}"], "web\t2/2\n");
    assert_prints(
        &fake,
        &["service", "inspect", "web", "--format", "{{.Spec.Name}} {{.Version.Index}}"],
        "web 7\n",
    );
    assert_prints(&fake, &["inspect", "--format", "{{.Spec.Name}}", "web"], "web\n");
    let output = rswarm(fake.socket(), &["service", "inspect", "web"]);
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("valid JSON");
    assert_eq!(json[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"], "rswarm/demo");
}

#[test]
fn logs_keep_standard_output_and_standard_error_apart() {
    let fake = Fake::start();
    expect![[r"
        hello
        --- stderr
        oops
        Note: node n2 cannot be reached
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["service", "logs", "--raw", "web"]));
}

#[test]
fn init_prints_the_command_for_other_machines() {
    let fake = Fake::start();
    let output = rswarm(fake.socket(), &["init", "--advertise-addr", "10.0.0.1"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("\n    rswarm join --token RSWTKN-1-d-w 10.0.0.1:2377\n"), "{text}");
    assert!(output.stderr.is_empty(), "a daemon that responds is not started: {output:?}");
    assert_prints(&fake, &["join-token", "-q", "manager"], "RSWTKN-1-d-m\n");
}

#[test]
fn a_rotation_shows_its_progress_and_prints_the_next_root() {
    let fake = Fake::start();
    let output = rswarm(fake.socket(), &["ca", "--rotate"]);
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && output.stdout == b"d2\n", "{output:?}");
    assert!(report.contains("trusted by: 3 of 5 nodes") && report.contains("no longer trusted"), "{report}");
    assert_prints(&fake, &["ca", "--rotate", "--detach"], "d2\n");
}

#[test]
fn images_are_loaded_from_standard_input() {
    let fake = Fake::start();
    let archive = vec![7u8; 600_000];
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.args(["image", "load"]).env("RSWARM_SOCKET", fake.socket());
    command.stdin(std::process::Stdio::piped()).stdout(std::process::Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    std::io::Write::write_all(&mut child.stdin.take().expect("a pipe"), &archive)
        .expect("the write succeeds");
    let output = child.wait_with_output().expect("the process exits");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "Loaded image: loaded:600000\n");
    let output = rswarm(fake.socket(), &["image", "load", "-i", "/nonexistent/image.tar"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot read /nonexistent/image.tar"));
}

#[test]
fn completions_are_printed_for_each_shell() {
    let fake = Fake::start();
    for shell in ["bash", "zsh", "fish"] {
        let output = rswarm(fake.socket(), &["completion", shell]);
        assert!(String::from_utf8_lossy(&output.stdout).contains("rswarm"), "{shell}");
    }
}

#[test]
fn a_closed_stdout_is_not_an_error() {
    let fake = Fake::start();
    let mut command = Command::new(env!("CARGO_BIN_EXE_rswarm"));
    command.args(["completion", "bash"]).env("RSWARM_SOCKET", fake.socket());
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output =
        command.stdout(writer).stderr(std::process::Stdio::piped()).output().expect("the process is running");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn image_commands_print_the_same_as_dockers() {
    let fake = Fake::start();
    expect![[r#"
        IMAGE          CREATED   CREATED BY   SIZE      COMMENT
        abababababab   N/A       CMD x        0B
        <missing>      N/A       COPY x /     1.5MB
        --- stderr
        --- exit 0
    "#]]
    .assert_eq(&transcript(&fake, &["image", "history", "web:1"]));
    let format = "{{.Os}}/{{.Architecture}} {{.Config.Cmd}} {{.Size}} {{.RootFS.Layers}}";
    assert_prints(
        &fake,
        &["image", "inspect", "--format", format, "web:1"],
        "linux/amd64 [/x] 2000000 [sha256:aa]\n",
    );
    expect![[r"
        --- stderr
        Error: no image `nosuch` on this machine
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["image", "inspect", "nosuch"]));
    assert_prints(
        &fake,
        &["inspect", "--type", "image", "--format", "{{.Architecture}}", "web:1"],
        "amd64\n",
    );
    expect![[r"
        Deleted Images:
        untagged: web:1
        deleted: sha256:ab

        Total reclaimed space: 3MB
        --- stderr
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["image", "prune", "-af", "--filter", "until=24h"]));
    expect![[r#"
        --- stderr
        Error: cannot prompt for confirmation: standard input is not a terminal
          help: use --force to skip the prompt
        --- exit 2
    "#]]
    .assert_eq(&transcript(&fake, &["image", "prune"]));
    expect![[r"
        The push refers to repository [lan:5000/web]
        1: digest: sha256:cd size: 700
        --- stderr
        aaaa: Pushed
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["image", "push", "lan:5000/web:1"]));
    expect![[r"
        archive of web:1,db--- stderr
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["image", "save", "web:1", "db"]));
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("x.tar");
    let output = rswarm(fake.socket(), &["image", "save", "-o", path.to_str().expect("text"), "broken"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(std::fs::read_dir(directory.path()).expect("a directory").count(), 0, "nothing half written");
}

#[test]
fn login_and_logout_report_their_outcome() {
    let fake = Fake::start();
    expect![[r"
        Login Succeeded
        --- stderr
        Warning: using --password is insecure; use --password-stdin
        --- exit 0
    "]]
    .assert_eq(&transcript(&fake, &["login", "-u", "alice", "-p", "secret", "lan:5000"]));
    expect![[r"
        --- stderr
        Error: cannot log in: it says: incorrect username or password
        --- exit 1
    "]]
    .assert_eq(&transcript(&fake, &["login", "-u", "alice", "--password-stdin", "lan:5000"]));
    assert_prints(&fake, &["logout", "lan:5000"], "Removing login credentials for lan:5000\n");
    assert_prints(&fake, &["logout"], "Not logged in to docker.io\n");
}

#[test]
fn a_write_in_a_namespace_never_reaches_a_daemon_that_would_ignore_the_namespace() {
    let fake = Fake::start();
    let text = transcript(&fake, &["update", "--task-history-limit", "3", "--namespace", "shop"]);
    assert!(text.contains("too old for namespaces") && text.ends_with("exit 1\n"), "{text}");
    assert_eq!(fake.take_cluster_update(), None);
}
