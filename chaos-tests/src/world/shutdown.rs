//! A graceful reboot: the machine stops its tasks as its daemon does, and then loses power.

use super::machine::Power;
use super::{Event, MachineIndex, World};
use rswarm_control::dispatch::shutdown::{DRAIN_TIMEOUT, StopPlan};
use std::time::Duration;

/// How often a machine checks whether its tasks have stopped.
const POLL_INTERVAL: u64 = 100;

impl World {
    /// Begins a graceful reboot. Without a daemon there is only a power cycle.
    pub(super) fn reboot(&mut self, m: MachineIndex) {
        let machine = &mut self.machines[m];
        if machine.power != Power::On || machine.agent.finished {
            return self.power_cycle(m);
        }
        machine.description.shutting_down = true;
        let agent = &mut machine.agent;
        let drain_timeout = if agent.has_session() { DRAIN_TIMEOUT } else { Duration::ZERO };
        let effects = agent.worker.shut_down(StopPlan::from_assignment(&agent.assignment), drain_timeout);
        let boot = machine.boot;
        self.note(|| format!("m{m} shuts down"));
        self.close_session(m, false);
        self.execute(m, effects);
        self.schedule(POLL_INTERVAL, Event::ShutDown { m, boot });
    }

    /// Switches the machine off once its tasks have stopped, unless a fault has ended its daemon meanwhile.
    pub(super) fn finish_shutdown(&mut self, m: MachineIndex, boot: u64) {
        let machine = &self.machines[m];
        if machine.boot != boot {
            return;
        }
        if machine.agent.worker.has_shut_down() {
            self.power_cycle(m)
        } else {
            self.schedule(POLL_INTERVAL, Event::ShutDown { m, boot })
        }
    }

    fn power_cycle(&mut self, m: MachineIndex) {
        if self.machines[m].power != Power::Off {
            self.stop_daemon(m, true);
            let wait = self.rng.between(2_000, 20_000);
            self.schedule(wait, Event::Boot { m, power: true });
        }
    }
}
