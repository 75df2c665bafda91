use super::*;
use crate::admission::{AlertAction, Request, admit_as};
use crate::ids::{NodeId, ServiceId};
use crate::model::{AccessRole, AlertEvent, AlertReceiver, AlertSilence, ReceiverSpec, SecretString};
use crate::report::problems::{Kind, ObjectType, Problem, Severity, Subject, collect_problems};
use crate::rules::access::{Caller, view};
use crate::testing::{Testbed, spec, testbed};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A leader with one receiver.
struct World {
    testbed: Testbed,
    notifier: Notifier,
    failure: Option<DeliveryError>,
    requests: Vec<Vec<AlertEvent>>,
}

impl World {
    fn new() -> Self {
        let mut world =
            Self { testbed: testbed(), notifier: Notifier::default(), failure: None, requests: Vec::new() };
        world.testbed.submit(&add("hunter2", Severity::Warning)).unwrap();
        world
    }

    fn receiver(&self) -> AlertReceiver {
        AlertReceiver::clone(self.testbed.state.alert_receiver("ops").unwrap())
    }

    fn plan(&mut self, problems: &[Problem]) -> Option<crate::Change> {
        self.testbed.pass(Duration::from_secs(1));
        let mut receiver = self.receiver();
        let state = &self.testbed.state;
        let now = self.testbed.now;
        let observed = Observation::new(problems.to_vec(), now);
        self.notifier.update(state, &mut receiver, &observed, leader_seed(state, now), now);
        receiver.into_change(state)
    }

    fn send(&mut self, events_max: usize) {
        let receiver = self.receiver();
        let now = self.testbed.now;
        if let Some(events) = self.notifier.due(&receiver, now) {
            let sent = &events[..events.len().min(events_max)];
            self.requests.push(sent.to_vec());
            self.notifier.record(sent, self.failure.clone().map_or(Ok(()), Err), now);
        }
    }

    /// Describes the requests within this time.
    fn run(&mut self, seconds: u32, problems: &[Problem]) -> Vec<String> {
        let before = self.requests.len();
        for _ in 0..seconds {
            if let Some(change) = self.plan(problems) {
                self.testbed.commit(vec![change]).unwrap();
            }
            self.send(usize::MAX);
        }
        let describe = |it: &AlertEvent| {
            format!("{} {}", it.object, it.resolved_at.map_or(it.severity.word(), |_| "resolved"))
        };
        self.requests[before..].iter().map(|it| Vec::from_iter(it.iter().map(describe)).join(", ")).collect()
    }
}

fn add(path: &str, min_severity: Severity) -> Request {
    let url = Some(SecretString(format!("https://hooks.test/{path}")));
    let spec = ReceiverSpec { webhook: url.clone(), heartbeat: url, min_severity, ..ReceiverSpec::default() };
    Request::ChangeAlerts(AlertAction::Add { name: "ops".into(), id: 1, spec, replace: true })
}

fn silence(namespace: &str, object: &str, kind: &str) -> Request {
    let [id, namespace, object, kind] = ["s1", namespace, object, kind].map(String::from);
    let silence = AlertSilence { id, namespace, object, kind, ..AlertSilence::default() };
    Request::ChangeAlerts(AlertAction::Silence { silence, duration: Duration::from_secs(100) })
}

fn problem(severity: Severity, kind: Kind, subject: Subject) -> Problem {
    Problem { severity, kind, subject, since: None, message: "broken".into(), command: String::new() }
}

fn crash(name: &str) -> Problem {
    problem(Severity::Outage, Kind::CrashLoop, Subject::Service(name.into(), ServiceId(1)))
}

fn node(severity: Severity, kind: Kind) -> Problem {
    problem(severity, kind, Subject::Node("n2".into(), NodeId(2)))
}

fn failure(seconds: u64) -> DeliveryError {
    DeliveryError { message: "status 500".into(), retry_after: Duration::from_secs(seconds) }
}

#[test]
fn problems_are_debounced_and_grouped_and_write_nothing_while_they_last() {
    let mut world = World::new();
    assert!(world.run(3, &[crash("blip")]).is_empty() && world.run(2, &[crash("a")]).is_empty());
    assert_eq!(world.run(5, &[crash("a"), crash("b")]), ["a outage, b outage"]);
    let index = world.testbed.state.applied_index();
    world.notifier = Notifier::default();
    world.run(5, &[]);
    world.run(100, &[Problem { message: "reworded".into(), ..crash("a") }, crash("b")]);
    assert_eq!(world.testbed.state.applied_index(), index);
    assert_eq!(world.run(100, &[]), ["a resolved, b resolved"]);
}

#[test]
fn an_alert_escalates_but_is_not_repeated_when_it_improves() {
    let mut world = World::new();
    let suspect = [node(Severity::Warning, Kind::NodeSilent)];
    let down = [node(Severity::Degraded, Kind::NodeLost)];
    let sent = [&suspect[..], &down, &suspect, &down, &[]].map(|it| world.run(20, it)).concat();
    assert_eq!(sent, ["n2 warning", "n2 degraded", "n2 resolved"]);
    assert!(world.requests.concat().iter().all(|it| it.alert == world.requests[0][0].alert));
    world.testbed.submit(&add("hunter2", Severity::Degraded)).unwrap();
    assert_eq!([suspect, down].map(|it| world.run(20, &it)).concat(), ["n2 degraded"]);
}

#[test]
fn a_silence_covers_only_its_namespace_and_lets_alerts_resolve() {
    let mut world = World::new();
    world.run(10, &[crash("old")]);
    world.testbed.submit(&silence("default", "", "")).unwrap();
    let backup = |name: &str| {
        problem(Severity::Warning, Kind::Backup, Subject::Other(ObjectType::Volume, name.into()))
    };
    let problems = [crash("web"), backup("db"), backup("shop/db"), node(Severity::Degraded, Kind::NodeLost)];
    assert_eq!(world.run(99, &problems), ["n2 degraded, shop/db warning", "old resolved"]);
    assert_eq!(world.run(10, &problems), ["web outage, db warning"]);
}

#[test]
fn a_silence_needs_a_role_in_its_namespace_and_something_to_match() {
    let mut testbed = World::new().testbed;
    testbed.service(spec("web", 1));
    let root = Caller::root();
    let operator = Caller::user("ann", AccessRole::Operator, "default");
    for (caller, request, is_admitted) in [
        (&operator, silence("default", "web", "crash-loop"), true),
        (&operator, silence("", "web", ""), false),
        (&Caller::user("bob", AccessRole::Viewer, "*"), silence("default", "", ""), false),
        (&Caller::user("bob", AccessRole::Admin, "default"), add("x", Severity::Warning), false),
        (&root, silence("", "m1", "node-lost"), true),
        (&root, silence("default", "m1", ""), false),
        (&root, silence("default", "", "node-lost"), false),
        (&root, silence("missing", "", ""), false),
        (&root, silence("", "wbe", ""), false),
        (&root, silence("", "", "crashloop"), false),
    ] {
        assert_eq!(
            admit_as(&testbed.state, caller, None, &request, testbed.now).is_ok(),
            is_admitted,
            "{request:?}"
        );
    }
    testbed.submit(&silence("", "", "")).unwrap();
    let removal = Request::ChangeAlerts(AlertAction::Unsilence { id: "s1".into() });
    assert_eq!(
        [operator, root].map(|it| admit_as(&testbed.state, &it, None, &removal, testbed.now).is_ok()),
        [false, true]
    );
}

#[test]
fn a_failing_webhook_backs_off_shows_in_status_and_catches_up_at_a_new_url() {
    let mut world = World { failure: Some(failure(0)), ..World::new() };
    assert_eq!(world.run(30, &[crash("a")]).len(), 5);
    let reported = |world: &World, namespace| {
        let view =
            view(&Arc::new(world.testbed.state.clone()), &Caller::user("ann", AccessRole::Editor, namespace));
        assert!(view.alert_receivers().all(|it| it.spec == ReceiverSpec::default()));
        Vec::from_iter(
            collect_problems(&view, world.testbed.now).into_iter().filter(|it| it.kind == Kind::Alert),
        )
    };
    let own = reported(&world, "*");
    assert_eq!(own[0].message, "alerts do not reach receiver ops: status 500");
    assert!(
        reported(&world, "default").is_empty() && !format!("{:?}", world.testbed.state).contains("hunter2")
    );
    assert!(!Heartbeat::default().try_start(&world.receiver(), world.testbed.now));
    world.run(20, &own);
    let index = world.testbed.state.applied_index();
    world.failure = Some(failure(u64::MAX));
    assert_eq!((world.run(700, &own).len(), world.testbed.state.applied_index()), (2, index));
    world.failure = None;
    world.testbed.submit(&add("new", Severity::Warning)).unwrap();
    assert_eq!(world.run(2, &[]), ["a outage, a resolved"]);
    assert!(reported(&world, "*").is_empty());
}

#[test]
fn a_webhook_that_is_removed_and_added_again_has_no_error() {
    let mut world = World { failure: Some(failure(0)), ..World::new() };
    world.run(30, &[crash("a")]);
    let spec = ReceiverSpec { webhook: None, ..world.receiver().spec };
    let removal = Request::ChangeAlerts(AlertAction::Add { name: "ops".into(), id: 2, spec, replace: true });
    for request in [removal, add("hunter2", Severity::Warning)] {
        world.testbed.submit(&request).unwrap();
        world.run(2, &[]);
        assert_eq!(world.receiver().outbox, Default::default());
    }
}

#[test]
fn heartbeats_are_periodic_and_only_lasting_failures_are_stored() {
    let mut receiver = World::new().receiver();
    let mut heartbeat = Heartbeat::default();
    let mut sent = Vec::new();
    for second in 0..130 {
        let now = Timestamp(second * 1000);
        if heartbeat.try_start(&receiver, now) {
            heartbeat.record(if (60..65).contains(&second) { Err(failure(0)) } else { Ok(()) }, now);
            heartbeat.update(&mut receiver);
            sent.push((second, receiver.heartbeat_error.is_empty()));
        }
    }
    assert_eq!(sent, [(0, true), (60, true), (61, true), (63, false), (67, true), (127, true)]);
}

#[test]
fn a_flood_is_summarized_hides_no_other_kind_and_cannot_grow_the_queue_forever() {
    let mut world = World::new();
    let mut flood = Vec::from_iter((0..150).map(|it| crash(&format!("s{it}"))));
    world.run(10, &flood);
    assert_eq!(world.requests[0][100].message, "further objects with a crash-loop problem: 50");
    flood.push(node(Severity::Degraded, Kind::NodeLost));
    assert_eq!(world.run(20, &flood), ["n2 degraded"]);
    world.failure = Some(failure(0));
    for _ in 0..5 {
        world.run(12, &[]);
        world.run(7, &flood);
    }
    assert!(world.receiver().outbox.queue.len() <= notifier::QUEUE_MAX + 102);
    world.failure = None;
    world.run(70, &flood);
    assert_eq!(world.receiver().outbox.firing.len(), 102);
}

#[test]
fn every_event_arrives_in_order_with_one_id_despite_leader_changes_and_failures() {
    let mut duplicates = 0;
    for seed in 0..40_u64 {
        let mut draws = 0;
        let mut one_in = |n: u64| {
            draws += 1;
            NodeId::mint(seed << 32, draws).0.is_multiple_of(n)
        };
        let mut world = World::new();
        let mut accepted = Vec::new();
        let mut delayed = None;
        let mut present = [false; 4];
        let mut occurrences = 0;
        for _ in 0..8 {
            for is_present in present.iter_mut().filter(|_| one_in(2)) {
                *is_present = !*is_present;
                occurrences += usize::from(*is_present);
            }
            let problems =
                Vec::from_iter((0..4).filter(|it| present[*it]).map(|it| crash(&format!("s{it}"))));
            for second in 0..45 {
                // Each phase ends with a stable leader, so that its problems are noticed.
                let is_unstable = second < 30;
                if is_unstable && one_in(8) {
                    world.notifier = Notifier::default();
                }
                // A proposal may be lost, or be applied after the next one was planned.
                let mut change = world.plan(&problems);
                let late = delayed.take();
                if is_unstable && one_in(3) {
                    delayed = change.take().filter(|_| one_in(2));
                }
                late.into_iter().chain(change).for_each(|it| drop(world.testbed.commit(vec![it])));
                world.failure = one_in(2).then(|| failure(0));
                world.send(2);
                // A request may arrive although its response is lost.
                accepted.extend(world.requests.pop().filter(|_| world.failure.is_none() || one_in(2)));
            }
        }
        world.failure = None;
        world.run(80, &[]);
        let mut seen = BTreeMap::new();
        let mut open = BTreeMap::new();
        for event in accepted.iter().chain(&world.requests).flatten() {
            if let Some(first) = seen.insert(event.id(), event) {
                assert_eq!(first, event, "seed {seed}");
                duplicates += 1;
            } else if event.resolved_at.is_some() {
                assert_eq!(open.remove(&event.object), Some(event.alert), "seed {seed}");
            } else {
                assert_eq!(open.insert(&event.object, event.alert), None, "seed {seed}");
            }
        }
        assert_eq!((seen.len(), open.len()), (2 * occurrences, 0), "seed {seed}");
        assert_eq!(world.receiver().outbox, Default::default(), "seed {seed}");
    }
    assert!(duplicates > 0);
}

#[test]
fn a_slow_crash_loop_resolves_only_once_a_task_is_stable_or_its_service_is_gone() {
    use crate::model::Observed;
    let mut world = World::new();
    let web = world.testbed.service(spec("web", 1));
    world.testbed.settle();
    let node = world.testbed.tasks(web)[0].node.unwrap();
    world.testbed.heartbeats.record_heartbeat(node, world.testbed.now.after(Duration::from_secs(3600)));
    let observe = |world: &mut World, seconds| {
        let mut problems = collect_problems(&world.testbed.state, world.testbed.now);
        problems.retain(|it| it.kind == Kind::CrashLoop);
        world.run(seconds, &problems)
    };
    let crash_and_run = |world: &mut World, seconds| {
        world.testbed.report(world.testbed.tasks(web).last().unwrap().id, Observed::Failed);
        world.testbed.tick();
        let down = observe(world, 20);
        (0..3).for_each(|_| world.testbed.settle());
        assert!(world.testbed.tasks(web).last().unwrap().is_serving());
        [down, observe(world, seconds)].concat()
    };
    let sent = [120, 120].map(|seconds| crash_and_run(&mut world, seconds)).concat();
    assert_eq!(sent, ["web outage"]);
    assert_eq!(observe(&mut world, 200), ["web resolved"]);
    assert_eq!(crash_and_run(&mut world, 60), ["web outage"]);
    world.testbed.submit(&Request::RemoveService { service: "web".into() }).unwrap();
    assert_eq!(observe(&mut world, 15), ["web resolved"]);
}

#[test]
fn silencing_a_stack_points_to_its_services() {
    let mut testbed = testbed();
    let mut web = spec("app_web", 1);
    web.labels.insert(crate::model::STACK_LABEL.into(), "app".into());
    testbed.service(web);
    for namespace in ["", "default"] {
        let message = testbed.message(&silence(namespace, "app", ""));
        assert!(message.contains("app is a stack"), "{message}");
    }
}
