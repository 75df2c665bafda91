//! Ordered services, in a simulated cluster.

use crate::canary::Web;
use crate::scenarios::described;
use rswarm_control::leader::rollout::Stage;
use rswarm_control::model::*;
use rswarm_model_tests::world::{STEP, spec};

fn create(image: &str, ordering: SlotOrdering) -> Web {
    let mut spec = described(&["create", "web", "volume=data-{{.Task.Slot}}"], spec("web", 3, image));
    spec.strategy.get_or_insert_default().ordering = Some(ordering);
    Web::create(spec)
}

fn running(image: &str) -> Web {
    let mut web = create(image, SlotOrdering::default());
    web.run(20);
    web
}

/// The successive sets of serving tasks during 40 s.
fn steps(web: &mut Web) -> Vec<String> {
    let mut steps = Vec::new();
    for _ in 0..800 {
        web.0.step(STEP);
        steps.push(web.slots());
    }
    steps.dedup();
    steps
}

fn cut_power(web: &mut Web) {
    let nodes = ["n1", "n2", "n3"].map(|name| web.0.node_named(name));
    nodes.iter().for_each(|node| web.0.power_off(*node));
    web.run(2);
    nodes.iter().for_each(|node| web.0.power_on(*node));
}

#[test]
fn slots_start_in_order_but_restart_together() {
    let mut web = create("slow", SlotOrdering::default());
    assert_eq!(steps(&mut web), ["", "1:slow", "1:slow 2:slow", "1:slow 2:slow 3:slow"]);
    cut_power(&mut web);
    assert_eq!(steps(&mut web), ["", "1:slow 2:slow 3:slow"]);
}

#[test]
fn parallel_slots_start_together() {
    let mut web = create("slow", SlotOrdering { first_slot: 0, parallel: true, update_from_slot: 0 });
    assert_eq!(steps(&mut web), ["", "0:slow 1:slow 2:slow"]);
}

#[test]
fn slots_are_updated_and_removed_from_the_highest_down() {
    let mut web = running("v1");
    web.update("image=slow", |_| ()).unwrap();
    let expected = ["1:v1 2:v1", "1:v1 2:v1 3:slow", "1:v1 3:slow", "2:slow 3:slow", "1:slow 2:slow 3:slow"];
    assert_eq!(steps(&mut web), expected);
    let mut web = running("lingers");
    web.update("replicas=0", |_| ()).unwrap();
    assert_eq!(steps(&mut web), ["1:lingers 2:lingers", "1:lingers", ""]);
}

#[test]
fn a_broken_update_stays_in_its_slot_until_it_is_corrected() {
    for image in ["broken", "missing", "checked"] {
        let mut web = running("v1");
        web.update(&format!("image={image}"), |_| ()).unwrap();
        web.run(20);
        cut_power(&mut web);
        web.run(20);
        assert_eq!(web.slots(), "1:v1 2:v1", "{image}");
        web.update("image=v2", |_| ()).unwrap();
        web.run(30);
        assert_eq!((web.slots().as_str(), web.stage()), ("1:v2 2:v2 3:v2", Stage::Succeeded), "{image}");
    }
}

#[test]
fn a_corrected_spec_replaces_a_first_slot_that_never_became_healthy() {
    for image in ["broken", "missing", "checked"] {
        let mut web = running(image);
        web.update("image=v2", |_| ()).unwrap();
        web.run(3);
        assert_eq!(web.slots(), "1:v2 2:v2 3:v2", "{image}");
    }
}

#[test]
fn lower_slots_keep_their_revision_even_through_failures() {
    let mut web = running("v1");
    for (image, slot, expected) in [
        ("v2", 3, "1:v1 2:v1 3:v2"),
        ("v3", 3, "1:v1 2:v1 3:v3"),
        ("v3", 2, "1:v1 2:v3 3:v3"),
        ("v3", 0, "1:v3 2:v3 3:v3"),
    ] {
        web.update(&format!("image={image}"), |it| it.ordering.as_mut().unwrap().update_from_slot = slot)
            .unwrap();
        web.run(15);
        web.0.exit(web.serving()[0].id, 1);
        web.run(40);
        assert_eq!((web.slots().as_str(), web.stage()), (expected, Stage::Succeeded));
    }
}

#[test]
fn an_update_with_restarts_in_place_waits_for_a_failing_slot() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut spec = spec("web", 3, "v1");
        spec.update.order = order;
        spec.update.max_failure_permille = 1000;
        std::sync::Arc::make_mut(&mut spec.task).restart.in_place = true;
        let mut web = Web::create(spec);
        web.run(2);
        web.update("image=missing", |_| ()).unwrap();
        web.run(30);
        let tried: Vec<_> = web.0.state.tasks().filter(|it| it.spec_version == 2).map(|it| it.slot).collect();
        assert_eq!((web.slots().as_str(), tried), ("1:v1 2:v1 3:v1", vec![Slot::Replica(1); 3]));
    }
}

#[test]
fn scaling_keeps_volumes_unless_they_are_reset() {
    let mut web = running("v1");
    let generations =
        |web: &Web| ["data-2", "data-3"].map(|name| web.0.state.volume(name).unwrap().generation);
    let before = generations(&web);
    for resets in [false, true] {
        web.update("replicas=2", |_| ()).unwrap();
        web.run(5);
        web.update("replicas=3", |it| it.once.resets_volumes = resets).unwrap();
        web.run(5);
        let after = generations(&web);
        assert_eq!((web.serving().len(), after[0], after[1] != before[1]), (3, before[0], resets));
    }
    assert!(web.update("", |it| it.once.resets_volumes = true).unwrap_err().contains("--fresh"));
    assert!(web.update("", |it| it.ordering = None).unwrap_err().contains("cannot change"));
}
