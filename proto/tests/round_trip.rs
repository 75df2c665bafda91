//! Every value of the model survives encoding and decoding, and arbitrary bytes are rejected without a panic.

mod forms;
mod hostile;
mod levels;
mod strategies;

use proptest::prelude::*;
use prost::Message;
use rswarm_control::admission::DeclaredSet;
use rswarm_control::dispatch::assignment::{Assignment, AssignmentDelta};
use rswarm_control::dispatch::endpoints::{EndpointDirectory, EndpointTable, PartDelta};
use rswarm_control::model::{
    EndpointSpec, HealthSpec, Network, Node, RuntimeOptions, Service, ServiceSpec, Task,
};
use rswarm_control::model::{TaskSpec, UpdateConfig};
use rswarm_control::{Proposal, Report, Snapshot, State};
use rswarm_proto::convert::{self, Tasks};
use rswarm_proto::store::{SnapshotError, decode_proposal, encode_proposal, read_snapshot, write_snapshot};
use rswarm_proto::v1 as pb;
use std::fmt::Debug;
use std::sync::Arc;
use strategies::Sample;

/// Model → message → bytes → message → model.
fn check<M, W>(value: &M) -> Result<(), TestCaseError>
where
    M: TryFrom<W, Error: Debug> + PartialEq + Debug,
    W: for<'a> From<&'a M> + Message + Default,
{
    let bytes = W::from(value).encode_to_vec();
    let back = M::try_from(W::decode(bytes.as_slice()).expect("what was encoded decodes"));
    prop_assert_eq!(&back.expect("what the model holds is valid"), value);
    Ok(())
}

fn written(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).expect("a vector takes everything");
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nodes_round_trip(node in Node::sample()) {
        check::<Node, pb::Node>(&node)?;
    }

    #[test]
    fn services_round_trip(service in Service::sample()) {
        check::<Service, pb::Service>(&service)?;
        check::<ServiceSpec, pb::ServiceSpec>(&service.spec)?;
    }

    #[test]
    fn tasks_round_trip(task in Task::sample()) {
        check::<Task, pb::Task>(&task)?;
    }

    #[test]
    fn a_brief_list_has_the_same_tasks_without_histories(
        mut tasks in proptest::collection::vec(Task::sample(), 1..5),
        shares in any::<bool>(),
    ) {
        let first = tasks[0].clone();
        for task in &mut tasks {
            task.service = first.service;
            task.spec_version = first.spec_version;
            if shares {
                task.spec = first.spec.clone();
            }
        }
        let brief = convert::brief_tasks(&tasks);
        let whole: Vec<pb::Task> = tasks.iter().map(Into::into).collect();
        prop_assert!(!shares || brief.iter().skip(1).all(|task| task.spec.is_none()), "a spec is sent twice");
        prop_assert_eq!(&Tasks::try_from(whole).expect("it is valid").0, &tasks);
        tasks.iter_mut().for_each(|task| task.history.clear());
        prop_assert_eq!(&Tasks::try_from(brief).expect("it is valid").0, &tasks);
    }

    #[test]
    fn a_brief_service_lacks_only_specs(mut service in Service::sample()) {
        let brief = |service: &Service, previous_max, without_tasks| {
            let wire = convert::brief_service(service, previous_max, without_tasks);
            Service::try_from(wire).expect("it is valid")
        };
        prop_assert_eq!(&brief(&service, usize::MAX, false), &service);
        let last = brief(&service, 1, false);
        let without_tasks = brief(&service, 1, true);
        service.previous.drain(..service.previous.len().saturating_sub(1));
        if let Some(autoscale) = &mut service.autoscale {
            autoscale.decisions.drain(..autoscale.decisions.len().saturating_sub(1));
        }
        prop_assert_eq!(&last, &service);
        service.previous.clear();
        service.spec.task = Arc::default();
        service.pending.iter_mut().for_each(|pending| pending.spec.task = Arc::default());
        prop_assert_eq!(&without_tasks, &service);
    }

    #[test]
    fn networks_round_trip(network in Network::sample()) {
        check::<Network, pb::Network>(&network)?;
    }

    #[test]
    fn sets_round_trip(set in DeclaredSet::sample()) {
        check::<DeclaredSet, pb::DeclaredSet>(&set)?;
    }

    #[test]
    fn assignments_and_deltas_round_trip(
        assignment in Assignment::sample(),
        difference in AssignmentDelta::sample(),
    ) {
        check::<Assignment, pb::Assignment>(&assignment)?;
        check::<AssignmentDelta, pb::AssignmentDifference>(&difference)?;
    }

    #[test]
    fn tables_round_trip(table in EndpointTable::sample()) {
        check::<EndpointTable, pb::Table>(&table)?;
    }

    #[test]
    fn table_deltas_round_trip(chunk in PartDelta::sample()) {
        let back = convert::decode_part(convert::encode_part(&chunk));
        prop_assert_eq!(back.expect("what the model holds is valid"), chunk);
    }

    #[test]
    fn a_bit_flipped_in_a_delta_does_no_harm(
        chunk in PartDelta::sample(),
        position: prop::sample::Index,
        bit in 0u8..8,
    ) {
        let mut bytes = convert::encode_part(&chunk).to_vec();
        let position = position.index(bytes.len());
        bytes[position] ^= 1 << bit;
        if let Ok(chunk) = convert::decode_part(bytes.into()) {
            let _ = EndpointDirectory::default().apply_delta(chunk);
        }
    }

    #[test]
    fn reports_round_trip(report in Report::sample()) {
        let bytes = pb::TaskReport::from(&report).encode_to_vec();
        let wire = pb::TaskReport::decode(bytes.as_slice()).expect("what was encoded decodes");
        let back: Report = rswarm_proto::convert::decode_report(report.node, wire).expect("it is valid");
        prop_assert_eq!(back, report);
    }

    #[test]
    fn proposals_round_trip(proposal in Proposal::sample()) {
        let bytes = encode_proposal(&proposal);
        prop_assert_eq!(&encode_proposal(&proposal), &bytes, "equal proposals give equal bytes");
        prop_assert_eq!(decode_proposal(&bytes).expect("what was encoded decodes"), proposal);
    }

    #[test]
    fn a_bit_flipped_in_a_proposal_does_no_harm(
        proposal in Proposal::sample(),
        position: prop::sample::Index,
        bit in 0u8..8,
    ) {
        let mut bytes = encode_proposal(&proposal).to_vec();
        let position = position.index(bytes.len());
        bytes[position] ^= 1 << bit;
        let _ = decode_proposal(&bytes);
    }

    #[test]
    fn random_bytes_are_not_a_proposal_or_a_snapshot(bytes: Vec<u8>) {
        let _ = decode_proposal(&bytes);
        prop_assert!(read_snapshot(&mut bytes.as_slice()).is_err());
    }

    #[test]
    fn snapshots_round_trip(snapshot in Snapshot::sample()) {
        let state = State::restore(snapshot);
        let mut bytes = written(&state);
        bytes.extend(b"beyond");
        let mut rest = bytes.as_slice();
        prop_assert_eq!(read_snapshot(&mut rest).expect("what was written reads"), state);
        prop_assert_eq!(rest, b"beyond");
    }

    #[test]
    fn a_truncated_snapshot_is_detected(snapshot in Snapshot::sample(), cut: prop::sample::Index) {
        let bytes = written(&State::restore(snapshot));
        prop_assert!(read_snapshot(&mut &bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn a_bit_flipped_in_a_snapshot_does_no_harm(
        snapshot in Snapshot::sample(),
        position: prop::sample::Index,
        bit in 0u8..8,
    ) {
        let mut bytes = written(&State::restore(snapshot));
        let position = position.index(bytes.len());
        bytes[position] ^= 1 << bit;
        let _ = read_snapshot(&mut bytes.as_slice());
    }
}

/// Runs `each` on the fuzzer's corpus for a target, see `chaos-tests/fuzz/README.md`.
fn replay(target: &str, each: impl Fn(&[u8])) {
    let corpus =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos-tests/fuzz/corpus").join(target);
    let mut count = 0;
    for file in std::fs::read_dir(&corpus).expect("the corpus is there") {
        let path = file.expect("a readable directory").path();
        println!("{}", path.display());
        each(&std::fs::read(path).expect("a readable file"));
        count += 1;
    }
    assert!(count >= 5, "{} is nearly empty", corpus.display());
}

#[test]
fn inputs_from_the_fuzzer_do_no_harm() {
    replay("proposal", hostile::proposal);
    replay("state", hostile::state);
    replay("session", hostile::session);
}

#[test]
fn tasks_of_a_service_share_their_spec_on_disk_and_in_memory() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let service = Service::sample().new_tree(&mut runner).expect("a service").current();
    let task = Task::sample().new_tree(&mut runner).expect("a task").current();
    let tasks: Vec<_> = (0..100)
        .map(|id| {
            let mut task = task.clone();
            task.id = rswarm_control::TaskId(id);
            task.service = service.id;
            task.spec_version = service.spec_version;
            task.spec = service.spec.task.clone();
            task.into()
        })
        .collect();
    let state =
        State::restore(Snapshot { services: vec![service.clone().into()], tasks, ..Snapshot::default() });
    let back = read_snapshot(&mut written(&state).as_slice()).expect("what was written reads");
    assert_eq!(back, state);
    let spec = &back.service(service.id).expect("it is there").spec.task;
    assert!(back.tasks().all(|task| std::sync::Arc::ptr_eq(&task.spec, spec)));
}

#[test]
fn an_oversized_record_is_rejected_before_it_is_read() {
    let mut bytes = b"RSWSNAP1".to_vec();
    bytes.extend(u32::MAX.to_le_bytes());
    let error = read_snapshot(&mut bytes.as_slice()).expect_err("it claims 4 GiB");
    assert!(matches!(error, SnapshotError::Damaged { record: 0, .. }), "{error}");
}

#[test]
fn an_unknown_format_is_rejected_with_the_fix() {
    let bytes = pb::store::Proposal { format: 9, ..Default::default() }.encode_to_vec();
    let error = decode_proposal(&bytes).expect_err("format 9 does not exist").to_string();
    assert_eq!(error, "the log entry has format 9, and this version reads only 1; install a newer rswarm");
    let error = read_snapshot(&mut b"RSWSNAP9....".as_slice()).expect_err("nor does it here");
    assert!(matches!(error, SnapshotError::Format));
}

#[test]
fn an_error_names_the_path_to_the_wrong_field() {
    let case = |change: fn(&mut pb::ServiceSpec)| {
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let spec = ServiceSpec::sample().new_tree(&mut runner).expect("a spec").current();
        let mut wire = pb::ServiceSpec::from(&spec);
        wire.task.as_mut().expect("a task").containers = vec![pb::ContainerSpec::default()];
        change(&mut wire);
        ServiceSpec::try_from(wire).expect_err("it is invalid").to_string()
    };
    fn task(wire: &mut pb::ServiceSpec) -> &mut pb::TaskSpec {
        wire.task.as_mut().expect("a task")
    }
    assert_eq!(case(|wire| wire.task = None), "task: is missing");
    assert_eq!(
        case(|wire| task(wire).containers[0].mounts = vec![pb::Mount::default()]),
        "task.containers[0].mounts[0].kind: is missing"
    );
    assert_eq!(
        case(|wire| task(wire).restart = Some(pb::RestartPolicy { condition: 77, ..Default::default() })),
        "task.restart.condition: has the unknown value 77; the sender may be running a newer version"
    );
    assert_eq!(
        case(|wire| task(wire).networks = vec!["backend".into()]),
        "task.networks[0]: an id must be 13 characters of 0-9 and a-z"
    );
    assert_eq!(
        case(|wire| {
            let port = pb::PortSpec { target: 70_000, protocol: 1, mode: 1, ..Default::default() };
            wire.endpoint = Some(pb::EndpointSpec { mode: 1, ports: vec![port], ..Default::default() });
        }),
        "endpoint.ports[0].target: is 70000, but the maximum is 65535"
    );
    assert_eq!(case(|wire| wire.mode = Some(pb::Mode { kind: None })), "mode.kind: is missing");
    assert_eq!(
        case(|wire| {
            let aliases = vec![pb::Aliases::default()];
            wire.endpoint = Some(pb::EndpointSpec { mode: 1, aliases, ..Default::default() });
        }),
        "endpoint.aliases[0].network: is missing"
    );
    assert_eq!(
        case(|wire| {
            let dns_servers = vec!["192.0.2.1".into(), "dns".into()];
            let profile = pb::RuntimeOptions { dns_servers, ..Default::default() };
            task(wire).containers[0].options = Some(profile);
        }),
        "task.containers[0].options.dns_servers[1]: invalid IP address syntax"
    );
    assert_eq!(
        case(|wire| {
            let bounds = Some(pb::Bounds { io_weight: 1001, ..Default::default() });
            task(wire).resources = Some(pb::TaskResources { bounds, ..Default::default() });
        }),
        "task.resources.bounds.io_weight: is 1001, but the maximum is 1000"
    );
}

#[test]
fn parts_that_a_message_leaves_out_have_their_defaults() {
    let wire = pb::ServiceSpec {
        mode: Some(pb::Mode { kind: Some(pb::mode::Kind::Global(pb::mode::Global {})) }),
        task: Some(pb::TaskSpec { containers: vec![pb::ContainerSpec::default()], ..Default::default() }),
        ..Default::default()
    };
    let spec = ServiceSpec::try_from(wire).expect("it is complete");
    assert_eq!((&spec.update, &spec.rollback), (&UpdateConfig::default(), &UpdateConfig::default()));
    assert_eq!(spec.endpoint, EndpointSpec::default());
    let container = spec.task.containers[0].clone();
    let task = TaskSpec { containers: vec![container.clone()], ..TaskSpec::default() };
    assert_eq!(*spec.task, task);
    assert_eq!((container.health, container.options), (HealthSpec::default(), RuntimeOptions::default()));
}
