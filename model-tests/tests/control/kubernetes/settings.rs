//! Kubernetes objects add to a namespace's native limits and roles, and never replace them.

use super::*;
use rswarm_control::model::{AccountKind, Grant, Namespace, QuotaResource};
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::accounts::{AccountAction, AccountOperation};

fn pod_quota(pods: u32) -> String {
    object("v1", "ResourceQuota", "limits", &format!("spec: {{hard: {{pods: '{pods}'}}}}"))
}

fn group_binding(role: &str) -> String {
    let fields =
        format!("subjects: [{{kind: Group, name: dev}}], roleRef: {{kind: ClusterRole, name: {role}}}");
    object("rbac.authorization.k8s.io/v1", "RoleBinding", role, &fields)
}

impl Cluster {
    fn set_task_quota(&mut self, tasks: u64) -> Result<(), String> {
        let mut namespace = Namespace::clone(&self.state.namespace_or_default("default"));
        namespace.quota.insert("tasks".into(), tasks);
        self.send_as(
            &Caller::root(),
            Request::ChangeNamespace {
                name: "default".into(),
                action: NamespaceAction::Update(namespace.into()),
            },
        )
    }

    fn task_quota(&self) -> Option<u64> {
        self.state.namespace_or_default("default").limit(QuotaResource::Tasks)
    }

    fn group_role(&self) -> Option<AccessRole> {
        self.state.account("group:dev")?.grants.iter().map(|grant| grant.role).max()
    }

    fn change_group(&mut self, operation: AccountOperation) {
        self.send(Request::ChangeAccounts(AccountAction::new(
            operation,
            &Caller::root().identity,
            self.wall_time(),
        )));
    }
}

#[test]
fn the_strictest_quota_applies_and_the_native_one_outlasts_the_object() {
    let mut cluster = Cluster::new();
    cluster.set_task_quota(5).unwrap();
    for (pods, expected) in [(9, 5), (3, 3)] {
        cluster.write(api(&pod_quota(pods)));
        assert_eq!(cluster.task_quota(), Some(expected));
    }
    assert!(cluster.set_task_quota(7).unwrap_err().contains("would still apply"));
    cluster.write(deletion_of(&pod_quota(3)));
    assert_eq!(cluster.task_quota(), Some(5));
}

#[test]
fn the_widest_role_applies_and_a_revocation_reaches_its_binding() {
    let mut cluster = Cluster::new();
    let kind = AccountKind::Group;
    cluster.change_group(AccountOperation::Grant {
        kind,
        name: "dev".into(),
        grant: Grant::new(AccessRole::Operator, "default"),
    });
    cluster.write(api(&(group_binding("view") + &group_binding("edit"))));
    assert_eq!(cluster.group_role(), Some(AccessRole::Editor));

    cluster.change_group(AccountOperation::Revoke {
        kind,
        name: "dev".into(),
        grant: Grant::new(AccessRole::Editor, "default"),
    });
    assert_eq!(cluster.column("RoleBinding", "metadata.name"), "view");
    cluster.write(deletion_of(&group_binding("view")));
    assert_eq!(cluster.group_role(), Some(AccessRole::Operator));
}

#[test]
fn an_upgrade_attributes_equal_settings_to_their_objects() {
    for native in [None, Some(9)] {
        let mut cluster = Cluster(World::init(7, "m1", Availability::Active, NOW));
        cluster.tick();
        cluster.write(api(&(pod_quota(3) + &group_binding("edit"))));
        native.into_iter().for_each(|tasks| cluster.set_task_quota(tasks).unwrap());
        cluster.upgrade(level::LATEST);
        cluster.settle();
        cluster.follow_up(0);
        assert_eq!(
            (cluster.task_quota(), cluster.group_role()),
            (native.or(Some(3)), Some(AccessRole::Editor))
        );

        cluster.write(deletion_of(&pod_quota(3)));
        cluster.write(deletion_of(&group_binding("edit")));
        assert_eq!((cluster.task_quota(), cluster.group_role()), (native, None));
    }
}

#[test]
fn native_isolation_outlasts_default_deny_policies() {
    #[derive(Debug)]
    enum Step {
        Isolate(bool),
        Apply(&'static str),
        Delete(&'static str),
    }
    use Step::{Apply, Delete, Isolate};

    let cases: [(&[Step], bool); 7] = [
        (&[Apply("a")], true),
        (&[Apply("a"), Apply("b"), Delete("a"), Delete("b")], false),
        (&[Isolate(true), Apply("a"), Delete("a")], true),
        (&[Apply("a"), Isolate(true), Apply("a"), Delete("a")], true),
        (&[Isolate(true), Apply("a"), Apply("b"), Delete("a"), Delete("b")], true),
        (&[Isolate(true), Apply("a"), Isolate(false), Delete("a")], false),
        (&[Isolate(true), Apply("a"), Delete("a"), Isolate(false), Apply("a"), Delete("a")], false),
    ];
    let policy = |name| object("networking.k8s.io/v1", "NetworkPolicy", name, "spec: {podSelector: {}}");
    for (steps, expected) in cases {
        let mut cluster = Cluster::new();
        for step in steps {
            match *step {
                Isolate(isolated) => {
                    cluster.send(Request::UpdateNetwork { network: "default".into(), isolated })
                }
                Apply(name) => _ = cluster.write(api(&policy(name))),
                Delete(name) => _ = cluster.write(deletion_of(&policy(name))),
            }
        }
        assert_eq!(cluster.state.network_by_name("default").unwrap().isolated, expected, "{steps:?}");
    }
}

#[test]
fn an_exceeded_quota_points_to_what_sets_it() {
    for (pods, expected) in [(9, "rswarm namespace update"), (4, "raise the ResourceQuota")] {
        let mut cluster = Cluster::new();
        cluster.set_task_quota(5).unwrap();
        cluster.write(api(&(pod_quota(pods) + &deployment("web", PLAIN))));

        let scale = Request::ScaleService { service: "web".into(), replicas: 6 };
        let error = cluster.send_as(&Caller::root(), scale).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
