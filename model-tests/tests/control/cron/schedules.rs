//! When runs start: after outages, clock steps, new zone data and restores.

use super::*;
use rswarm_control::admission::{BootstrapNode, restore};
use rswarm_control::{Change, Heartbeats, Proposal, State, leader::cron, level, tick};

/// Stores the times that an earlier leader has computed.
fn set_times(world: &mut World, name: &str, anchor: u64, next: u64) {
    let job = world.state.cron_job(name).expect("it exists").clone();
    let anchor = WallTime(anchor * 1000);
    let next = Some(WallTime(next * 1000));
    let change = Change::AdvanceCronJob {
        name: name.into(),
        version: job.version,
        was: job.next,
        next,
        anchor,
        missed: 0,
    };
    world.commit(vec![change]).expect("nobody else writes");
}

fn reconcile(state: &mut State, now: Timestamp) -> Proposal {
    let proposal = Proposal { changes: tick(state, &Heartbeats::new(now), now).changes, proposed_at: now };
    state.apply(state.applied_index() + 1, &proposal).expect("nobody else writes");
    proposal
}

/// Restores the current state, and returns what `restore` says about cron jobs.
fn restore_at(world: &mut World, now: Timestamp) -> String {
    let hostname = "fresh".into();
    let addr = "10.9.1.1:2377".into();
    let availability = Availability::Active;
    let node = BootstrapNode {
        hostname,
        addr,
        availability,
        description: Description { level: level::LATEST, ..Description::default() },
    };
    let missed = cron::missed_since_backup(&world.state, WallTime(now.0));
    world.state = restore(&world.state, &node, 9, rswarm_control::admission::RestoreMode::Recover, now)
        .expect("a later epoch")
        .state;
    missed.concat()
}

#[test]
fn a_recently_missed_time_runs_late_and_an_older_one_is_reported() {
    let mut world = cluster_with(on("30 2 * * *"), template("done"));
    let entries = world.log.len();
    jump_to(&mut world, HOUR + 50 * MINUTE);
    assert_eq!(world.log.len(), entries, "nothing is due");
    jump_to(&mut world, 2 * HOUR + 40 * MINUTE);
    assert_eq!(job(&world).history[0].message, "started 10 minutes late");
    jump_to(&mut world, DAY + 4 * HOUR);
    assert_eq!((states(&world).as_str(), job(&world).missed), ("succeeded missed", 1));
    assert!(problems(&world)[0].starts_with("cron job: missed its run at 1970-01-02 02:30:00 UTC"));
}

#[test]
fn a_former_leader_cannot_repeat_a_time() {
    let mut state =
        cluster_with(CronSpec { overlap: Overlap::Allow, ..on(MINUTELY) }, template("demo")).state;
    let proposal = reconcile(&mut state, Timestamp(17 * MINUTE * 1000));
    assert!(state.apply(state.applied_index() + 1, &proposal).is_err());
    assert_eq!(state.services().count(), 1);
}

#[test]
fn many_jobs_start_in_batches_in_name_order() {
    let mut world = cluster();
    let names: Vec<String> = (0..200).map(|number| format!("job{number:03}")).collect();
    for name in names.iter().rev().cloned() {
        let job = Box::new(ServiceSpec { name: name.clone(), ..template("done") });
        let action = CronAction::Create { spec: on("@daily"), job, networks: vec![] };
        world
            .submit(&Request::ChangeCronJob { name, action, now: WallTime(world.now.0) })
            .expect("it is valid");
    }
    for batch in names.chunks(50) {
        let changes = reconcile(&mut world.state, Timestamp(DAY * 1000)).changes.into_iter();
        let started = changes
            .filter_map(|it| if let Change::StartCronRun { name, .. } = it { Some(name) } else { None });
        assert_eq!(started.collect::<Vec<_>>(), batch);
    }
}

#[test]
fn the_spread_is_the_same_every_day() {
    let spec =
        CronSpec { spread: Duration::from_secs(10 * MINUTE), catch_up: Duration::ZERO, ..on("@daily") };
    let mut world = cluster_with(spec, template("done"));
    let offset = cron::next_start(&job(&world)).expect("it is scheduled").0 / 1000 - DAY;
    assert!((1..10 * MINUTE).contains(&offset), "{offset}");
    for day in 1..=3 {
        jump_to(&mut world, day * DAY + offset - 1);
        assert_eq!(job(&world).succeeded, day - 1);
        jump_to(&mut world, day * DAY + offset);
        assert_eq!(job(&world).succeeded, day);
    }
}

#[test]
fn new_zone_data_changes_only_the_affected_schedules_in_one_entry() {
    let mut world = cluster();
    for name in ["early", "late", "same"] {
        create(&mut world, on("0 9 * * *"), ServiceSpec { name: name.into(), ..template("done") })
            .expect("it is valid");
    }
    set_times(&mut world, "early", 1, 8 * HOUR);
    set_times(&mut world, "late", 1, 10 * HOUR);
    assert_eq!(reconcile(&mut world.state, world.now).changes.len(), 2);
    assert!(world.state.cron_jobs().all(|job| job.next == Some(WallTime(9 * HOUR * 1000))));
}

#[test]
fn a_schedule_waits_for_a_clock_that_was_hours_ahead_but_not_years() {
    for expression in [MINUTELY, "@every 1m"] {
        for (ahead, expected) in [(3 * HOUR, ""), (3000 * DAY, "succeeded")] {
            let mut world = cluster_with(on(expression), template("done"));
            set_times(&mut world, "job", ahead, ahead + MINUTE);
            run_until(&mut world, 17 * MINUTE + 55);
            assert_eq!(states(&world), expected, "{expression}");
        }
    }
}

#[test]
fn resuming_discards_the_times_that_have_passed() {
    let mut world = cluster_with(on(MINUTELY), template("done"));
    act(&mut world, CronAction::Suspend).expect("it exists");
    jump_to(&mut world, HOUR + 1);
    act(&mut world, CronAction::Resume).expect("it exists");
    run_until(&mut world, HOUR + MINUTE);
    assert_eq!(states(&world), "succeeded");
}

#[test]
fn restoring_an_old_backup_starts_nothing_and_reports_the_missed_times() {
    let mut world = cluster_with(on("30 2 * * *"), template("demo"));
    jump_to(&mut world, 2 * HOUR + 30 * MINUTE);
    let now = Timestamp((21 * DAY + 12 * HOUR) * 1000);
    let missed = restore_at(&mut world, now);
    assert!(missed.starts_with("cron job job was due 21 times since 1970-01-02 02:30:00 UTC"), "{missed}");
    reconcile(&mut world.state, now);
    assert_eq!(states(&world), "failed missed");
    assert!(world.state.tasks().all(|task| !task.is_wanted()), "the interrupted run does not execute again");
}

#[test]
fn a_catch_up_run_does_not_hide_missed_times() {
    let mut world = cluster_with(on("30 2 * * *"), template("done"));
    jump_to(&mut world, DAY + 2 * HOUR + 40 * MINUTE);
    run_until(&mut world, DAY + 2 * HOUR + 41 * MINUTE);
    assert_eq!(states(&world), "missed succeeded");
    assert!(problems(&world).concat().contains("missed its run"));
    jump_to(&mut world, 2 * DAY + 2 * HOUR + 30 * MINUTE);
    run_until(&mut world, 2 * DAY + 2 * HOUR + 31 * MINUTE);
    assert!(!problems(&world).concat().contains("missed"));
}

#[test]
fn an_at_most_once_job_does_not_catch_up_after_a_restore() {
    for (at_most_once, expected, missed) in [(true, "missed", 2), (false, "missed running", 1)] {
        let mut world = cluster_with(CronSpec { at_most_once, ..on(MINUTELY) }, template("demo"));
        let now = Timestamp((18 * MINUTE + 5) * 1000);
        assert_eq!(restore_at(&mut world, now).contains("runs now"), !at_most_once);
        reconcile(&mut world.state, now);
        assert_eq!((states(&world).as_str(), job(&world).missed), (expected, missed));
        assert!(job(&world).history[0].message.contains("may have run"));
    }
}

#[test]
fn only_started_at_most_once_runs_continue_after_quorum_loss() {
    for (at_most_once, expected) in [(true, "running failed missed"), (false, "running queued")] {
        let spec = CronSpec { at_most_once, overlap: Overlap::Queue, ..on(MINUTELY) };
        let mut world = cluster_with(spec, template("demo"));
        run_until(&mut world, 18 * MINUTE + 1);
        let changes = cron::after_quorum_loss(&world.state, WallTime(19 * MINUTE * 1000));
        if !changes.is_empty() {
            world.commit(changes).expect("nobody else writes");
        }
        assert_eq!(states(&world), expected);
    }
}
