//! Builds by editors.

use super::{User, users};
use crate::image_kit::registry::Registry;
use crate::sandbox::{CommandOutput, Sandbox, cluster};

impl User<'_> {
    pub(super) fn build(&self, flags: &str, dockerfile: &str) -> CommandOutput {
        let path = self.write("context/Dockerfile", dockerfile);
        self.run(&format!("build {flags} {}", path.trim_end_matches("Dockerfile")))
    }
}

#[test]
fn a_build_reaches_neither_the_host_nor_another_namespace() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(Registry::start).unwrap();
    let [admin, shop, blog] = users(&node);
    let address = registry.address;
    let base = admin.write("base.tar", rswarm_bench::host_image::archive("base:latest", "sh").unwrap());
    admin.run(&format!("image load -i {base}")).success();
    blog.run(&format!("secret create key {}", blog.write("key", "planted"))).success();
    let download = format!("ADD http://{address}/v2/ /file");
    let reads_secret = "RUN --mount=type=secret,id=key,required :";
    for (flags, instruction, reason) in [
        ("--network host", "RUN :", "host-network"),
        ("--allow network.host", "RUN --network=host :", "host-network"),
        ("--ulimit rtprio=1", "RUN :", "process-priority"),
        ("--memory 100000g", "RUN :", "cluster admin"),
        ("--cgroup-parent builds", "RUN :", "cgroup-parent"),
        ("", "RUN --security=insecure :", "insecure"),
        ("", "RUN --device=example.test/gpu :", "device"),
        ("", &download, "host-address"),
        ("--secret id=key,from=cluster", reads_secret, "has no secret"),
        ("--secret id=key,from=cluster,src=blog/key", reads_secret, "editor role in namespace blog"),
    ] {
        let output = shop.build(flags, &format!("FROM base\n{instruction}"));
        assert!(output.code != 0 && output.err.contains(reason), "{output}");
    }
    assert_eq!(registry.requests("/v2/"), [""; 0]);
    admin
        .run("namespace update blog --allow-host-access host-network --allow-host-access host-address")
        .success();
    blog.build(
        "--network host --secret id=key,from=cluster",
        &format!("FROM base\n{download}\n{reads_secret}"),
    )
    .success();

    let cached = "FROM base\nENV COLOR=planted\nRUN --mount=type=cache,target=/cache";
    shop.build(&format!("-t {address}/app"), &format!("{cached} echo >/cache/file")).success();
    let finds_file = |user: &User| user.build("", &format!("{cached} test -e /cache/file")).code == 0;
    assert_eq!([&shop, &blog, &admin].map(finds_file), [true, false, false]);
    let finds_base = |user: &User| user.build("", &format!("FROM {address}/app")).code == 0;
    assert_eq!([&shop, &blog, &admin].map(finds_base), [true, false, false]);
    let inspected = User::new(&node, "viewer", "shop").run(&format!("image inspect {address}/app")).success();
    assert!(inspected.contains("COLOR=***") && !inspected.contains("planted"), "{inspected}");
}

#[test]
fn an_editor_builds_and_deploys_a_project_through_a_follower() {
    let Some(sandbox) = Sandbox::open() else { return };
    let nodes = cluster(&sandbox, 2, 1);
    let registry = sandbox.netns.run(Registry::start).unwrap();
    let [admin, shop, blog] = users(&nodes[1]);
    admin.write("Dockerfile", "FROM rswarm/demo\nCOPY Dockerfile /");
    admin.write("site/index.html", "hello");
    let service = format!(
        "build: ., image: '{}/built', volumes: ['./site:/site:ro'], deploy: {{mode: global}}",
        registry.address
    );
    let file = admin.write("compose.yaml", format!("services: {{web: {{{service}}}}}"));
    // The second namespace uploads the same files.
    for user in [&shop, &blog] {
        assert!(!user.run("image ls").success().contains("built"));
        user.run(&format!("compose -f {file} up -d --build")).success();
        admin.node.until("all tasks run", |_| user.run("service ls").out.contains("3/3"));
    }
    assert!(nodes.iter().all(|node| !node.rswarm(&["image", "ls"]).success().contains("built")));
}
