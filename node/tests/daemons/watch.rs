//! What a client learns while it waits for a service.

use crate::sandbox::Sandbox;
use crate::teams::{call_as, enable_api, token};
use rswarm_proto::v1 as pb;

#[test]
fn an_automatic_rollback_that_exposes_a_route_says_so() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let run = |command: &str| node.rswarm(&command.split(' ').collect::<Vec<_>>());
    run("service create --name web --http a.test --update-failure-action rollback rswarm/demo").success();

    // The sandbox shortens the default monitor period, so that the update could complete before its task exits.
    let routes = "--http-rm a.test --http-add a.test,allow=::1";
    let update = run(&format!("service update {routes} --update-monitor 30s --args invalid web"));
    for output in [update.err, run("status").out] {
        assert!(output.contains("a.test is now served without allow"), "{output}");
    }
}

#[test]
fn a_viewer_who_watches_a_service_sees_no_health_check_output() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    enable_api(&node);
    // The check fails with an error that quotes its argument.
    let create = r#"service create -d --name web --health-cmd ["/rswarm","hunter2"] --health-interval 200ms
        --health-retries 1 --restart-condition none rswarm/demo"#;
    node.rswarm(&create.split_whitespace().collect::<Vec<_>>()).success();
    node.until("the check has failed", |node| {
        let tasks = node.rswarm(&["service", "ps", "--no-trunc", "web"]).out;
        tasks.contains("Failed") && tasks.contains("hunter2")
    });

    for (role, is_visible) in [("viewer", false), ("operator", true)] {
        let messages = call_as(&node, &token(&node, role, "default"), async |mut client| {
            let request = pb::WatchServiceRequest { service: "web".into(), ..Default::default() };
            let mut stream = client.control.watch_service(request).await.expect("it is allowed").into_inner();
            let progress = stream.message().await.expect("no error").expect("a first message");
            progress.tasks.into_iter().map(|task| task.message).chain([progress.message]).collect::<String>()
        });
        assert!(messages.contains("unhealthy container"), "{role}: {messages}");
        assert_eq!(messages.contains("hunter2"), is_visible, "{role}: {messages}");
    }
}
