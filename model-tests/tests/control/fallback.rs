//! Stuck and paused updates in a simulated cluster.

use crate::canary::Web;
use rswarm_control::admission::{NodeUpdate, Request};
use rswarm_control::leader::rollout::Stage;
use rswarm_control::model::*;
use rswarm_model_tests::world::spec;
use std::sync::Arc;

const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StartFirst, UpdateOrder::StopFirst];

/// A service with the update settings of a Deployment.
fn deployment(image: &str, replicas: u32, order: UpdateOrder) -> Web {
    let mut spec = spec("web", replicas, image);
    spec.update.order = order;
    spec.update.max_failure_permille = 1000;
    spec.update.monitor = Default::default();
    Arc::make_mut(&mut spec.task).restart.in_place = true;
    let mut web = Web::create(spec);
    web.run(10);
    web
}

fn evict(web: &mut Web, task: &Task) {
    web.0
        .submit(&Request::EvictTask { service: "web".into(), task: task.id, respects_budget: false })
        .unwrap();
    web.run(15);
}

fn pause(web: &mut Web, paused: bool) {
    let mut spec = web.service().spec.clone();
    spec.update.paused = paused;
    let request = Request::UpdateService { service: "web".into(), version: None, spec, networks: Vec::new() };
    web.0.submit(&request).unwrap();
}

#[test]
fn old_tasks_of_a_stuck_update_are_replaced_from_the_stable_revision() {
    for (order, replicas) in [(ORDERS[0], 1), (ORDERS[0], 3), (ORDERS[1], 3)] {
        for (image, seconds) in [("missing", 20), ("broken", 20), ("checked", 20), ("missing", 700)] {
            let mut web = deployment("slow", replicas, order);
            let case = format!("{order:?} {replicas} {image} {seconds}");
            web.update(&format!("image={image}"), |_| ()).unwrap();
            web.0.run_coarsely(std::time::Duration::from_secs(seconds));
            let healthy = web.slots();
            assert_eq!(
                web.serving().len() as u32,
                replicas - u32::from(order == ORDERS[1] && image != "missing"),
                "{case}"
            );
            for task in web.serving() {
                evict(&mut web, &task);
                assert_eq!(web.slots(), healthy, "{case}: eviction");
            }
            let leader = web.0.state.nodes().find(|it| it.role == Role::Manager).unwrap().id;
            if let Some(node) = web.serving().iter().filter_map(|it| it.node).find(|it| *it != leader) {
                web.0.power_off(node);
                web.run(60);
                assert_eq!(web.slots(), healthy, "{case}: node loss");
            }
            web.update("image=v2", |_| ()).unwrap();
            web.run(60);
            assert_eq!(web.slots().matches("v2").count() as u32, replicas, "{case}");
            assert_eq!(web.stage(), Stage::Succeeded, "{case}");
        }
    }
}

#[test]
fn a_drain_moves_the_old_tasks_of_a_stuck_update_without_a_gap() {
    for image in ["missing", "checked"] {
        let mut web = deployment("slow", 3, UpdateOrder::StartFirst);
        web.update(&format!("image={image}"), |_| ()).unwrap();
        web.run(10);
        for index in [0, 2] {
            let node = web.serving()[index].node.unwrap();
            let set = |web: &mut Web, availability| {
                let update = NodeUpdate {
                    node: node.to_string(),
                    availability: Some(availability),
                    ..NodeUpdate::default()
                };
                web.0.submit(&Request::UpdateNode(update)).unwrap();
            };
            set(&mut web, Availability::Drain);
            for _ in 0..20 {
                web.run(1);
                assert!(web.serving().len() >= 3, "{image}: {}", web.slots());
            }
            assert_eq!(web.slots(), "1:slow 2:slow 3:slow", "{image}");
            assert!(web.serving().iter().all(|it| it.node != Some(node)), "{image}");
            set(&mut web, Availability::Active);
        }
    }
}

#[test]
fn scaling_up_a_stuck_update_adds_stable_tasks() {
    let mut web = deployment("slow", 1, UpdateOrder::StartFirst);
    web.update("image=missing", |_| ()).unwrap();
    web.run(10);
    web.update("replicas=3", |_| ()).unwrap();
    web.run(20);
    assert_eq!(web.slots(), "1:slow 2:slow 3:slow");
}

#[test]
fn a_stable_revision_that_does_not_work_never_holds_up_its_correction() {
    for order in ORDERS {
        for image in ["missing", "broken", "checked"] {
            let mut web = deployment(image, 3, order);
            web.update("image=v2", |_| ()).unwrap();
            web.run(10);
            assert_eq!(web.slots(), "1:v2 2:v2 3:v2", "{order:?} {image}");
        }
    }
}

#[test]
fn a_paused_service_scales_and_heals_but_updates_only_when_it_is_resumed() {
    for order in ORDERS {
        let mut web = deployment("v1", 2, order);
        pause(&mut web, true);
        web.update("image=v2", |_| ()).unwrap();
        web.update("image=v3 replicas=3", |_| ()).unwrap();
        web.0.run_coarsely(std::time::Duration::from_secs(700));
        let task = web.serving().remove(0);
        evict(&mut web, &task);
        assert_eq!(web.slots(), "1:v1 2:v1 3:v1", "{order:?}");
        pause(&mut web, false);
        web.run(20);
        assert_eq!((web.slots().as_str(), web.stage()), ("1:v3 2:v3 3:v3", Stage::Succeeded), "{order:?}");
    }
}

#[test]
fn other_services_replace_old_tasks_from_the_last_good_revision_while_their_update_is_paused() {
    for (order, image, left) in [
        (UpdateOrder::StopFirst, "missing", 3),
        (UpdateOrder::StopFirst, "broken", 2),
        (UpdateOrder::StartFirst, "missing", 3),
        (UpdateOrder::StartFirst, "broken", 3),
    ] {
        let case = format!("{order:?} {image}");
        let mut spec = spec("web", 3, "v1");
        spec.update.order = order;
        let mut web = Web::create(spec);
        web.run(10);
        web.update(&format!("image={image}"), |_| ()).unwrap();
        web.run(20);
        let old_tasks = |web: &Web| web.slots().matches("v1").count();
        assert_eq!(old_tasks(&web), left, "{case}");

        for task in web.serving() {
            evict(&mut web, &task);
            assert_eq!(old_tasks(&web), left, "{case}: eviction");
        }
        let leader = web.0.state.nodes().find(|node| node.role == Role::Manager).unwrap().id;
        let node = web.serving().iter().filter_map(|task| task.node).find(|node| *node != leader).unwrap();
        web.0.power_off(node);
        web.run(60);
        assert_eq!(old_tasks(&web), left, "{case}: node loss");

        web.update("image=v2", |_| ()).unwrap();
        web.run(60);
        assert_eq!(web.slots(), "1:v2 2:v2 3:v2", "{case}");
    }
}
