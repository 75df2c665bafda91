//! What a pod learns when it starts, and how workloads from before that keep their pods.

use super::workloads::Running;
use super::*;
use rswarm_control::dispatch::assignment::{self, AssignedTask};
use rswarm_control::dispatch::endpoints;
use rswarm_control::ids::TaskId;
use std::sync::Arc;

const LINKED: &str =
    "enableServiceLinks: true, containers: [{name: app, image: app, env: [{name: DB_PORT, value: '1'}]}]";

fn service(name: &str) -> String {
    object("v1", "Service", name, "spec: {selector: {app: none}, ports: [{port: 80}]}")
}

impl Running {
    fn pods(&self) -> Vec<TaskId> {
        self.live().iter().map(|task| task.id).collect()
    }

    fn newest_assigned(&self) -> Arc<AssignedTask> {
        let task = self.live().pop().unwrap();
        assignment::for_node(&self.cluster.state, task.node.unwrap()).tasks.remove(&task.id).unwrap()
    }

    fn linked_hosts(&self) -> Vec<String> {
        let task = self.newest_assigned();
        let variables = task.spec.containers[0].env.iter().chain(&task.service_links);
        variables
            .filter(|variable| variable.name.ends_with("_SERVICE_HOST"))
            .map(|host| host.value.clone())
            .collect()
    }
}

#[test]
fn services_come_and_go_without_replacing_pods_and_later_pods_get_their_links() {
    let mut running = Running::new(&(deployment("web", LINKED) + &service("early")));
    let pods = running.pods();
    running.apply(&service("late"));
    running.cluster.write(deletion_of(&service("early")));
    running.pass(10);
    assert_eq!(running.pods(), pods);

    running.delete_pod(&running.live()[0]);
    assert_eq!(running.linked_hosts(), ["late"]);
}

#[test]
fn a_workload_from_before_the_upgrade_keeps_its_pods_until_its_template_changes() {
    let mut running = Running {
        cluster: Cluster(World::init(
            7,
            rswarm_model_tests::world::BOOTSTRAP_NODE,
            Availability::Active,
            NOW,
        )),
    };
    running.apply(&(deployment("web", LINKED) + &service("early")));
    let pods = running.pods();
    running.apply(&service("during"));
    running.cluster.upgrade(level::LATEST);
    running.cluster.follow_up(10);
    running.apply(&service("late"));
    running.apply(&deployment("web", LINKED));
    running.pass(10);
    assert_eq!(running.pods(), pods);
    assert_eq!(running.linked_hosts(), ["early"]);
    assert!(!running.newest_assigned().spec.containers[0].options.one_address);

    running.apply(&deployment("web", &LINKED.replace("image: app", "image: 'app:2'")));
    running.pass(10);
    assert_eq!(running.linked_hosts(), ["during", "early", "late"]);
    assert!(running.newest_assigned().spec.containers[0].options.one_address);
}

#[test]
fn new_pods_follow_their_tag_unless_a_rollback_has_pinned_it() {
    let mut running = Running::new(&deployment("web", PLAIN));
    assert!(running.newest_assigned().may_follow_tags);

    running.apply(&deployment("web", &PLAIN.replace("private", "public")));
    running.pass(10);
    let mut world = running.cluster.clone();
    world.send(rswarm_control::admission::Request::RollbackService {
        service: "web".into(),
        version: None,
        to: None,
    });
    let mut running = Running { cluster: world };
    running.pass(10);
    let task = running.newest_assigned();
    assert!(task.spec.containers[0].options.follows_tag && !task.may_follow_tags);
}

#[test]
fn a_pods_address_is_offered_on_its_other_networks_only_if_it_is_from_the_clusters_pools() {
    let mut running = Running::new(&deployment("web", PLAIN));
    let pod = running.live().remove(0);
    let [(_, own), (shared, other)] = pod.addresses[..] else { panic!("{:?}", pod.addresses) };
    let offered = |state: &State| {
        let table = endpoints::table_for_node(state, pod.node.unwrap());
        table.networks[&shared].routes[&other].primary.map(|primary| primary.address)
    };
    assert_eq!(offered(&running.cluster.state), Some(own));

    let before = running.cluster.state.clone();
    let mut settings = before.cluster().unwrap().settings.clone();
    settings.address_pools = vec!["172.24.0.0/14".parse().unwrap()];
    running.cluster.send(Request::UpdateSettings { version: None, settings });
    assert_eq!(offered(&running.cluster.state), None);
    let deltas = endpoints::deltas_between(&before, &running.cluster.state);
    assert!(deltas.contains_key(&endpoints::DirectoryPart::Network(shared)));
}
