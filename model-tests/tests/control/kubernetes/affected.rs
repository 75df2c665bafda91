//! Which workloads a write deploys besides those that it submits.

use super::*;
use rswarm_control::model::{Allow, Manifest, ServiceSpec};

const READER: &str = "containers: [{name: app, image: app, envFrom: [{configMapRef: {name: conf}}]}]";

fn policy(peer: &str) -> String {
    let spec =
        format!("spec: {{podSelector: {{matchLabels: {{app: web}}}}, ingress: [{{from: [{{{peer}}}]}}]}}");
    object("networking.k8s.io/v1", "NetworkPolicy", "guard", &spec)
}

fn local_policy() -> String {
    policy("podSelector: {}")
}

impl Cluster {
    /// Stores the fingerprints that a leader of 0.2.0 would have left.
    fn store_legacy_fingerprints(&mut self) {
        let rewrite = |manifest: &Arc<Manifest>| {
            let fingerprint = if manifest.revisions.is_empty() { String::new() } else { "5e".repeat(32) };
            Change::PutManifest(Box::new(Manifest { fingerprint, ..Manifest::clone(manifest) }))
        };
        self.commit(self.state.manifests().map(rewrite).collect());
    }

    /// Gives `web` a template that its manifest does not translate to, as another version of the translator would.
    fn alter_template(&mut self) {
        self.update_natively(|spec| {
            Arc::make_mut(&mut spec.task).containers[0].args = vec!["altered".into()]
        });
    }

    fn update_natively(&mut self, change: impl FnOnce(&mut ServiceSpec)) {
        let mut spec = self.service("web").spec.clone();
        change(&mut spec);
        self.submit(&Request::UpdateService {
            service: "web".into(),
            version: None,
            spec,
            networks: Vec::new(),
        });
    }

    fn clients(&self) -> Vec<String> {
        self.service("web").spec.endpoint.allow.iter().map(|entry| entry.from.clone()).collect()
    }

    fn change_stack(&mut self, request: Request) {
        let request = self.prepare(&Caller::root(), request).unwrap();
        // Another request is committed between planning and admission.
        self.write(api(&object("v1", "Namespace", "other", "spec: {}")));
        self.submit(&request);
    }
}

#[test]
fn writes_after_an_upgrade_replace_no_task_of_another_workload() {
    let mut cluster = Cluster::new();
    cluster.write(api(&deployment("web", PLAIN)));
    cluster.alter_template();
    cluster.store_legacy_fingerprints();
    let before = cluster.service("web");

    cluster.write(api(&config_map("one")));
    cluster.write(Write { may_defer: true, ..api(&config_map("two")) });
    cluster.follow_up(2);
    assert_eq!(cluster.service("web"), before);

    cluster.write(api(&local_policy()));
    assert_eq!(cluster.clients(), ["(none)", "*"]);
    assert_eq!(cluster.service("web").spec.task, before.spec.task);
}

#[test]
fn a_deferred_rollout_starts_whichever_version_deferred_it() {
    for is_inherited in [false, true] {
        let mut cluster = Cluster::new();
        cluster.write(api(&(deployment("web", READER) + &config_map("one"))));
        cluster.write(Write { may_defer: true, ..api(&config_map("one, added: two")) });
        assert_eq!(cluster.service("web").revision, 1);
        if is_inherited {
            cluster.store_legacy_fingerprints();
        }

        cluster.follow_up(2);
        assert_eq!(cluster.service("web").revision, 2);
        assert!(!cluster.write(api(&deployment("web", READER))), "the workload is up to date");
    }
}

#[test]
fn applying_a_policy_again_drops_a_client_that_another_namespace_has_deleted() {
    let in_team = |write| Write { namespace: "team".into(), ..write };
    let client = deployment("client", PLAIN);
    let policy = policy("namespaceSelector: {}, podSelector: {matchLabels: {app: client}}");
    let mut cluster = Cluster::new();
    cluster.write(in_team(api(&(object("v1", "Namespace", "team", "spec: {}") + &client))));
    cluster.write(api(&(deployment("web", PLAIN) + &policy)));
    cluster
        .write_as(&Caller::user("ann", AccessRole::Editor, "team"), in_team(deletion_of(&client)))
        .unwrap();
    assert_eq!(cluster.clients(), ["(none)", "team/client"]);

    assert!(cluster.write(api(&policy)));
    assert_eq!(cluster.clients(), ["(none)"]);
    assert!(!cluster.write(api(&policy)));
}

#[test]
fn an_unrelated_write_keeps_a_client_that_was_allowed_natively() {
    let mut cluster = Cluster::new();
    cluster.write(api(&(deployment("web", PLAIN) + &local_policy())));
    let client = Allow { from: "team/client".into(), port: None, tasks: None };
    cluster.update_natively(|spec| spec.endpoint.allow.push(client));

    cluster.write(api(&config_map("one")));
    assert_eq!(cluster.clients(), ["(none)", "*", "team/client"]);
}

#[test]
fn a_rollback_keeps_the_policy_of_another_owner_and_creates_one_release() {
    let web = deployment("web", PLAIN);
    let mut cluster = Cluster::new();
    cluster.write(stack(&web));
    cluster.write(stack(&web.replace("image: app", "image: new")));
    cluster.write(api(&local_policy()));
    let releases = cluster.state.releases().count();

    cluster.change_stack(Request::RollbackSet { owner: "shop".into(), to: Some(1) });
    assert_eq!(cluster.service("web").spec.task.containers[0].image, "app");
    assert_eq!(cluster.clients(), ["(none)", "*"]);
    let created = cluster.state.releases().skip(releases).map(|release| release.rollback_to);
    assert_eq!(Vec::from_iter(created), [Some(1)]);
}

#[test]
fn a_rollback_marks_a_workload_whose_config_map_is_gone_as_blocked() {
    let mut cluster = Cluster::new();
    cluster.write(api(&config_map("one")));
    cluster.write(stack(&deployment("web", READER)));
    cluster.write(stack(&deployment("web", PLAIN)));
    cluster.write(deletion_of(&config_map("one")));

    cluster.change_stack(Request::RollbackSet { owner: "shop".into(), to: Some(1) });
    let manifest = cluster.state.manifest("default", "Deployment", "web").unwrap();
    assert!(manifest.blocked.contains("conf"), "{}", manifest.blocked);
}

#[test]
fn removing_a_stack_lifts_its_policies_in_the_same_request() {
    let mut cluster = Cluster::new();
    cluster.write(api(&deployment("web", PLAIN)));
    cluster.write(stack(&local_policy()));
    assert_eq!(cluster.clients(), ["(none)", "*"]);

    cluster.change_stack(Request::RemoveSet { owner: "shop".into() });
    assert_eq!(cluster.clients(), [""; 0]);
}
