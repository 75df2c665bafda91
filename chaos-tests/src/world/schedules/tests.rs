use super::super::{MachineIndex, Options};
use super::backups::VOLUME;
use super::*;
use rswarm_control::model::{BackupSpec, Consistency, CronRunState};
use std::sync::Arc;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const STEP: i64 = 3 * HOUR as i64;
/// Midnight, more than a day after the cluster was created.
const MIDNIGHT: u64 = 13 * 24 * HOUR;
/// Cluster time, which may run slightly fast, bridges the interval between heartbeats.
const EARLY_MAX_MS: u64 = 50;

/// An idle cluster of managers that derive cluster time as the daemon does.
fn cluster(seed: u64, managers: u64, now: u64) -> World {
    let mut world = World::new(seed, Options { faults: false, operations: false, ..Options::default() });
    world.faults_stopped = true;
    world.clocks = Some(Rng::new(seed));
    world.bootstrap_with(managers, 0);
    world.run_for(5_000);
    world.power_off_until(now - 10_000);
    world.run_to(now);
    world
}

impl World {
    #[track_caller]
    fn run_to(&mut self, time: u64) {
        self.run_for(time - self.now);
        assert!(self.violation.is_none(), "{}", std::mem::take(self).outcome());
    }

    fn power_off_until(&mut self, time: u64) {
        (0..self.machines.len()).for_each(|m| self.stop_daemon(m, true));
        self.skip_time(time - self.now);
        (0..self.machines.len()).for_each(|m| self.boot(m, true));
    }

    fn add_job(&mut self, name: &str, expression: &str) {
        self.create_cron_job(
            CronSpec { schedule: schedule(expression), ..CronSpec::default() },
            template(name, "done"),
        );
        self.run_for(500);
    }

    fn leader(&self) -> MachineIndex {
        self.log.leader.unwrap()
    }

    fn results(&self, name: &str) -> Vec<CronRunState> {
        self.log.committed_state.cron_job(name).unwrap().history.iter().map(|run| run.state).collect()
    }

    #[track_caller]
    fn assert_starts(&self, count: usize, late_max_ms: u64) {
        for ((name, WallTime(due)), at) in &self.schedules.starts {
            let is_on_time = (due - EARLY_MAX_MS..=due + late_max_ms).contains(at);
            assert!(is_on_time, "seed {}: {name} was due at {due}, and started at {at}", self.seed);
        }
        assert_eq!(self.schedules.starts.len(), count, "seed {}", self.seed);
    }
}

#[test]
fn ten_thousand_times_get_one_run_each_despite_kills_pauses_and_clock_steps() {
    let mut world = cluster(1, 3, MIDNIGHT - 9_000);
    let mut rng = Rng::new(1);
    world.skips_plan_checks = true;
    for number in 0..40 {
        // No node takes these runs, because simulating their containers would take most of the time.
        let mut job = template(&format!("c{number}"), "done");
        job.mode =
            Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::from_secs(1) };
        Arc::make_mut(&mut job.task).placement.constraints.push("node.role==worker".parse().unwrap());
        let schedule = schedule("*/10 * * * * *");
        let overlap = Overlap::Allow;
        world.create_cron_job(CronSpec { schedule, overlap, keep_failed: 0, ..CronSpec::default() }, job);
    }
    for due in (0..250).map(|round| MIDNIGHT + round * 10_000) {
        // Half of the faults strike about when the entry with the runs is being replicated.
        world.run_to(if rng.percent(50) { due + rng.below(20) } else { due - rng.below(1_500) });
        let leader = world.leader();
        if rng.percent(50) {
            match world.machines.iter().position(|machine| machine.clock_offset != 0) {
                Some(m) => world.step_clock(m, 0),
                None => world.step_clock(rng.below(3) as usize, if rng.percent(50) { STEP } else { -STEP }),
            }
        }
        match rng.below(4) {
            0 => world.machines[leader].paused_until = world.now + rng.between(100, 3_000),
            1 => world.stop_daemon(leader, false),
            2 => world.stop_daemon(leader, true),
            _ => {}
        }
        world.run_to(due + 3_000);
        world.boot(leader, true);
        world.run_to(due + 8_000);
    }
    world.assert_starts(10_000, 8_000);
    assert!(world.schedules.starts.keys().all(|(_, due)| due.0 >= MIDNIGHT && due.0.is_multiple_of(10_000)));
    assert!(world.log.term > 100, "only {} elections", world.log.term);
}

#[test]
fn a_container_starts_within_half_a_second() {
    for seed in 0..10 {
        let mut world = cluster(seed, 3, MIDNIGHT - 5_000);
        world.add_job("job", "@daily");
        world.run_to(MIDNIGHT + 500);
        assert_eq!(world.started.len(), 1, "seed {seed}");
        world.assert_starts(1, 100);
    }
}

#[test]
fn killing_the_leader_at_second_59_delays_each_run_by_at_most_three_seconds() {
    let mut world = cluster(2, 3, MIDNIGHT + 5_000);
    world.add_job("job", "* * * * *");
    for minute in 1..=20 {
        world.run_to(MIDNIGHT + minute * MINUTE - 1_000);
        let leader = world.leader();
        world.stop_daemon(leader, true);
        world.run_to(world.now + 4_000);
        assert_eq!(world.started.len() as u64, minute);
        world.boot(leader, true);
    }
    world.run_to(world.now + 5_000);
    assert_eq!(world.results("job"), [CronRunState::Succeeded; 20]);
}

#[test]
fn a_time_during_an_outage_runs_late_only_within_the_catch_up_window() {
    for (back, state, message) in
        [(160, CronRunState::Succeeded, "10 minutes late"), (240, CronRunState::Missed, "missed")]
    {
        let mut world = cluster(3, 3, MIDNIGHT + 110 * MINUTE);
        world.add_job("job", "30 2 * * *");
        world.power_off_until(MIDNIGHT + back * MINUTE);
        world.run_to(world.now + 30_000);
        assert_eq!(world.results("job"), [state]);
        let run = &world.log.committed_state.cron_job("job").unwrap().history[0];
        assert!(run.message.contains(message), "{run:?}");
    }
}

#[test]
fn a_step_of_the_leaders_clock_changes_nothing() {
    // Cluster time follows a step at once shortly after boot, and gradually later.
    for (seed, (step, uptime)) in (0..).zip([(STEP, 0), (-STEP, 0), (STEP, 10 * MINUTE)]) {
        for (is_new, has_lost_one) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut world = cluster(seed, 3, MIDNIGHT - uptime);
            world.run_to(MIDNIGHT + 1_000);
            world.add_job("frequent", "*/20 * * * * *");
            world.add_job("nightly", "30 2 * * *");
            let leader = (world.leader() + usize::from(is_new)) % 3;
            if has_lost_one {
                world.stop_daemon((leader + 2) % 3, true);
            }
            world.step_clock(leader, step);
            if is_new {
                world.elect(Some(leader));
            }
            world.run_to(MIDNIGHT + 50_000);
            assert_eq!(world.leader(), leader);
            world.step_clock(leader, 0);
            world.run_to(MIDNIGHT + 90_000);
            world.assert_starts(4, 200);
            assert_eq!(world.results("frequent"), [CronRunState::Succeeded; 4]);
            assert!(world.results("nightly").is_empty());
        }
    }
}

#[test]
fn a_suspended_manager_catches_up_when_it_wakes() {
    let mut world = cluster(5, 1, MIDNIGHT - 2 * HOUR);
    world.add_job("early", "0 5 * * *");
    world.add_job("late", "30 5 * * *");
    let asleep = MIDNIGHT + 6 * HOUR + 1 - world.now;
    world.skip_time(asleep);
    // The monotonic clock stands still meanwhile.
    world.machines[0].clock.last_reported.as_mut().unwrap().0 += asleep;
    world.run_to(world.now + 30_000);
    assert_eq!(world.results("early"), [CronRunState::Missed]);
    assert_eq!(world.results("late"), [CronRunState::Succeeded]);
}

#[test]
fn nothing_is_written_before_or_after_a_run_and_a_backup_that_stops_its_service() {
    let mut world = cluster(6, 3, MIDNIGHT - 11 * MINUTE);
    world.create_database(world.machines[0].node.unwrap());
    world.poll_backup();
    world.add_job("job", "@daily");
    world.change_backup(BackupAction::Set(Box::new(BackupSpec {
        schedule: schedule("@daily"),
        destinations: vec!["node:m1".into()],
        consistency: Consistency::Stop,
        ..BackupSpec::default()
    })));
    for (from, to) in
        [(MIDNIGHT - 10 * MINUTE, MIDNIGHT - EARLY_MAX_MS), (MIDNIGHT + MINUTE, MIDNIGHT + 10 * MINUTE)]
    {
        world.run_to(from);
        let entries = world.log.entries.len();
        world.run_to(to);
        assert_eq!(world.log.entries.len(), entries, "{:?}", world.trace.last.back());
    }
    assert_eq!(world.results("job"), [CronRunState::Succeeded]);
    let policy = world.log.committed_state.backup_policy(VOLUME).unwrap();
    assert!(policy.last_stored.is_some() && world.runs_database(0), "{policy:?}");
    assert_eq!(world.started.len(), 3, "the run, and the database before and after its backup");
}
