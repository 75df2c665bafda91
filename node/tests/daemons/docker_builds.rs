//! Builds and commits through the Docker API: with plain HTTP, and with Docker's clients if they are installed.

use crate::docker_api::{assert_rejected, call_ok, call_with_bytes, get, socket};
use crate::sandbox::{Node, Sandbox, cluster};
use serde_json::{Value as Json, json};
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// With a fixed time, builds agree without the help of the cache.
const DOCKERFILE: &str = "ARG SOURCE_DATE_EPOCH=1\nFROM scratch\nCOPY . /\n";
const FILES: [(&str, &str); 3] =
    [("Dockerfile", DOCKERFILE), (".dockerignore", "Dockerfile\n*.log\n"), ("a", "one")];

/// A tar archive of these files and hard links.
fn archive(files: &[(&str, &str)], links: &[(&str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let header = |name: &str, size: usize| {
        let mut header = tar::Header::new_gnu();
        // `set_path` would reject `..`.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_size(size as u64);
        header.set_mode(0o644);
        header.set_mtime(1000);
        header.set_cksum();
        header
    };
    for (name, content) in files {
        archive.append(&header(name, content.len()), content.as_bytes()).unwrap();
    }
    for (name, target) in links {
        let mut header = header(name, 0);
        header.set_entry_type(tar::EntryType::Link);
        archive.append_link(&mut header, name, target).unwrap();
    }
    archive.into_inner().unwrap()
}

/// A directory with [`FILES`], and `b` as a hard link to `a`.
fn project(sandbox: &Sandbox) -> PathBuf {
    let directory = sandbox.path("app");
    fs::create_dir(&directory).unwrap();
    for (name, content) in FILES {
        fs::write(directory.join(name), content).unwrap();
        fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o644)).unwrap();
    }
    fs::hard_link(directory.join("a"), directory.join("b")).unwrap();
    directory
}

fn build(node: &Node<'_>, query: &str, context: &[u8]) -> (u16, String) {
    let (status, body) = call_with_bytes(node, "POST", &format!("/build?{query}"), context);
    (status, String::from_utf8(body).unwrap())
}

/// Builds with rswarm's own CLI, and returns the image's ID.
fn build_natively(node: &Node<'_>, directory: &Path) -> String {
    node.rswarm(&["build", "-t", "native", directory.to_str().unwrap()]).success();
    get(node, "/images/native/json")["Id"].as_str().unwrap().to_owned()
}

#[test]
fn a_classic_build_equals_a_native_one_and_its_cache_can_be_pruned() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.daemon("n1");
    let id = build_natively(node, &project(&sandbox));
    let cache = || get(node, "/system/df")["BuildCacheUsage"]["TotalSize"].clone();
    assert_ne!(cache(), 0);
    assert_eq!(
        call_ok(node, "POST", "/build/prune?reserved-space=999999999", &Json::Null)["SpaceReclaimed"],
        0
    );
    node.until("the cache is empty", |node| {
        call_ok(node, "POST", "/build/prune", &Json::Null);
        cache() == 0
    });

    let context = archive(&FILES, &[("b", "a")]);
    let (_, output) = build(node, "t=app:1&cachefrom=null&cpushares=0", &context);
    assert!(output.contains(&format!("Successfully built {}\\n", &id[7..19])), "{output}");
    assert_eq!(get(node, "/images/app:1/json")["Id"], id);

    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&context).unwrap();
    let (_, quiet) = build(node, "q=1", &gzip.finish().unwrap());
    let lines: Vec<Json> = quiet.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines, [json!({ "aux": { "ID": id } }), json!({ "stream": format!("{id}\n") })]);
}

#[test]
fn a_classic_build_explains_bad_input_and_unsupported_options() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &sandbox.daemon("n1");
    let valid = || archive(&FILES, &[]);
    let step = |step| archive(&[("Dockerfile", &format!("FROM scratch\n{step}")), FILES[1]], &[]);
    for (query, context, expected, detail) in [
        ("squash=1", valid(), 501, "--squash"),
        ("remote=http://127.0.0.1:9/app.git", valid(), 501, "a URL"),
        ("platform=linux/amd64,linux/arm64", valid(), 501, "several platforms"),
        ("dockerfile=Other", valid(), 400, "cannot find the Dockerfile `Other`"),
        ("", valid()[..520].to_vec(), 400, "cannot read the build context"),
        ("", valid()[..512 + DOCKERFILE.len()].to_vec(), 200, "Successfully built"),
        ("", archive(&[("../x", "")], &[]), 400, "outside the build context"),
        ("", archive(&FILES, &[("b", "/etc/passwd")]), 400, "has no target"),
        ("", step("COPY Dockerfile /"), 200, r#""error":"Dockerfile:2: "#),
        ("", step("ADD http://127.0.0.1:9/app.git /"), 200, "ADD of a Git repository"),
    ] {
        let (status, output) = build(node, query, &context);
        assert!(status == expected && output.contains(detail), "{detail}: {status} {output}");
    }
}

#[test]
fn a_container_is_committed_with_changes() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = &cluster(&sandbox, 1, 0)[0];
    node.rswarm(&["service", "create", "--detach", "--name", "web", "rswarm/demo"]).success();
    node.until("its task runs", |node| get(node, "/containers/json")[0]["State"] == "running");
    let path = "/commit?container=web.1&repo=saved&tag=1&author=ann&changes=LABEL+a%3Db";
    let id = call_ok(node, "POST", path, &json!({ "Cmd": null }))["Id"].clone();
    let image = get(node, "/images/saved:1/json");
    assert_eq!(
        json!([image["Id"], image["Author"], image["Config"]["Labels"]["a"]]),
        json!([id, "ann", "b"])
    );
    assert_rejected(node, "POST", path, &json!({ "Cmd": ["sh"] }), 501, "changes");
    assert_rejected(node, "POST", "/commit?container=other", &Json::Null, 404, "other");
}

/// Links the clients into a configuration directory. Returns `None` if one is not installed.
fn install_clients(sandbox: &Sandbox) -> Option<PathBuf> {
    let plugins = sandbox.path("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/libexec/docker/cli-plugins";
    for name in ["docker", "docker-buildx", "docker-compose"] {
        let Some(program) = std::env::split_paths(&path).map(|at| at.join(name)).find(|at| at.exists())
        else {
            rswarm_testing::skip_missing_program!("{name} is not installed");
            return None;
        };
        symlink(program, plugins.join(name)).unwrap();
    }
    Some(sandbox.path("docker"))
}

#[test]
fn dockers_clients_build_the_same_image_as_rswarm() {
    let Some(sandbox) = Sandbox::open() else { return };
    let Some(config) = install_clients(&sandbox) else { return };
    let node = &sandbox.daemon("n1");
    let app = project(&sandbox);
    let run = |script: &str, succeeds: bool| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec 2>&1; {script}")]).current_dir(&app).env_clear();
        shell.env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", &config);
        shell.env("DOCKER_CONFIG", &config).env("DOCKER_HOST", format!("unix://{}", socket(node).display()));
        let output = sandbox.netns.run(|| shell.output()).unwrap().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.success(), succeeds, "{script}: {text}");
        text
    };
    // More files and bytes than are requested at once.
    run(
        "mkdir d; for i in $(seq 200); do seq $i > d/é$i; done; seq 800000 > d/é5x; ln -s a c; chmod 4755 a; echo > x.log",
        true,
    );
    let id = build_natively(node, &app);
    for script in [
        "docker builder prune -f && docker buildx build --load -q .",
        "docker build -f - --iidfile id.log . < Dockerfile 2> err.log && cat id.log",
        "DOCKER_BUILDKIT=0 docker build -q .",
    ] {
        let output = run(script, true);
        assert!(output.trim_end().ends_with(&id), "{script}: {output}");
    }
    let edited = run("echo new > d/é1; docker build .", true);
    assert!(edited.contains("upload 1 file"), "{edited}");

    // Compose adds labels, so only the layers are equal.
    fs::write(app.join("compose.yaml"), "services: {one: {build: .}, two: {build: .}}").unwrap();
    // Compose runs bake, but rejects builds of buildx that have no version number. Both targets share one session.
    run("docker buildx bake --set two.tags=app-two && DOCKER_BUILDKIT=0 docker compose build one", true);
    let layers = |image: &str| get(node, &format!("/images/{image}/json"))["RootFS"].clone();
    let native = layers(&build_natively(node, &app));
    assert_eq!([&layers("app-one"), &layers("app-two")], [&native; 2]);

    let server = sandbox.netns.run(|| std::net::TcpListener::bind("127.0.0.1:0")).unwrap().unwrap();
    let url = format!("http://{}", server.local_addr().unwrap());
    for (script, succeeds, expected) in [
        ("tar -cz . | docker build -", true, "writing image"),
        (
            "printf 'FROM scratch\\nCOPY --from=x é2 /' | docker build --build-context x=d -",
            true,
            "writing image",
        ),
        ("docker buildx ls", true, "running"),
        ("docker buildx du --verbose", true, "source.local"),
        (&format!("docker build {url}/app.git"), false, "a URL as the build context"),
        (&format!("docker build {url}/app.tar"), false, "a URL as the build context"),
        ("docker build -o ../out .", false, "the output type `local`"),
        ("docker build --cache-to type=inline .", false, "exporting a build cache"),
        ("printf 'FROM scratch\\nCOPY x.log /' | docker build -f - .", false, ">>> COPY x.log /"),
    ] {
        let output = run(script, succeeds);
        assert!(output.contains(expected), "{script}: {output}");
    }
}
