//! Fault injection: power loss, freezing, network faults and daemon failures.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::atomic::AtomicBool,
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    Lab, connected, freeze,
    links::{self, Carried, Link},
    machine::{CLOCK_FILE, clock_of},
    orders::{eventually, order},
    process::Process,
    record::{Cut, Worse},
    running,
};

/// The lowest CPU limit of a node, in percent of one CPU: the kernel's minimum quota is 1 ms.
pub const CPU_MIN: u32 = 5;

impl Lab {
    /// Powers a node off: its link goes down, then all its processes are killed at once. Only its disk remains.
    /// Does nothing if the node is off.
    pub fn kill(&self, name: &str) -> Result<()> {
        self.change(|record| {
            let node = record.node(name)?.clone();
            self.power_off(record, &node)?;
            record.node_mut(name)?.init = None;
            Ok(())
        })
    }

    /// Freezes all processes of a node. Its kernel still responds to packets that need no process.
    pub fn pause(&self, name: &str) -> Result<()> {
        self.change(|record| {
            let init = running(record.node(name)?)?;
            if record.backend.is_vm() {
                return order(init, "pause").map(drop);
            }
            let groups = self.groups().node(name);
            if groups.exist() { groups.freeze() } else { freeze::stop(init) }
        })
    }

    /// Resumes a paused node.
    pub fn resume(&self, name: &str) -> Result<()> {
        self.change(|record| {
            let init = running(record.node(name)?)?;
            if record.backend.is_vm() {
                return order(init, "resume").map(drop);
            }
            let groups = self.groups().node(name);
            if groups.exist() { groups.thaw() } else { freeze::resume_processes(init) }
        })
    }

    /// Limits a node's daemon, or its VM, to `percent` of one CPU. `None` removes the limit, as does powering the
    /// node off.
    ///
    /// # Errors
    /// If the node is off, if the limit is less than [`CPU_MIN`], or if no cgroup here can enforce it.
    pub fn set_cpu(&self, name: &str, percent: Option<u32>) -> Result<()> {
        if percent.is_some_and(|percent| percent < CPU_MIN) {
            bail!("the CPU limit must be at least {CPU_MIN}%; use `rswarm lab pause` to freeze a node");
        }
        self.change(|record| {
            running(record.node(name)?)?;
            self.groups().node(name).slow_down(percent)
        })
    }

    /// Switches on a node that is off: the same disk and address, a new boot.
    ///
    /// After a reboot of this machine, the first node to start brings the switch back as well.
    pub fn start(&self, name: &str) -> Result<()> {
        self.change(|record| {
            if record.node(name)?.init.is_some_and(Process::is_alive) {
                bail!("{name} is already on");
            }
            self.connect(record)?;
            self.boot(record, name)
        })
    }

    /// Resets a node: it boots again at once, with its disk unchanged.
    pub fn reset(&self, name: &str) -> Result<()> {
        self.change(|record| {
            let node = record.node(name)?.clone();
            let init = running(&node)?;
            if !record.backend.is_vm() {
                self.power_off(record, &node)?;
                record.node_mut(name)?.init = None;
                return self.boot(record, name);
            }
            order(init, "reset")?;
            record.node_mut(name)?.boots += 1;
            self.begin(record, &[name.to_owned()], &mut |_, _| (), &AtomicBool::new(false))
        })
    }

    /// Splits the lab: nodes in different groups cannot reach each other. Nodes that are not named make one
    /// more group. Replaces earlier cuts; this machine reaches all nodes.
    pub fn partition(&self, groups: &[Vec<String>]) -> Result<()> {
        self.change(|record| {
            let mut side = std::collections::BTreeMap::new();
            for (number, name) in
                groups.iter().enumerate().flat_map(|(number, names)| names.iter().map(move |n| (number, n)))
            {
                record.node(name)?;
                ensure!(side.insert(name.clone(), number).is_none(), "{name} is named twice");
            }
            let names: Vec<&String> = record.nodes.iter().map(|node| &node.name).collect();
            let of = |name: &str| side.get(name).copied().unwrap_or(groups.len());
            let mut cuts = BTreeSet::new();
            for from in &names {
                for to in names.iter().filter(|to| of(from) != of(to)) {
                    cuts.insert(Cut { from: from.to_string(), to: to.to_string() });
                }
            }
            if cuts.is_empty() {
                bail!("all nodes would be in one partition; specify a group that excludes at least one node");
            }
            record.cuts = cuts;
            self.pass(record)
        })
    }

    /// Cuts one direction of one link: packets from `from` no longer reach `to`. The other direction stays.
    pub fn cut(&self, from: &str, to: &str) -> Result<()> {
        self.change(|record| {
            let (from, to) = (record.node(from)?.name.clone(), record.node(to)?.name.clone());
            record.cuts.insert(Cut { from, to });
            self.pass(record)
        })
    }

    /// Sets the faults of one direction of one link, or removes them.
    pub fn link(&self, from: &str, to: &str, link: Link) -> Result<()> {
        self.links(&[(from.to_string(), to.to_string())], link)
    }

    /// The same for many links, each given by its two nodes.
    pub fn links(&self, ends: &[(String, String)], link: Link) -> Result<()> {
        link.check()?;
        self.change(|record| {
            for (from, to) in ends {
                let (from, to) = (record.node(from)?.name.clone(), record.node(to)?.name.clone());
                ensure!(from != to, "a link needs two different nodes");
                record.links.retain(|worse| (&worse.from, &worse.to) != (&from, &to));
                if !link.is_whole() {
                    record.links.push(Worse { from, to, link });
                }
            }
            self.pass(record)
        })
    }

    /// The packets that faulty links have carried and lost, all together, since the switch started.
    pub fn carried(&self) -> Result<Carried> {
        let (switch, _) = connected(&self.record()?)?;
        let path = format!("/proc/{}/net/dev", switch.pid);
        let table = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Ok(links::carried(&table))
    }

    /// Repairs all links.
    pub fn heal(&self) -> Result<()> {
        self.change(|record| {
            record.cuts.clear();
            record.links.clear();
            self.pass(record)
        })
    }

    /// Offsets a node's clock from the host's by `ahead_ms`, which may be negative. Its daemon notices immediately.
    /// The offset survives a power cycle. Containers see the host's clock.
    pub fn set_clock(&self, name: &str, ahead_ms: i64) -> Result<()> {
        self.change(|record| {
            let node = record.node(name)?;
            let own = self.directory.join(&node.name);
            let path = own.join(CLOCK_FILE);
            if record.backend.is_vm()
                && let Some(init) = node.init.filter(|init| init.is_alive())
            {
                order(init, &format!("clock {}", ahead_ms.saturating_sub(clock_of(&own))))?;
            }
            // Always of the same length, because the file may be read while it is written.
            let text = format!("{ahead_ms:<21}\n");
            let file = File::options().create(true).write(true).truncate(false).open(&path);
            file.and_then(|file| file.write_all_at(text.as_bytes(), 0))
                .with_context(|| format!("cannot write {}", path.display()))
        })
    }

    /// Kills a node's daemon and nothing else, as `kill -9` does, and returns once it is gone.
    pub fn daemon_kill(&self, name: &str) -> Result<()> {
        self.end_daemon(name, "kill")
    }

    /// Stops a node's daemon gracefully, and waits for it to exit.
    pub fn daemon_stop(&self, name: &str) -> Result<()> {
        self.end_daemon(name, "stop")
    }

    /// Starts a node's daemon after it has ended.
    pub fn daemon_start(&self, name: &str) -> Result<()> {
        order(running(self.record()?.node(name)?)?, "start").map(drop)
    }

    /// Replaces a node's daemon with one from another binary, as an upgrade does, and waits until the new daemon has
    /// replaced the node's gateway.
    pub fn daemon_upgrade(&self, name: &str) -> Result<()> {
        self.daemon_stop(name)?;
        let init = running(self.record()?.node(name)?)?;
        order(init, "upgrade")?;
        eventually(&format!("the gateway of {name} runs the new binary"), || {
            Ok(order(init, "upgraded")? == "yes")
        })
    }

    fn end_daemon(&self, name: &str, how: &str) -> Result<()> {
        let init = running(self.record()?.node(name)?)?;
        order(init, how)?;
        eventually(&format!("the daemon of {name} has exited"), || {
            Ok(!order(init, "status")?.starts_with("running"))
        })
    }
}
