//! `RUN --mount`: what a step sees, and that none of it stays in the image.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;

use super::project::assert_failed;
use super::{Project, on_manager};

#[test]
fn mounts_work_and_leave_nothing_in_the_image() {
    on_manager(&[
        a_secret_is_in_no_layer_history_or_log,
        a_setgid_program_cannot_drop_the_primary_group,
        a_cluster_secret_can_be_mounted,
        a_cache_mount_is_shared_by_id_between_builds,
        writes_to_bind_and_tmpfs_mounts_are_discarded,
        the_parent_of_a_mount_point_stays_if_it_has_files,
        the_ssh_agent_of_the_client_is_forwarded,
        a_link_at_resolv_conf_is_kept,
    ]);
}

fn a_setgid_program_cannot_drop_the_primary_group(project: &Project<'_>) {
    project.build("", "FROM base\nUSER 7:8\nRUN while read key value; do [ $key != Groups: ] || echo $value; done </proc/self/status >/tmp/groups");
    assert_eq!(project.image().text("tmp/groups"), "8\n");
}

fn a_secret_is_in_no_layer_history_or_log(project: &Project<'_>) {
    const SECRET: &str = "correct-horse-battery";
    project.write("../token", SECRET);
    let flags = "--secret id=token,src=../token";
    let dockerfile = "FROM base
        RUN --mount=type=secret,id=token --mount=type=secret,id=optional \
            echo file=$(cat /run/secrets/token); stat -c '%n %a %s' /run/secrets/* >seen
        RUN --mount=type=secret,id=token,env=TOKEN echo variable=$TOKEN >&2";
    let progress = project.build(flags, dockerfile).progress;
    assert!(progress.contains("file=***") && progress.contains("variable=***"), "{progress}");
    let image = project.image();
    assert_eq!(image.text("seen"), "/run/secrets/token 400 21\n");
    assert_eq!(image.added_paths(), ["seen"]);
    let failed = project.try_build(flags, &format!("{dockerfile}; exit 1"));
    assert_failed(&failed, &["variable=***"]);
    for text in [progress, failed.err, image.config.to_string(), project.node.log()] {
        assert!(!text.contains(SECRET), "{text}");
    }
    assert_eq!(project.sh(&format!("grep -rlF {SECRET} {}", project.node.state.display())).out, "");
}

fn a_cluster_secret_can_be_mounted(project: &Project<'_>) {
    project.sh("printf 12345678 | rswarm secret create npm -").success();
    let dockerfile = "FROM base\nUSER app\nRUN --mount=type=secret,id=npm,uid=1000,target=/key test $(cat /key) = 12345678";
    project.build("--secret id=npm,from=cluster", dockerfile);
}

fn a_cache_mount_is_shared_by_id_between_builds(project: &Project<'_>) {
    project.build("", "FROM base\nRUN --mount=type=cache,id=x,target=/a echo kept >/a/file");
    let dockerfile = "FROM base
        RUN --mount=type=cache,id=x,target=/var/cache/b,ro cp /var/cache/b/file seen && ! rm /var/cache/b/file
        USER app
        RUN --mount=type=cache,target=/a,uid=1000,sharing=locked test ! -e /a/file && echo >/a/file";
    project.build("", dockerfile);
    let image = project.image();
    assert_eq!(image.text("seen"), "kept\n");
    assert_eq!(image.added_paths(), ["seen"]);
}

fn writes_to_bind_and_tmpfs_mounts_are_discarded(project: &Project<'_>) {
    let dockerfile = "FROM base AS other
        RUN printf stage >file
        FROM base
        RUN --mount=target=/in ! rm /in/file
        RUN --mount=target=/in,rw --mount=from=other,target=/other,rw echo x >/in/file && rm /other/file
        RUN --mount=type=tmpfs,target=/a/b,size=4096 echo >/a/b/c && ! seq 9999 >/a/b/c
        RUN --mount=source=file,target=/etc/one --mount=from=other,source=file,target=/two cat /etc/one /two >seen";
    for text in ["first ", "second "] {
        project.write("file", text);
        project.build("", dockerfile);
        let image = project.image();
        assert_eq!(image.text("seen"), format!("{text}stage"));
        assert_eq!(image.added_paths(), ["seen"]);
    }
}

fn the_parent_of_a_mount_point_stays_if_it_has_files(project: &Project<'_>) {
    project.build(
        "",
        "FROM base\nRUN --mount=type=tmpfs,target=/a/b --mount=type=tmpfs,target=/tmp echo >/a/file",
    );
    let image = project.image();
    assert_eq!(image.added_paths(), ["a", "a/file"]);
    assert_eq!((image.files["a"].mode, image.files["tmp"].mode), (0o755, 0o1777));
}

fn the_ssh_agent_of_the_client_is_forwarded(project: &Project<'_>) {
    let agent = UnixListener::bind(project.home.join("agent")).unwrap();
    std::thread::spawn(move || {
        for mut client in agent.incoming().flatten() {
            let mut request = [0; 5];
            while client.read_exact(&mut request).is_ok() && request == [0, 0, 0, 1, 11] {
                client.write_all(b"\0\0\0\x05\x0ckeys").unwrap();
            }
        }
    });
    project.add_probe();
    project.write("Dockerfile", "FROM base\nRUN --mount=type=ssh --mount=target=/in /in/probe agent >seen");
    project.sh("SSH_AUTH_SOCK=$HOME/agent rswarm build --ssh default -t app .").success();
    let image = project.image();
    assert_eq!(image.text("seen"), "\x0ckeys");
    assert_eq!(image.added_paths(), ["seen"]);
}

fn a_link_at_resolv_conf_is_kept(project: &Project<'_>) {
    project.sh("mkdir etc; ln -s ../run/resolver etc/resolv.conf").success();
    project.build("", "FROM base\nCOPY etc /etc\nRUN test -s /etc/resolv.conf && echo >/etc/new");
    let image = project.image();
    assert_eq!(image.text("etc/resolv.conf"), "../run/resolver");
    assert_eq!(image.below("etc"), ["group", "new", "passwd", "resolv.conf"]);
}
