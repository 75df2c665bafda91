//! Who may manage a sync, and what its commits may do.

use super::*;
use rswarm_control::admission::admit_as;
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::access::{Caller, view};
use std::sync::Arc;

#[test]
fn a_commit_has_the_permissions_of_an_editor_of_one_namespace() {
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    ops.submit(&Request::ChangeNamespace {
        name: "team".into(),
        action: NamespaceAction::Create(Box::default()),
    });
    let privileged =
        shop_with("v2", |it| Arc::make_mut(&mut it.task).containers[0].options.privileged = true);
    ops.push(&[privileged, stack("team/blog", "web=v1")]).assert("failed", "v1", "privileged");
    assert_eq!((ops.sync().rejected.len(), ops.world.state.services().count()), (1, 1));
    assert!(ops.world.state.audit_records().any(|it| it.action == "stack.deploy"));
}

#[test]
fn a_second_claim_is_rejected_with_both_locations() {
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    ops.submit(&add("other"));
    let commit = Commit {
        id: "a".into(),
        stacks: vec![StackSource::new("apps", set("shop", "web=v2"))],
        ..Commit::default()
    };
    ops.world.commit(ops.world.deploy_commit("other", &commit)).unwrap();
    let why = &ops.assert("synced", "v1", "").world.state.sync("other").unwrap().rejected["apps"];
    assert!(
        why.contains("apps of https://git.test/other") && why.contains("shop of https://git.test/ops"),
        "{why}"
    );
}

#[test]
fn only_admins_add_syncs_and_they_cannot_obtain_the_token() {
    let ops = Ops::empty();
    let state = Arc::new(ops.world.state.clone());
    let now = ops.world.now;
    let admin = Caller::user("ann", AccessRole::Admin, "default");
    admit_as(&state, &admin, None, &add("new"), now).unwrap();
    for caller in
        [Caller::user("bob", AccessRole::Editor, "default"), Caller::user("eve", AccessRole::Admin, "team")]
    {
        assert!(admit_as(&state, &caller, None, &add("new"), now).is_err());
    }
    assert_eq!(view(&state, &admin).sync("ops").unwrap().secrets.token.as_ref().unwrap().0, "");
    for (spec, expected) in [
        (SyncSpec::new("https://other.test/ops.git"), "--token-file or --no-token"),
        (SyncSpec::new("https://ann:hunter2@git.test/ops.git"), "credentials"),
        (SyncSpec::new("http://git.test/ops.git"), "--insecure"),
        (SyncSpec { allows_host_addresses: true, ..ops.sync().spec.clone() }, "cluster admin"),
    ] {
        let action = SyncAction::Update { spec: Box::new(spec), secrets: SyncSecrets::default() };
        let request = Request::ChangeSync { name: "ops".into(), action };
        let error = admit_as(&state, &admin, None, &request, now).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
