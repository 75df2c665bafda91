//! Runs the commands of the tutorial and the how-to guides, as a reader would, and compares their output with the page.
//!
//! The conventions that a page must follow are described under "The manual" in `docs/testing.md`.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{iter, thread};

use anyhow::{Context as _, Result, bail, ensure};
use rswarm_chaos::git_server::GitServer;

use crate::cluster::{Cluster, eventually, unjoined_nodes};

/// The first lines that mark a block which cannot run on a lab.
const SKIP_MARKERS: [&str; 3] = ["# Needs a real server", "# Needs a registry", "# Needs Docker"];
/// Guides that change nodes or need a healthy cluster. They run in turn, after the others have run concurrently.
const EXCLUSIVE: [&str; 2] = ["maintenance.md", "production.md"];
/// How many guides run at once. With more, debug daemons miss their deadlines on a small machine.
const READERS: usize = 4;
/// How a page names a git repository, for which the test starts a server.
const REPOSITORY: &str = "https://git.example.org/ops/stacks.git --token-file token";
/// Read-only commands, which are retried until the cluster has caught up.
const READ_ONLY_COMMANDS: [&str; 6] = ["curl", "logs", "ls", "ps", "status", "why"];
/// How the pages abbreviate a join token.
const TOKEN: &str = "RSWTKN-1-…";
/// Stands in for `ssh`. Commands for the laptop run on n1, which is also where they log in.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
[ "$2" = n1 ] || exit 255
shift 2
cd / && exec "$@"
"#;

#[test]
fn the_tutorial_and_the_guides_work_as_written() {
    let summary = fs::read_to_string(docs().join("SUMMARY.md")).expect("the table of contents");
    let (exclusive, concurrent): (Vec<_>, Vec<_>) =
        guides(&summary).into_iter().partition(|page| EXCLUSIVE.contains(page));
    assert!(exclusive.len() == EXCLUSIVE.len() && !concurrent.is_empty(), "{exclusive:?}, {concurrent:?}");
    unjoined_nodes("manual", 3, |cluster| {
        // Otherwise `init` or `join` would start a second daemon, in the host's state directory.
        for node in ["n1", "n2", "n3"] {
            let is_listening = || Ok(cluster.lab.node(node).rswarm(&["image", "ls"])?.code == 0);
            eventually("the daemon is listening", 20, is_listening)?;
        }
        // A file that this process has written cannot be run while another thread's fork holds it open.
        fs::write(cluster.lab.directory().join("ssh"), SSH)?;
        run(cluster, "n1", cluster.lab.directory(), "install -D ssh laptop/ssh", &[])?;
        run_page(cluster, "tutorial.md")?;
        let unread = Mutex::new(concurrent.clone());
        let next_page = || unread.lock().expect("no reader panics with the lock").pop();
        let read = || iter::from_fn(next_page).try_for_each(|page| run_page(cluster, page));
        thread::scope(|scope| {
            let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(read)).collect();
            readers.into_iter().try_for_each(|reader| reader.join().expect("a page causes no panic"))
        })?;
        exclusive.iter().try_for_each(|page| run_page(cluster, page))
    });
}

#[test]
fn pages_are_split_into_files_and_commands() {
    let page = "```yaml\n# a.yaml\nb: c\n```\n```sh\n# Needs a registry.\nd\n```\n\
                ```console\nn2$ e \\\n  f\ng\n$ h\n```\n```sh\n# a comment\ni\n```\n";
    let command = |node: &str, line: &str, output: &[&str]| Step::Command {
        node: node.into(),
        line: line.into(),
        output: output.iter().map(ToString::to_string).collect(),
    };
    let expected = [
        Step::File { name: "a.yaml".into(), text: "# a.yaml\nb: c\n".into() },
        command("n2", "e   f", &["g"]),
        command("n1", "h", &[]),
        command("n1", "i", &[]),
    ];
    assert_eq!(steps(page).expect("a valid page"), expected);
    assert!(steps("```sh\n# Needs luck.\na\n```\n").is_err());
    assert!(steps("```console\na\n```\n").is_err());
}

#[test]
fn output_may_differ_only_in_numbers_ages_and_omissions() {
    for (documented, printed, expected) in [
        ("web.1  n1  Running 5 seconds ago", "web.2 n3 Running Less than a second ago", true),
        ("web: converged …", "web: converged, 1 task running", false),
        ("web: converged, …", "web: converged, 1 task running", true),
        ("a2 is … down", "b3 is still down", true),
        ("web.1 Running", "web.1 Failed", false),
        ("web.1 Running", "web.1 Running (unhealthy)", false),
    ] {
        assert_eq!(matches(&stable_words(documented), &stable_words(printed)), expected, "{documented}");
    }
}

/// Something that a page tells its reader to do.
#[derive(Debug, PartialEq)]
enum Step {
    File { name: String, text: String },
    Command { node: String, line: String, output: Vec<String> },
}

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// The pages in the how-to part of the table of contents.
fn guides(summary: &str) -> Vec<&str> {
    let part = summary.lines().skip_while(|line| *line != "# How-to guides").skip(1);
    let entries = part.take_while(|line| !line.starts_with('#'));
    entries.filter_map(|line| line.split_once("](")?.1.strip_suffix(')')).collect()
}

/// Carries out the steps of a page, in a directory of its own.
fn run_page(cluster: &Cluster, page: &str) -> Result<()> {
    let directory = cluster.lab.directory().join(page);
    fs::create_dir_all(&directory)?;
    let first = cluster.address("n1")?.to_string();
    let mut token = String::new();
    let mut text = fs::read_to_string(docs().join(page))?;
    let mut _server = None;
    if text.contains(REPOSITORY) {
        if !GitServer::is_available() {
            rswarm_testing::skip_missing_program!("docs/{page} needs git");
            return Ok(());
        }
        let server = serve_repository(cluster)?;
        text = text.replace(REPOSITORY, &format!("{} --insecure --name stacks", server.url()));
        _server = Some(server);
    }
    for step in steps(&text).with_context(|| format!("docs/{page}"))? {
        match step {
            Step::File { name, text } => fs::write(directory.join(name), text)?,
            Step::Command { node, line, output } => {
                let command = line.replace("192.0.2.1", &first).replace(TOKEN, &token);
                let mut attempt = || {
                    let printed = run(cluster, &node, &directory, &command, &output)?;
                    if let Some(word) = printed.split_whitespace().find(|word| word.starts_with("RSWTKN-")) {
                        word.clone_into(&mut token);
                    }
                    Ok(true)
                };
                let result = if line.split_whitespace().any(|word| READ_ONLY_COMMANDS.contains(&word)) {
                    eventually("it prints what the page shows", 10, attempt).map(drop)
                } else {
                    attempt().map(drop)
                };
                result.with_context(|| format!("docs/{page}: {line}"))?;
            }
        }
    }
    Ok(())
}

/// Serves a repository with one stack, on this machine's address in the lab's network.
fn serve_repository(cluster: &Cluster) -> Result<GitServer> {
    let route = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    route.connect((cluster.address("n1")?, 80))?;
    let server = GitServer::serve(TcpListener::bind((route.local_addr()?.ip(), 0))?)?;
    server.commit(&[("synced/compose.yaml", "services:\n  web:\n    image: rswarm/demo\n")])?;
    Ok(server)
}

/// Runs a command, which must print every line that the page shows, and fail only if the page shows an error.
fn run(cluster: &Cluster, node: &str, directory: &Path, line: &str, documented: &[String]) -> Result<String> {
    let script =
        format!(r#"export PATH="$0/../laptop:$PATH" XDG_CACHE_HOME="$0/../laptop"; cd "$0" && {line}"#);
    let directory = directory.to_string_lossy();
    let result = cluster.lab.node(node).exec(&["bash", "-o", "pipefail", "-c", &script, &directory])?;
    let printed = format!("{}\n{}", result.stdout, result.stderr);
    let should_fail = documented.iter().any(|line| line.starts_with("Error:"));
    ensure!((result.code != 0) == should_fail, "it exits with {}:\n{printed}", result.code);
    for line in documented {
        let words = stable_words(line);
        let is_printed = printed.lines().any(|printed| matches(&words, &stable_words(printed)));
        ensure!(is_printed, "the page shows `{line}`, but the output is:\n{printed}");
    }
    Ok(printed)
}

/// The files and commands in the code blocks of a page.
fn steps(page: &str) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').context("a code block without lines")?;
        let first = text.lines().next().unwrap_or_default();
        if first.starts_with("# Needs") {
            ensure!(
                SKIP_MARKERS.iter().any(|mark| first.starts_with(mark)),
                "`{first}` is none of {SKIP_MARKERS:?}"
            );
        } else if let ("yaml" | "dockerfile", Some(name)) = (language, first.strip_prefix("# ")) {
            steps.push(Step::File { name: name.into(), text: text.into() });
        } else if ["sh", "console"].contains(&language) {
            steps.extend(commands(text, language == "console")?);
        }
    }
    Ok(steps)
}

/// The commands of a script, or of a transcript with prompts and output.
fn commands(block: &str, has_prompts: bool) -> Result<Vec<Step>> {
    let mut commands = Vec::new();
    for line in block.replace("\\\n", "").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let prompt = line.split_once("$ ").filter(|(node, _)| node.chars().all(char::is_alphanumeric));
        match (if has_prompts { prompt } else { Some(("", line)) }, commands.last_mut()) {
            (Some((node, line)), _) => {
                let node = if ["", "laptop"].contains(&node) { "n1" } else { node };
                commands.push(Step::Command { node: node.into(), line: line.into(), output: Vec::new() });
            }
            (None, Some(Step::Command { output, .. })) => output.push(line.into()),
            (None, _) => bail!("`{line}` has no prompt and follows no command"),
        }
    }
    Ok(commands)
}

/// The words of a line that are the same in every run, so no IDs, node names, numbers or ages.
fn stable_words(line: &str) -> Vec<&str> {
    const AGES: [&str; 8] = ["less", "than", "about", "a", "second", "seconds", "minute", "minutes"];
    let is_age = |word: &str| AGES.contains(&word.trim_matches(['(', ')', ';']).to_lowercase().as_str());
    line.split_whitespace()
        .filter(|word| !word.contains(|c: char| c.is_ascii_digit()) && !is_age(word))
        .collect()
}

/// Whether the words are equal, where `…` stands for any number of words.
fn matches(documented: &[&str], printed: &[&str]) -> bool {
    match documented.split_first() {
        None => printed.is_empty(),
        Some((&"…", rest)) => (0..=printed.len()).any(|skipped| matches(rest, &printed[skipped..])),
        Some((word, rest)) => printed.first() == Some(word) && matches(rest, &printed[1..]),
    }
}
