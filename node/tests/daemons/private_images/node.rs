//! A node's containers, volumes, uploads and status, as the users of namespaces see them.

use rswarm_client::Client;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::task_action_request::What;
use tonic::Code;

use super::{User, users};
use crate::sandbox::Sandbox;
use crate::teams::call_as;

impl User<'_> {
    fn call<T: Send>(&self, action: impl AsyncFnOnce(Client) -> T + Send) -> T {
        call_as(self.node, self.token.as_ref().expect("a token"), action)
    }

    fn containers(&self) -> pb::ListContainersResponse {
        let request = pb::ListContainersRequest { usage: true, ..Default::default() };
        self.call(async |mut client| client.containers.list_containers(request).await.unwrap().into_inner())
    }

    fn act_on(&self, task: &str, what: What) -> Code {
        let commit = Some(pb::CommitOptions { tag: "planted:1".into(), ..Default::default() });
        let request =
            pb::TaskActionRequest { task: task.into(), what: what.into(), commit, ..Default::default() };
        self.call(async |mut client| {
            client.containers.ask(request).await.map_or_else(|it| it.code(), |_| Code::Ok)
        })
    }
}

#[test]
fn a_node_shows_and_changes_only_the_callers_objects() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let [admin, shop, blog] = users(&node);
    let viewer = User::new(&node, "viewer", "shop");
    shop.run("service create --name planted -e COLOR=ultramarine rswarm/demo").success();
    shop.create("planted-stuck", "--constraint node.labels.a==b rswarm/demo").success();
    admin.run("service create --name shop/agent --cap-add NET_ADMIN rswarm/demo").success();
    let listed = viewer.containers().containers;
    assert!(listed.len() == 2 && !format!("{listed:?}").contains("ultramarine"));
    assert!(format!("{:?}", shop.containers()).contains("ultramarine"));
    let [web, agent] =
        ["planted.1", "agent.1"].map(|name| &listed.iter().find(|it| it.name.ends_with(name)).unwrap().task);
    for (user, task, what, expected) in [
        (&viewer, web, What::Top, Code::Ok),
        (&viewer, web, What::Pause, Code::PermissionDenied),
        (&blog, web, What::Top, Code::NotFound),
        (&blog, &format!("shop/{web}"), What::Top, Code::NotFound),
        (&shop, agent, What::Commit, Code::PermissionDenied),
        (&shop, web, What::Commit, Code::Ok),
    ] {
        assert_eq!(user.act_on(task, what), expected, "{what:?}");
    }
    assert_eq!([&shop, &admin].map(|user| user.run("image inspect planted:1").code), [0, 1]);

    admin.run("namespace update shop --quota volumes=1").success();
    let directory = sandbox.directory.path().display();
    shop.run(&format!("volume create -o type=none -o o=bind -o device={directory} host"))
        .rejected(1, &["host-volume"]);
    shop.run("volume create planted").success();
    shop.run("volume create second").rejected(1, &["quota"]);
    let manifest = rswarm_containers::upload::Manifest::default().encode();
    let upload = pb::UploadName { digest: rswarm_containers::upload::digest(&manifest) };
    shop.call(async |mut client| {
        client.uploads.put_manifest(pb::UploadManifest { manifest: manifest.into() }).await.unwrap();
        client.uploads.get_manifest(upload.clone()).await.unwrap();
    });
    node.until("status shows the waiting task", |_| viewer.run("status").out.contains("planted-stuck"));
    let seen = blog.call(async |mut client| {
        assert_eq!(client.uploads.get_manifest(upload).await.unwrap_err().code(), Code::NotFound);
        let removal = pb::RemoveVolumeRequest { name: "shop/planted".into(), force: true };
        assert_eq!(client.local.remove_volume(removal).await.unwrap_err().code(), Code::PermissionDenied);
        let volumes = client.local.list_volumes(pb::ListVolumesRequest::default()).await.unwrap();
        let mut events = client.containers.watch_activity(pb::WatchActivityRequest::default()).await.unwrap();
        format!("{:?}", (volumes, events.get_mut().message().await.unwrap(), client.status().await.unwrap()))
    }) + &format!("{:?}", blog.containers());
    assert!(!seen.contains("planted") && !seen.contains("shop"), "{seen}");
}
