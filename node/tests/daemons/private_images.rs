//! The images, registry logins and other node-local objects of namespaces.

mod builds;
mod node;

use std::fs;

use crate::image_kit::registry::{Auth, Registry};
use crate::image_kit::{Layer, docker_archive};
use crate::sandbox::{CommandOutput, Node, Sandbox};
use crate::teams::{enable_api, rswarm_as, token};

/// A client with a token, or the cluster admin on the node's socket.
struct User<'a> {
    node: &'a Node<'a>,
    token: Option<String>,
}

impl<'a> User<'a> {
    fn new(node: &'a Node<'a>, role: &str, namespace: &str) -> Self {
        Self { node, token: Some(token(node, role, namespace)) }
    }

    fn run(&self, line: &str) -> CommandOutput {
        let args: Vec<_> = line.split_whitespace().collect();
        self.token
            .as_ref()
            .map_or_else(|| self.node.rswarm(&args), |token| rswarm_as(self.node, token, &args))
    }

    /// Writes a file, and returns its path.
    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.node.sandbox.path("project").join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, bytes)).unwrap();
        path.display().to_string()
    }

    /// Loads an image, and returns its digest.
    fn load(&self, name: &str, text: &str) -> String {
        let archive =
            self.write("image.tar", docker_archive(&[name], &[Layer::new().file("what", text).end()]));
        self.run(&format!("image load -i {archive}")).success();
        self.run(&format!("image inspect --format {{{{.Digest}}}} {name}")).success().trim().to_owned()
    }

    fn create(&self, service: &str, rest: &str) -> CommandOutput {
        self.run(&format!("service create -d --restart-condition none --name {service} {rest}"))
    }

    /// Creates a service, and returns the digest of its image.
    fn deploy(&self, service: &str, rest: &str) -> String {
        self.create(service, rest).success();
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        let image = self.run(&format!("service inspect --format {format} {service}")).success();
        image.trim().split_once('@').unwrap_or_default().1.to_owned()
    }
}

/// The cluster admin, and the editors of `shop` and `blog`.
fn users<'a>(node: &'a Node<'a>) -> [User<'a>; 3] {
    enable_api(node);
    let [shop, blog] = ["shop", "blog"].map(|namespace| {
        node.rswarm(&["namespace", "create", namespace]).success();
        User::new(node, "editor", namespace)
    });
    [User { node, token: None }, shop, blog]
}

#[test]
fn an_editors_image_affects_no_other_namespace_and_no_privileged_service() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(Registry::start).unwrap();
    let [admin, shop, blog] = users(&node);
    let name = format!("{}/proxy:3", registry.address);
    let default = User::new(&node, "editor", "default");
    let of_default = default.load(&name, "default");
    assert_eq!(default.deploy("own", &name), of_default);
    admin.create("proxy", &name).rejected(1, &["no manager has it"]);

    let shared = admin.load(&name, "shared");
    let private = shop.load(&name, "shop");
    assert_eq!([&admin, &shop, &blog].map(|user| user.deploy("proxy", &name)), [&*shared, &private, &shared]);
    assert_eq!(admin.deploy("shop/edge", &format!("--replicas 0 --cap-add NET_ADMIN {name}")), shared);
    admin
        .create("shop/host", &format!("--replicas 0 --network host {name}"))
        .rejected(1, &["its private image"]);
    User::new(&node, "operator", "shop").run("service update -d --force proxy").success();

    shop.run(&format!("image tag {name} planted:1")).success();
    assert!(
        shop.run("image ls").success().contains("planted")
            && !blog.run("image ls").success().contains("planted")
    );
    for command in ["inspect ID", "tag ID mine", "rm -f ID", &format!("save -o {} ID", blog.write("out", ""))]
    {
        blog.run(&format!("image {}", command.replace(" ID", &format!(" {private}"))))
            .rejected(1, &["no image"]);
    }
    blog.create("copy", &format!("{name}@{private}")).rejected(1, &["namespace blog has no image"]);
    blog.create("unresolved", "127.0.0.1:1/app:1").rejected(1, &["namespace blog has no image"]);
    assert_ne!(blog.run(&format!("image pull {name}@{private}")).code, 0);
    admin.load("tool:1", "tool");
    blog.run("image rm -f tool:1").rejected(1, &["cluster admin"]);
    blog.run("image prune -af").success();
    shop.run("image inspect tool:1 planted:1").success();
    node.until("the load is audited", |_| admin.run("audit").out.contains("image.load"));

    admin.run("namespace create trial").success();
    let digest = User::new(&node, "editor", "trial").load("draft:1", "draft");
    admin.run(&format!("image inspect {digest}")).success();
    admin.run("namespace rm trial").success();
    node.until("its image is deleted", |_| admin.run(&format!("image inspect {digest}")).code != 0);
}

#[test]
fn an_expired_login_of_a_node_does_not_replace_the_clusters() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(Registry::start).unwrap();
    let [admin, ..] = users(&node);
    let address = registry.address;
    registry.offer("app", "1", &[Layer::new().file("what", "1").end()]);
    // u:p, and then u:q
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    admin.run(&format!("login -u u -p p {address}")).success();
    let file = node.state.join("registry-logins.json");
    let logins = std::fs::read(&file).unwrap();
    registry.require_auth(Auth::Basic("Basic dTpx".into()));
    admin.run(&format!("login --cluster -u u -p q {address}")).success();
    std::fs::write(&file, logins).unwrap();

    let output = admin.create("app", &format!("--with-registry-auth {address}/app:1"));
    assert!(output.code == 0 && output.err.contains("the cluster keeps its login"), "{output}");
    admin.run(&format!("logout {address}")).success();
    admin.run(&format!("image pull {address}/app:1")).success();
}

#[test]
fn a_namespace_uses_only_its_own_logins_and_allowed_registries() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let registry = sandbox.netns.run(Registry::start).unwrap();
    let [admin, shop, blog] = users(&node);
    let address = registry.address;
    let (digest, _) = registry.offer("app", "1", &[Layer::new().file("what", "1").end()]);
    registry.require_auth(Auth::Basic("Basic dTpw".into()));
    let name = format!("{address}/app:1");
    let pull = format!("image pull {address}/app:1");
    admin.run(&format!("login --cluster -u u -p p {address}")).success();
    shop.run(&format!("login -u u -p p {address}")).success();
    shop.run(&pull).success();
    assert_eq!([&admin, &shop].map(|user| user.deploy("app", &name)), [digest.as_str(); 2]);
    node.until("the node has the image", |_| admin.run("image ls").out.contains("/app"));

    blog.run(&pull).rejected(1, &["login"]);
    blog.create("app", &format!("--with-registry-auth {name}"))
        .rejected(1, &["UNAUTHORIZED", "log in with `rswarm login`"]);
    blog.create("pinned", &format!("{name}@{digest}")).rejected(1, &["namespace blog has no image"]);
    assert!(blog.run(&format!("logout {address}")).success().contains("Not logged in"));
    shop.run(&format!("logout {address}")).success();
    shop.run(&pull).rejected(1, &["login"]);

    admin.run(&format!("namespace update shop --allow-registry {address}/team")).success();
    shop.run(&format!("login -u u -p p {address}")).success();
    let other = format!("{address}/other:1");
    for output in [
        shop.run(&format!("image pull {other}")),
        shop.create("other", &other),
        shop.build("", &format!("FROM {other}")),
    ] {
        output.rejected(1, &["allow-registry"]);
    }
    assert_eq!(registry.requests("/other/"), [""; 0]);
}
