//! Each fault at each step of a backup, and of a volume's restore.

use super::*;
use rswarm_control::NodeId;
use rswarm_model_tests::world::disk::Rows;

#[derive(Clone, Copy, Debug)]
enum Fault {
    LeaderChange,
    DaemonRestart,
    Reboot,
    /// The node is off for so long that it counts as down.
    Outage,
    /// The same, while its containers keep running.
    Partition,
}

const FAULTS: [Fault; 5] =
    [Fault::LeaderChange, Fault::DaemonRestart, Fault::Reboot, Fault::Outage, Fault::Partition];

impl Fault {
    /// Returns once the fault has ended.
    fn strike(self, world: &mut World, node: NodeId) {
        match self {
            Self::LeaderChange => world.new_leader(),
            Self::DaemonRestart => world.restart_daemon(node),
            Self::Reboot => {
                world.power_off(node);
                world.power_on(node);
            }
            Self::Outage => {
                world.power_off(node);
                world.run_coarsely(MINUTE / 2);
                world.power_on(node);
            }
            Self::Partition => {
                world.hear(node, false);
                world.run_coarsely(MINUTE / 2);
                world.hear(node, true);
            }
        }
    }
}

/// Requests that do not wait for the cluster to react.
fn commit(world: &mut World, action: BackupAction) {
    let now = WallTime(world.now.0);
    world.submit(&Request::ChangeBackup { volume: "data".into(), action, now }).unwrap();
}

fn rows_on(world: &World, node: NodeId) -> Rows {
    world.machines[&node].disk.rows("data").cloned().unwrap_or_default()
}

#[test]
fn a_fault_at_any_step_of_a_backup_loses_neither_rows_nor_backups() {
    let steps: [fn(&mut World, u64); 6] = [
        |_, _| {},
        |world, run| commit(world, BackupAction::StopWriters { run, stop: true }),
        |world, _| world.settle(),
        |world, _| world.run(Duration::from_secs(2)),
        |world, run| commit(world, BackupAction::StopWriters { run, stop: false }),
        |world, _| world.run(Duration::from_secs(2)),
    ];
    for count in 1..=steps.len() {
        for fault in FAULTS {
            let case = format!("{fault:?} after step {count}");
            let mut world = cluster();
            set(&mut world, "data", |spec| {
                spec.consistency = Consistency::Stop;
                spec.schedule = Schedule::default();
            })
            .unwrap();
            let earlier = back_up(&mut world);
            let home = world.node_named("n1");
            let rows = rows_on(&world, home);

            commit(&mut world, BackupAction::Run);
            let run = run_id(&world).expect("a run");
            steps[..count].iter().for_each(|step| step(&mut world, run));
            fault.strike(&mut world, home);
            // A node whose daemon has restarted reports this, unless the leader has ended the run before.
            commit(
                &mut world,
                BackupAction::Finish(BackupResult { run, ..BackupResult::failed("interrupted") }),
            );
            world.run_coarsely(MINUTE / 2);

            assert_eq!(world.running().into_values().collect::<Vec<_>>(), [home], "{case}");
            assert!(world.contents.losses.is_empty() && rows_on(&world, home).is_superset(&rows), "{case}");
            assert_eq!(newest_backup(&world), Some(earlier), "{case}");
            assert_contains(status(&world), "the last backup of volume data failed");
            assert!(back_up(&mut world) > earlier, "{case}");
            assert!(!status(&world).contains("backup"), "{case}: {}", status(&world));
        }
    }
}

#[test]
fn a_fault_at_any_step_of_a_restore_keeps_the_snapshot_and_the_replaced_data() {
    let steps: [fn(&mut World, &Request); 4] = [
        |world, adoption| assert!(world.submit(adoption).is_ok()),
        |world, _| world.settle(),
        |world, _| world.run(Duration::from_millis(200)),
        |world, _| world.run(Duration::from_secs(2)),
    ];
    for (count, victim) in (0..=steps.len()).flat_map(|count| [(count, "n1"), (count, "n2")]) {
        for fault in FAULTS {
            let case = format!("{fault:?} of {victim} after step {count}");
            // Like a download, a move leaves a stale copy.
            let mut world = cluster();
            let [target, home] = ["n1", "n2"].map(|name| world.node_named(name));
            change_volume(&mut world, VolumeAction::Move { to: None, downtime_max: Duration::ZERO });
            world.run_coarsely(Duration::from_secs(10));
            let generation = world.machine(target).disk.copies_of("data")[0].generation;
            let snapshot = world.machine(target).disk.all_rows("data").next().expect("a copy").clone();
            let replaced = rows_on(&world, home);
            assert!(!snapshot.is_empty() && !snapshot.is_superset(&replaced));

            let action = VolumeAction::Adopt { node: target.to_string(), generation: Some(generation) };
            let adoption = Request::ChangeVolume { name: "data".into(), action };
            steps[..count].iter().for_each(|step| step(&mut world, &adoption));
            let victim = world.node_named(victim);
            fault.strike(&mut world, victim);
            world.run_coarsely(MINUTE / 2);

            let current = if count == 0 { home } else { target };
            assert_eq!(world.running().into_values().collect::<Vec<_>>(), [current], "{case}");
            assert!(rows_on(&world, current).is_superset(&snapshot), "{case}");
            for (node, expected) in [(target, &snapshot), (home, &replaced)] {
                let mut copies = world.machines[&node].disk.all_rows("data");
                assert!(copies.any(|rows| rows.is_superset(expected)), "{case}");
            }
        }
    }
}
