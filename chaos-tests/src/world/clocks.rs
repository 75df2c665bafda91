//! Clock errors of hours, in one run out of sixteen: clocks are stepped while in use, and machines boot with a wrong
//! clock until NTP corrects it. In these runs, managers derive the cluster time as the daemon does. In all others
//! they use their raw clocks, which are off by seconds.

use super::rng::Rng;
use super::{Event, InjectedBug, MachineIndex, Options, World};
use rswarm_control::model::Role;
use rswarm_control::reconcile::liveness::LeaderClock;
use rswarm_control::{NodeId, State, Timestamp, WallTime, level, util::monotonic};
use std::time::Duration;

const HOUR: i64 = 3_600_000;
/// How long after boot the cluster time follows a machine's clock steps immediately.
const BOOT_WINDOW_MS: u64 = 600_000;

/// A machine's clock state.
#[derive(Clone, Debug, Default)]
pub(super) struct Clock {
    /// When the machine was switched on.
    up_since: u64,
    /// Whether NTP has synchronized it since then.
    is_synchronized: bool,
    /// The cluster time that its daemon last reported, in microseconds, and when.
    pub last_reported: Option<(u64, u64)>,
    /// When a leader last sent its daemon the time that schedules follow, and that time.
    pub remembered: Option<(u64, WallTime)>,
}

/// The time that a manager reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClockReading {
    /// Its clock, which may be behind the cluster's time.
    Wall(u64),
    /// The cluster's time.
    Monotonic(Timestamp),
}

impl ClockReading {
    /// The time of the next proposal.
    pub(super) fn proposal_time(self, state: &State) -> Timestamp {
        match self {
            Self::Wall(wall) => Timestamp(wall).max(state.cluster_time()),
            Self::Monotonic(time) => time,
        }
    }
}

/// The random generator for clock faults, in runs where clocks are off by hours.
pub(super) fn fault_rng(seed: u64, options: &Options) -> Option<Rng> {
    let is_enabled = match options.injected_bug {
        None => options.operations && seed % 16 == 13,
        Some(injected_bug) => injected_bug == InjectedBug::TimeStops,
    };
    is_enabled.then(|| Rng::new(seed ^ 0x000c_10c4))
}

impl World {
    /// Whether managers derive the cluster time as the daemon does.
    fn is_monotonic(&self) -> bool {
        self.clocks.is_some() && self.options.injected_bug != Some(InjectedBug::TimeStops)
    }

    /// Reads the time on a manager.
    pub(super) fn read_clock(&mut self, m: MachineIndex) -> ClockReading {
        let now = self.now;
        let wall = self.wall_clock(m);
        let is_monotonic = self.is_monotonic();
        let machine = &mut self.machines[m];
        let Some(replica) = machine.replica.as_ref().filter(|_| is_monotonic) else {
            return ClockReading::Wall(wall);
        };
        let cluster_time = replica.state.cluster_time();
        let clock = &mut machine.clock;
        let can_go_back = clock.is_synchronized && replica.state.feature_level() >= level::CLOCK_CORRECTION;
        let is_synchronized: &dyn Fn() -> bool = &|| can_go_back;
        let status =
            monotonic::ClockStatus { just_started: now - clock.up_since < BOOT_WINDOW_MS, is_synchronized };
        let last = clock.last_reported.map(|(then, reported)| (Duration::from_millis(now - then), reported));
        let time = monotonic::cluster_time_us(last, Timestamp(wall), cluster_time, status);
        clock.last_reported = Some((now, time));
        ClockReading::Monotonic(Timestamp(time / 1_000))
    }

    /// Records a leader's own clock with its heartbeats, and returns the cluster time.
    pub(super) fn record_leader_clock(&mut self, m: MachineIndex) -> Option<Timestamp> {
        let now = self.now;
        let wall = WallTime(self.wall_clock(m));
        let reading = self.read_clock(m);
        let machine = &mut self.machines[m];
        let at = reading.proposal_time(&machine.replica.as_ref()?.state);
        let remembered = machine.clock.remembered.map(|(then, time)| WallTime(time.0 + now - then));
        let clock = LeaderClock { node: machine.node?, wall, remembered };
        machine.leadership.as_mut()?.heartbeats.record_leader_clock(clock, at);
        Some(at)
    }

    /// The time that schedules follow, if this leader knows it.
    pub(super) fn wall_time(&mut self, m: MachineIndex) -> Option<WallTime> {
        let at = self.record_leader_clock(m)?;
        let machine = &self.machines[m];
        machine.leadership.as_ref()?.heartbeats.wall_time(&machine.replica.as_ref()?.state, at)
    }

    /// If the node is a manager, the leader records its clock and returns the time that schedules follow.
    pub(super) fn exchange_clocks(
        &mut self,
        m: MachineIndex,
        node: NodeId,
        wall: WallTime,
    ) -> Option<WallTime> {
        let state = &self.machines[m].replica.as_ref()?.state;
        state.node(node).filter(|node| node.role == Role::Manager)?;
        // A pass draws random numbers, which would change the saved seeds that have no schedules.
        let has_schedules = state.cron_jobs().next().is_some() || state.backup_policies().next().is_some();
        let at = self.record_leader_clock(m)?;
        if self.machines[m].leadership.as_mut()?.heartbeats.record_manager_clock(node, wall, at)
            && has_schedules
        {
            self.schedule_reconcile(m);
        }
        self.wall_time(m)
    }

    /// The offset that a machine's clock adds to the time it reports.
    pub(super) fn offset(&self, m: MachineIndex) -> i64 {
        if self.is_monotonic() { 0 } else { self.machines[m].clock_offset }
    }

    /// Extends `time` to allow for the cluster time running up to an eighth slower.
    pub(super) fn with_slow_clocks(&self, time: u64) -> u64 {
        if self.clocks.is_some() { time + time / 7 } else { time }
    }

    /// Sets the clock of a machine in use.
    pub(super) fn set_clock(&mut self) {
        let leader = self.log.leader;
        let Some(rng) = self.clocks.as_mut().filter(|_| !self.faults_stopped) else { return };
        let delay = rng.between(2_000, 15_000);
        let offset = random_offset(rng);
        let any = rng.below(self.machines.len() as u64) as usize;
        let m = leader.filter(|_| rng.percent(50)).unwrap_or(any);
        self.schedule(delay, Event::Clock);
        self.step_clock(m, offset);
    }

    pub(super) fn step_clock(&mut self, m: MachineIndex, offset: i64) {
        self.note(|| format!("the clock of m{m} is set, and is {} h ahead", offset / HOUR));
        let machine = &mut self.machines[m];
        // The kernel no longer trusts a clock that was set by hand.
        machine.clock_offset = offset;
        machine.clock.is_synchronized = false;
    }

    /// Starts a machine's clock, which may be wrong until NTP corrects it.
    pub(super) fn start_clock(&mut self, m: MachineIndex) {
        let up_since = self.now;
        let power = self.machines[m].outages;
        self.machines[m].clock = Clock { up_since, is_synchronized: self.faults_stopped, ..Clock::default() };
        let Some(rng) = self.clocks.as_mut().filter(|_| !self.faults_stopped) else { return };
        let offset = random_offset(rng);
        let ntp_delay = rng.between(3_000, 60_000);
        self.note(|| format!("m{m} starts with a clock that is {} h ahead", offset / HOUR));
        self.machines[m].clock_offset = offset;
        self.schedule(ntp_delay, Event::TimeServer { m, power });
    }

    /// Corrects a machine's clock by NTP, unless it was powered off since the request.
    pub(super) fn correct_clock(&mut self, m: MachineIndex, power_cycle: u64) {
        let machine = &mut self.machines[m];
        if machine.outages == power_cycle {
            machine.clock_offset = 0;
            machine.clock.is_synchronized = true;
            self.note(|| format!("NTP corrects the clock of m{m}"));
        }
    }

    /// Corrects all clocks by NTP.
    pub(super) fn correct_clocks(&mut self) {
        if self.clocks.is_some() {
            (0..self.machines.len()).for_each(|m| self.correct_clock(m, self.machines[m].outages));
        }
    }
}

/// An offset of some hours in either direction, or none.
fn random_offset(rng: &mut Rng) -> i64 {
    (rng.below(17) as i64 - 8) * HOUR
}
