//! Tests the OTLP requests for the small cluster that the other metrics tests use.

use super::messages::{Attribute, Metric, Point, Resource};
use super::{LOSS_REPORT_PERIOD, RecentLosses, events, measured, rollouts};
use crate::tests::facts;
use expect_test::expect;
use rswarm_control::{ServiceId, TaskId};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::{Observed, UpdateState};
use std::fmt::Write as _;

/// Attributes as text: `a=1 b=2`.
fn message(attributes: &[Attribute]) -> String {
    let message = attributes.iter().map(|one| {
        let value = one.value.as_ref().map_or("", |value| value.text.as_str());
        format!("{}={value}", one.key)
    });
    message.collect::<Vec<_>>().join(" ")
}

fn points(metric: &Metric) -> &[Point] {
    let gauge = metric.gauge.as_ref().map(|gauge| gauge.points.as_slice());
    gauge.or_else(|| metric.sum.as_ref().map(|sum| sum.points.as_slice())).expect("one of them")
}

#[test]
fn containers_have_the_metrics_of_opentelemetry() {
    let mut text = String::new();
    for of_resource in &measured::metrics(&facts()).resources {
        let resource = of_resource.resource.as_ref().expect("a resource");
        writeln!(text, "{}", message(&resource.attributes)).expect("a text");
        // The list of problems grows with the product.
        let metrics = of_resource.scopes.iter().flat_map(|scope| &scope.items);
        for metric in metrics.filter(|metric| metric.name != "rswarm.problems") {
            for point in points(metric) {
                let value = point.value.expect("a value");
                writeln!(text, "  {} {}: {value} {}", metric.name, message(&point.attributes), metric.unit)
                    .expect("a text");
            }
        }
    }
    expect![[r#"
        host.id=n1 host.name=one
          system.cpu.time cpu.mode=user: 3 s
          system.cpu.time cpu.mode=system: 1 s
          system.disk.io disk.io.direction=read: 40960 By
          system.disk.io disk.io.direction=write: 81920 By
          system.memory.usage : 1048576 By
        container.id=0000000000000009000000000000000900000000000000090000000000000009 container.name=web.1.0000000000009 container.image.name=box:1 container.runtime=rswarm rswarm.service.name=web rswarm.task.id=0000000000009 rswarm.stack.name=shop host.id=n1 host.name=one
          container.cpu.time cpu.mode=user: 2 s
          container.cpu.time cpu.mode=system: 0.5 s
          container.disk.io disk.io.direction=read: 13 By
          container.disk.io disk.io.direction=write: 14 By
          container.network.io network.io.direction=receive: 11 By
          container.network.io network.io.direction=transmit: 12 By
          container.memory.usage : 2000 By
        service.name=rswarm rswarm.cluster.id=c1
          rswarm.service.tasks rswarm.service.name=web rswarm.task.state=desired: 3 {task}
          rswarm.service.tasks rswarm.service.name=web rswarm.task.state=running: 1 {task}
          rswarm.service.tasks rswarm.service.name=web rswarm.task.state=ready: 1 {task}
          rswarm.service.tasks rswarm.service.name=web rswarm.task.state=starting: 1 {task}
          rswarm.service.tasks rswarm.service.name=web rswarm.task.state=pending: 1 {task}
          rswarm.node.up host.id=n1 host.name=one: 1 1
          rswarm.node.up host.id=n2 host.name=two: 0 1
    "#]]
    .assert_eq(&text);
}

#[test]
fn a_rollout_is_one_trace_with_its_tasks() {
    let change =
        |observed: Observed, at_ms| pb::Transition { observed: observed.into(), at_ms, ..Default::default() };
    let task = |id: u64, created_at_ms| pb::Task {
        id: TaskId(id).to_string(),
        meta: Some(pb::Meta { created_at_ms, ..Default::default() }),
        service: ServiceId(8).to_string(),
        service_name: "web".into(),
        slot: Some(pb::Slot { kind: Some(pb::slot::Kind::Replica(1)) }),
        observed: Observed::Running.into(),
        history: vec![
            change(Observed::Pending, created_at_ms),
            change(Observed::Preparing, created_at_ms + 10),
            change(Observed::Running, created_at_ms + 30),
        ],
        ..Default::default()
    };
    let update = pb::UpdateStatus {
        state: UpdateState::Completed.into(),
        started_at_ms: 1000,
        completed_at_ms: Some(2000),
        ..Default::default()
    };
    let service = pb::Service {
        id: ServiceId(8).to_string(),
        spec: Some(pb::ServiceSpec { name: "web".into(), ..Default::default() }),
        update_status: Some(update),
        ..Default::default()
    };
    let services = [service];
    let ended = |ms: std::ops::Range<u64>| rollouts::finished_rollouts(&services, &ms);
    assert!(ended(0..2000).is_empty() && ended(2001..9000).is_empty());

    let tasks = [task(5, 500), task(70, 1100)];
    let traces = rollouts::traces(Resource::default(), &ended(2000..2001), &tasks);
    let spans = &traces.resources[0].scopes[0].items;
    let lines = spans.iter().map(|span| {
        let number = |id: &[u8]| id.iter().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte));
        let ms = |ns: u64| ns / 1_000_000;
        let id = number(&span.id);
        let parent = number(&span.parent);
        format!("{id} in {parent}: {}, {} to {}\n", span.name, ms(span.start_ns), ms(span.end_ns))
    });
    expect![[r#"
        8 in 0: update web, 1000 to 2000
        70 in 8: web.1, 1100 to 1130
        71 in 70: pending, 1100 to 1110
        72 in 70: preparing, 1110 to 1130
    "#]]
    .assert_eq(&lines.collect::<String>());
    assert!(spans.iter().all(|span| span.trace == spans[0].trace && span.trace.len() == 16));
    assert!(spans[0].parent.is_empty());

    // The trace has no other inputs, so a new leader repeats its predecessor's trace instead of starting another.
    let sender = |node: &str| {
        let status =
            pb::StatusResponse { node_id: node.into(), cluster_id: "c1".into(), ..Default::default() };
        measured::cluster_resource(&status)
    };
    assert_eq!(sender("n1"), sender("n2"));
}

#[test]
fn a_failure_is_reported_while_it_lasts_and_a_loss_for_an_hour() {
    let mut health = RecentLosses::default();
    let start = tokio::time::Instant::now();
    let mut record = |outcomes, at| Vec::from_iter(health.record(outcomes, at));
    let failure = || Err(anyhow::anyhow!("401"));
    assert_eq!(record(vec![failure(), failure(), Ok(Some("dropped".into()))], start), ["401", "dropped"]);
    assert_eq!(record(vec![Ok(None)], start + LOSS_REPORT_PERIOD / 2), ["dropped"]);
    assert_eq!(record(vec![Ok(None)], start + LOSS_REPORT_PERIOD), [""; 0]);
}

#[test]
fn a_failed_container_is_an_error_in_the_logs() {
    let event = |exit_code: &str| pb::Event {
        index: 17,
        at_ms: 5,
        r#type: "container".into(),
        action: "die".into(),
        id: "t1".into(),
        name: "web.1".into(),
        service: "s1".into(),
        node: "n1".into(),
        attributes: vec![pb::event::Attribute { name: "exitCode".into(), value: exit_code.into() }],
    };
    let logs = events::logs(Resource::default(), &[event("0"), event("3")]);
    let records = &logs.resources[0].scopes[0].items;
    assert_eq!((records[0].severity, records[1].severity), (9, 17));
    assert_eq!(records[1].body.as_ref().map(|body| body.text.as_str()), Some("container die web.1"));
    assert_eq!(
        message(&records[1].attributes),
        "event.name=rswarm.container.die rswarm.log.index=17 rswarm.container.id=t1 rswarm.service.id=s1 host.id=n1 \
         rswarm.exitCode=3"
    );
    assert!(events::logs(Resource::default(), &[]).resources.is_empty());
}

#[test]
fn the_sums_of_a_machine_start_at_its_boot() {
    let mut facts = facts();
    facts.machine.boot_seconds = 7;
    let metrics = measured::metrics(&facts);
    let sums = metrics.resources[0].scopes[0].items.iter().filter(|metric| metric.sum.is_some());
    assert_eq!(Vec::from_iter(sums.flat_map(points).map(|point| point.start_ns)), [7_000_000_000; 4]);
}
