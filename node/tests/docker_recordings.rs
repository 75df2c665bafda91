//! Replays recorded exchanges between the Docker CLI and a real engine against a daemon. The recordings are not part of
//! this repository: `RSWARM_DOCKER_RECORDINGS` names their directory. The containers need busybox to be installed.

#[path = "docker_recordings/comparison.rs"]
mod comparison;
#[path = "docker_recordings/image.rs"]
mod image;
#[path = "docker_recordings/recording.rs"]
mod recording;
#[path = "docker_recordings/replay.rs"]
mod replay;
mod sandbox;

use recording::Recording;
use replay::Replay;
use sandbox::{Node, Sandbox, cluster};
use serde_json::Value as Json;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Commands whose output may differ from the recording, and why.
const OUTPUT_EXCEPTIONS: &[(&str, &str)] = &[
    ("version", "it describes the machine and the parts of Docker's engine"),
    ("info", "it describes the machine and the parts of Docker's engine"),
    ("join-token-q", "another token"),
    ("swarm-ca", "another certificate"),
    ("node-ls", "another version"),
    ("node-inspect", "JSON, which the other test compares"),
    ("network-inspect", "JSON, which the other test compares"),
    ("task-inspect", "JSON, which the other test compares"),
    ("inspect-after-rollback", "JSON, which the other test compares"),
    ("inspect-paused", "JSON, which the other test compares"),
    ("service-update-image", "the number of progress lines depends on timing"),
    ("service-rollback", "the number of progress lines depends on timing"),
    ("service-ps", "tasks start during the test"),
    ("service-ps-job", "the recorded engine gave one task of a job no number"),
    ("service-logs", "the tasks' lines interleave"),
    ("node-ps-running", "the recordings lack commands that replaced tasks"),
    ("ps-service-filter", "the containers are of another age"),
    ("ps-pending", "the reason is worded differently"),
    ("ps-nores", "the reason is worded differently"),
    ("ps-drained", "the recordings lack commands that replaced tasks"),
    ("stack-config", "it names the files of the recorded machine"),
    ("stack-ps", "tasks start during the test"),
    ("stack-services", "tasks start during the test"),
    ("stack-deploy", "the Docker CLI uses a random order"),
    ("stack-deploy-change", "the Docker CLI uses a random order"),
    ("stack-rm", "the objects have another order"),
    ("images", "another image"),
    ("network-ls", "Docker's engine has networks of its own"),
    ("system-df", "another image"),
    ("psq", "the recorded engine had containers of other commands"),
    ("stats", "another load"),
];

/// Loads the recordings, or reports a skip and returns `None` if they or their prerequisites are missing.
fn recordings() -> Option<Vec<Recording>> {
    let Some(directory) = std::env::var_os("RSWARM_DOCKER_RECORDINGS").map(PathBuf::from) else {
        rswarm_testing::skip_missing_program!(
            "RSWARM_DOCKER_RECORDINGS does not say where the recordings are"
        );
        return None;
    };
    if image::busybox().is_none() {
        rswarm_testing::skip_missing_program!("busybox is not installed");
        return None;
    }
    Some(recording::all(&directory))
}

/// Gives a node the images that the recorded commands run.
fn load_images(node: &Node<'_>) {
    let path = node.sandbox.path("box.tar");
    for version in ["1", "2"] {
        fs::write(&path, image::archive(&format!("127.0.0.1:5000/box:{version}"))).expect("a file");
        node.rswarm(&["image", "load", "-i", path.to_str().expect("a UTF-8 path")]).success();
    }
}

#[test]
fn recorded_requests_get_the_same_responses_as_from_docker() {
    let Some(recordings) = recordings() else { return };
    let Some(sandbox) = Sandbox::open_with_default_periods() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    load_images(&nodes[0]);
    let mut replay = Replay::new(&nodes[0], &recordings);
    let mut found = Vec::new();
    for recording in &recordings {
        replay.prepare(recording);
        let mut differences = Vec::new();
        for exchange in &recording.exchanges {
            replay.request(exchange, &mut differences);
        }
        found.extend(differences.iter().map(|difference| format!("{}: {difference}", recording.title)));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_docker_command_does_what_was_recorded() {
    let Some(recordings) = recordings() else { return };
    if Command::new("docker").arg("--version").output().is_err() {
        rswarm_testing::skip_missing_program!("the docker command is not installed");
        return;
    }
    let Some(sandbox) = Sandbox::open_with_default_periods() else { return };
    let nodes = cluster(&sandbox, 1, 0);
    load_images(&nodes[0]);
    write_stack(&sandbox, &recordings);
    let mut replay = Replay::new(&nodes[0], &recordings);
    let hostname = replay.call("GET", "/info", &Json::Null).1["Name"].as_str().expect("a name").to_owned();
    let mut found = Vec::new();
    for recording in &recordings {
        replay.prepare(recording);
        // The first requests only read. Their responses contain the IDs that the command may refer to.
        for exchange in recording.exchanges.iter().take_while(|exchange| exchange.method != "POST") {
            if exchange.method == "GET" {
                replay.request(exchange, &mut Vec::new());
            }
        }
        let own = |word: &String| {
            if word == "vm" { Some(hostname.clone()) } else { replay.ids.translate_arg(word) }
        };
        let Some(words) = recording.args.iter().map(own).collect::<Option<Vec<String>>>() else {
            continue;
        };
        let (code, output) = docker(&replay, &words, &recording.input);
        let may_differ = OUTPUT_EXCEPTIONS.iter().any(|(title, _)| *title == recording.title);
        let [recorded, own] = [&recording.output, &output].map(|text| normalize(text, &hostname));
        if code != Some(recording.code) || (!may_differ && recorded != own) {
            found.push(format!("docker {words:?}: exit {code:?}, not {}\n{output}", recording.code));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The exit code and the output of a Docker command, which is killed on timeout.
fn docker(replay: &Replay<'_, '_>, words: &[String], input: &str) -> (Option<i64>, String) {
    let mut command = Command::new("timeout");
    command
        .args(["300", "docker", "--host"])
        .arg(format!("unix://{}", replay.socket().display()))
        .args(words);
    command.current_dir(replay.node.sandbox.directory.path());
    // The settings of the user who runs the test have no influence.
    command.env("DOCKER_CONFIG", replay.node.sandbox.path("docker"));
    command.env_remove("DOCKER_CONTEXT").env_remove("DOCKER_HOST");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut child = command.spawn().expect("the process is running");
    // A command that reads no input may have exited already.
    let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("the process exits");
    (output.status.code().map(i64::from), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Writes the recorded stack file, with files of its own.
fn write_stack(sandbox: &Sandbox, recordings: &[Recording]) {
    let rendered = recordings.iter().find(|recording| recording.title == "stack-config").expect("a stack");
    let mut text = String::new();
    for line in
        rendered.output.lines().filter(|line| !line.contains("env_file:") && !line.contains("- web.env"))
    {
        let line =
            line.split_once("file: ").map_or(line.to_owned(), |(indent, _)| format!("{indent}file: ./file"));
        text.push_str(&line);
        text.push('\n');
    }
    fs::write(sandbox.path("full-stack.yml"), text).expect("a file");
    fs::write(sandbox.path("file"), "listen 80\n").expect("a file");
}

/// The lines of an output without ids, times and widths of columns.
fn normalize(output: &str, hostname: &str) -> Vec<String> {
    const TIMES: [&str; 11] =
        ["Less", "About", "than", "a", "an", "second", "seconds", "minute", "minutes", "hour", "ago"];
    let is_time = |word: &str| {
        TIMES.contains(&word) || word.bytes().all(|byte| byte.is_ascii_digit() || b"-+:.".contains(&byte))
    };
    let is_id = |part: &str| {
        part.len() >= 12
            && part.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
            && part.bytes().any(|byte| byte.is_ascii_digit())
    };
    let mut lines = Vec::new();
    for line in output.lines() {
        // Newer Docker CLIs print the IDs of a service's networks instead of their names.
        let line = if line.starts_with("Networks: ") { "Networks:" } else { line };
        let mut words = Vec::new();
        for word in line.split_whitespace().filter(|word| !is_time(word)) {
            let parts = word.split(['.', '@', ':']).map(|part| match part {
                part if part == hostname => "vm",
                part if is_id(part) => "ID",
                part => part,
            });
            words.push(parts.collect::<Vec<_>>().join("."));
        }
        if !words.is_empty() {
            lines.push(words.join(" "));
        }
    }
    lines
}
