//! What a client learns while it waits for a service.

use crate::sandbox::Sandbox;

#[test]
fn an_automatic_rollback_that_exposes_a_route_says_so() {
    let Some(sandbox) = Sandbox::open() else { return };
    let node = sandbox.manager("n1");
    let run = |command: &str| node.rswarm(&command.split(' ').collect::<Vec<_>>());
    run("service create --name web --http a.test --update-failure-action rollback rswarm/demo").success();

    let update = run("service update --http-rm a.test --http-add a.test,allow=::1 --args invalid web");
    for output in [update.err, run("status").out] {
        assert!(output.contains("a.test is now served without allow"), "{output}");
    }
}
