//! Stack commands: waiting for several services, and errors in Compose files.

use super::{Fake, transcript};

fn deploy(text: &str, options: &[&str]) -> String {
    let fake = Fake::start();
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("compose.yaml");
    std::fs::write(&file, text).expect("a file");
    let file = file.to_str().expect("a UTF-8 path");
    transcript(&fake, &[&["stack", "deploy", "-c", file][..], options, &["shop"]].concat())
}

#[test]
fn a_service_that_fails_does_not_hide_the_others() {
    let file = "services:\n  web: {image: rswarm/demo}\n  broken: {image: rswarm/demo}\n";
    let output = deploy(file, &[]);
    for part in [
        "service web created\n",
        "web: converged, 2 of 2 tasks running (",
        "  broken.1  failed on n1: exited with 3: no such table\n",
        "Error: `broken` failed to converge (task broken.1): exited with 3: no such table\n",
        "--- exit 3\n",
    ] {
        assert!(output.contains(part), "`{part}` is not in {output}");
    }
    assert!(deploy(file, &["--detach"]).ends_with("--- stderr\n--- exit 0\n"));
}

#[test]
fn a_canary_that_fails_during_the_wait_for_another_service_fails_the_deployment() {
    let output = deploy("services:\n  fickle: {image: rswarm/demo}\n  web: {image: rswarm/demo}\n", &[]);
    assert!(output.contains("`fickle` was rolled back") && output.ends_with("--- exit 4\n"), "{output}");
}

#[test]
fn waiting_for_a_stack_stops_at_the_timeout() {
    let file = "services:\n  stuck: {image: rswarm/demo}\n  web: {image: rswarm/demo}\n";
    let output = deploy(file, &["--timeout", "2s"]);
    assert!(
        output.contains("Error: `stuck` has not converged after 2s; task stuck.1 is pending"),
        "{output}"
    );
    assert!(output.contains("web: converged") && output.ends_with("--- exit 6\n"), "{output}");
}

#[test]
fn all_errors_in_a_file_are_reported_with_line_numbers() {
    let file = "services:\n  web:\n    image: rswarm/demo\n    colour: red\n    size: 3\n";
    let output = deploy(file, &[]);
    for part in
        ["compose.yaml:4: services.web.colour: ", "compose.yaml:5: services.web.size: ", "--- exit 1\n"]
    {
        assert!(output.contains(part), "`{part}` is not in {output}");
    }
}
