//! What a user sees when a build fails.

use std::net::Ipv4Addr;

use rswarm_containers::image::Digest;

use super::project::assert_failed;
use super::{Project, on_manager, serve_http};

#[test]
fn a_failure_names_its_cause_and_place() {
    on_manager(&[
        mistakes_are_reported_with_their_line,
        a_missing_space_before_the_context_is_suggested,
        a_failed_step_shows_its_last_lines_and_exit_code,
        the_debug_shell_has_the_files_and_variables_of_the_failed_step,
        a_wrong_checksum_reports_both_digests,
        run_for_a_foreign_platform_is_rejected_before_any_step,
    ]);
}

fn mistakes_are_reported_with_their_line(project: &Project<'_>) {
    for (instruction, expected) in [
        ("COPY. /app", "COPY . /app"),
        ("COPY missing /", "missing"),
        ("COPY --chown=stranger Dockerfile /", "stranger"),
        ("RUN --mount=type=secret,id=npm,required true", "--secret"),
        ("RUN --mount=type=ssh,required true", "--ssh"),
    ] {
        assert_failed(
            &project.try_build("", &format!("FROM base\n\n{instruction}")),
            &["Dockerfile:3", expected],
        );
    }
    project.write(".dockerignore", "a\n!\n");
    assert_failed(&project.try_build("", "FROM base\nCOPY . /"), &[".dockerignore:2"]);
}

fn a_missing_space_before_the_context_is_suggested(project: &Project<'_>) {
    assert_failed(&project.sh("rswarm build -t friendlyhello."), &["context", "friendlyhello ."]);
}

fn a_failed_step_shows_its_last_lines_and_exit_code(project: &Project<'_>) {
    let dockerfile = "FROM base\nRUN seq -f %0999g 5000; seq -f line-%g. 30; exit 7";
    let quiet = project.try_build("--quiet", dockerfile);
    assert_failed(&quiet, &["Dockerfile:2", "code 7", "line-11.", "line-30."]);
    assert!(!quiet.err.contains("line-10.") && quiet.out.is_empty(), "{quiet}");
    let plain = project.try_build("", dockerfile);
    assert_eq!(plain.err.lines().filter(|line| line.len() >= 999).count(), 5000, "the whole log is shown");
}

fn the_debug_shell_has_the_files_and_variables_of_the_failed_step(project: &Project<'_>) {
    project.write("Dockerfile", "FROM base\nWORKDIR /src\nENV MODE=debug\nRUN echo half >result; exit 3");
    let output = project.sh("echo 'echo $PWD $MODE $(cat result)' | rswarm build --shell -t debugged .");
    assert_failed(&output, &["code 3"]);
    assert!(output.to_string().contains("/src debug half"), "{output}");
    assert_failed(&project.sh("rswarm image inspect debugged"), &["debugged"]);
}

fn a_wrong_checksum_reports_both_digests(project: &Project<'_>) {
    let port = serve_http(project.node.sandbox, Ipv4Addr::LOCALHOST, "download");
    let dockerfile = |digest| format!("FROM scratch\nADD --checksum={digest} http://127.0.0.1:{port}/file /");
    let actual = Digest::compute(b"download");
    let wrong = Digest::compute(b"other");
    assert_failed(&project.try_build("", &dockerfile(&wrong)), &[actual.hex(), wrong.hex()]);
    project.build("", &dockerfile(&actual));
    let image = project.image();
    assert_eq!((image.text("file"), image.files["file"].mode), ("download", 0o600));
}

fn run_for_a_foreign_platform_is_rejected_before_any_step(project: &Project<'_>) {
    let cross = "FROM --platform=$BUILDPLATFORM base AS native
        ARG TARGETARCH
        RUN echo $TARGETARCH >arch
        FROM scratch
        COPY --from=native arch /";
    if !std::path::Path::new("/proc/sys/fs/binfmt_misc/qemu-s390x").exists() {
        let output = project.try_build("--platform linux/s390x", &format!("{cross}\nRUN true"));
        assert_failed(&output, &["Dockerfile:6", "linux/s390x", "QEMU"]);
        assert!(!output.err.contains("[native"), "{output}");
    }
    project.build("--platform linux/s390x", cross);
    let image = project.image();
    assert_eq!((image.text("arch"), image.config["architecture"].as_str()), ("s390x\n", Some("s390x")));
}
