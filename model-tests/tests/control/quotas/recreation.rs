//! A namespace with the name of a removed one.

use super::{act, cluster, configure};
use rswarm_control::admission::host_access::snapshots_visible_since;
use rswarm_control::model::AccessRole;
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::access::{Caller, unmasked_view};

#[test]
fn a_namespace_does_not_inherit_events_or_node_backups() {
    let mut world = cluster(&[]);
    let before = world.state.cluster_time();
    act(&mut world, "shop", NamespaceAction::Remove).expect("it is empty");
    let removed = world.state.applied_index();
    act(&mut world, "shop", NamespaceAction::Create(Box::default())).expect("a free name");
    let created_at = world.state.namespace_created_at("shop");
    assert!(created_at > before);
    configure(&mut world, |it| (it.created_index, it.created_at) = (0, before));

    let ann = Caller::user("ann", AccessRole::Admin, "shop");
    let root = Caller::root();
    let sees_old_events = |caller| {
        unmasked_view(&world.state, caller)
            .events()
            .any(|it| it.name.starts_with("shop/") && it.index <= removed)
    };
    assert_eq!([&ann, &root].map(sees_old_events), [false, true]);
    let since = |caller| snapshots_visible_since(&world.state, caller, "shop/data", "node:n1").0;
    assert_eq!([&ann, &root].map(since), [created_at.0, 0]);
}
