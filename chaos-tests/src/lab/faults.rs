//! Fault injection: power loss, freezing, network faults and daemon failures.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::atomic::AtomicBool,
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    Lab,
    control::{eventually, send_command},
    freeze,
    links::{self, Link, PacketCounters},
    machine::{CLOCK_FILE, read_clock_offset},
    process::Process,
    record::{Cut, DegradedLink},
    running_init, switch_and_subnet,
};

/// The lowest CPU limit of a node, in percent of one CPU: the kernel's minimum quota is 1 ms.
pub const CPU_PERCENT_MIN: u32 = 5;

impl Lab {
    /// Powers a node off: its link goes down, then all its processes are killed at once. Only its disk remains.
    /// Does nothing if the node is off.
    pub fn kill(&self, name: &str) -> Result<()> {
        self.update_record(|record| {
            let node = record.node(name)?.clone();
            self.power_off(record, &node)?;
            record.node_mut(name)?.init = None;
            Ok(())
        })
    }

    /// Freezes all processes of a node. Its kernel still responds to packets that need no process.
    pub fn pause(&self, name: &str) -> Result<()> {
        self.update_record(|record| {
            let init = running_init(record.node(name)?)?;
            if record.backend.is_vm() {
                return send_command(init, "pause").map(drop);
            }
            let cgroups = self.cgroups().node(name);
            if cgroups.exist() { cgroups.freeze() } else { freeze::stop(init) }
        })
    }

    /// Resumes a paused node.
    pub fn resume(&self, name: &str) -> Result<()> {
        self.update_record(|record| {
            let init = running_init(record.node(name)?)?;
            if record.backend.is_vm() {
                return send_command(init, "resume").map(drop);
            }
            let cgroups = self.cgroups().node(name);
            if cgroups.exist() { cgroups.thaw() } else { freeze::resume_processes(init) }
        })
    }

    /// Limits a node's daemon, or its VM, to `percent` of one CPU. `None` removes the limit, as does powering the
    /// node off.
    ///
    /// # Errors
    /// If the node is off, if the limit is less than [`CPU_PERCENT_MIN`], or if no cgroup here can enforce it.
    pub fn set_cpu(&self, name: &str, percent: Option<u32>) -> Result<()> {
        if percent.is_some_and(|percent| percent < CPU_PERCENT_MIN) {
            bail!(
                "the CPU limit must be at least {CPU_PERCENT_MIN}%; use `rswarm lab pause` to freeze a node"
            );
        }
        self.update_record(|record| {
            running_init(record.node(name)?)?;
            self.cgroups().node(name).limit_cpu(percent)
        })
    }

    /// Powers on a node that is off: the same disk and address, a new boot.
    ///
    /// After a reboot of this machine, the first node to start brings the switch back as well.
    pub fn start(&self, name: &str) -> Result<()> {
        self.update_record(|record| {
            if record.node(name)?.init.is_some_and(Process::is_alive) {
                bail!("{name} is already on");
            }
            self.connect(record)?;
            self.boot(record, name)
        })
    }

    /// Resets a node: it boots again at once, with its disk unchanged.
    pub fn reset(&self, name: &str) -> Result<()> {
        self.update_record(|record| {
            let node = record.node(name)?.clone();
            let init = running_init(&node)?;
            if !record.backend.is_vm() {
                self.power_off(record, &node)?;
                record.node_mut(name)?.init = None;
                return self.boot(record, name);
            }
            send_command(init, "reset")?;
            record.node_mut(name)?.boots += 1;
            self.start_daemons(record, &[name.to_owned()], &mut |_, _| (), &AtomicBool::new(false))
        })
    }

    /// Splits the lab: nodes in different groups cannot reach each other. Nodes that are not named make one
    /// more group. Replaces earlier cuts; this machine reaches all nodes.
    pub fn partition(&self, groups: &[Vec<String>]) -> Result<()> {
        self.update_record(|record| {
            let mut group_by_node = std::collections::BTreeMap::new();
            for (number, name) in
                groups.iter().enumerate().flat_map(|(number, names)| names.iter().map(move |n| (number, n)))
            {
                record.node(name)?;
                ensure!(group_by_node.insert(name.clone(), number).is_none(), "{name} is named twice");
            }
            let names: Vec<&String> = record.nodes.iter().map(|node| &node.name).collect();
            let group_of = |name: &str| group_by_node.get(name).copied().unwrap_or(groups.len());
            let mut cuts = BTreeSet::new();
            for from in &names {
                for to in names.iter().filter(|to| group_of(from) != group_of(to)) {
                    cuts.insert(Cut { from: from.to_string(), to: to.to_string() });
                }
            }
            if cuts.is_empty() {
                bail!("all nodes would be in one partition; specify a group that excludes at least one node");
            }
            record.cuts = cuts;
            self.apply_network_faults(record)
        })
    }

    /// Cuts one direction of one link: packets from `from` no longer reach `to`. The other direction stays.
    pub fn cut(&self, from: &str, to: &str) -> Result<()> {
        self.update_record(|record| {
            let from = record.node(from)?.name.clone();
            let to = record.node(to)?.name.clone();
            record.cuts.insert(Cut { from, to });
            self.apply_network_faults(record)
        })
    }

    /// Sets the faults of one direction of one link, or removes them.
    pub fn link(&self, from: &str, to: &str, link: Link) -> Result<()> {
        self.links(&[(from.to_string(), to.to_string())], link)
    }

    /// Like [`Self::link`], for several pairs of sender and receiver.
    pub fn links(&self, pairs: &[(String, String)], link: Link) -> Result<()> {
        link.check()?;
        self.update_record(|record| {
            for (from, to) in pairs {
                let from = record.node(from)?.name.clone();
                let to = record.node(to)?.name.clone();
                ensure!(from != to, "a link needs two different nodes");
                record.links.retain(|degraded| (&degraded.from, &degraded.to) != (&from, &to));
                if !link.is_healthy() {
                    record.links.push(DegradedLink { from, to, link });
                }
            }
            self.apply_network_faults(record)
        })
    }

    /// The total packet counts of all degraded links since the switch started.
    pub fn packet_counters(&self) -> Result<PacketCounters> {
        let (switch, _) = switch_and_subnet(&self.record()?)?;
        let path = format!("/proc/{}/net/dev", switch.pid);
        let table = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        Ok(links::parse_counters(&table))
    }

    /// Repairs all links.
    pub fn heal(&self) -> Result<()> {
        self.update_record(|record| {
            record.cuts.clear();
            record.links.clear();
            self.apply_network_faults(record)
        })
    }

    /// Offsets a node's clock from the host's by `ahead_ms`, which may be negative. Its daemon notices immediately.
    /// The offset survives a power cycle. Containers see the host's clock.
    pub fn set_clock(&self, name: &str, ahead_ms: i64) -> Result<()> {
        self.update_record(|record| {
            let node = record.node(name)?;
            let node_dir = self.directory.join(&node.name);
            let path = node_dir.join(CLOCK_FILE);
            if record.backend.is_vm()
                && let Some(init) = node.init.filter(|init| init.is_alive())
            {
                send_command(
                    init,
                    &format!("clock {}", ahead_ms.saturating_sub(read_clock_offset(&node_dir))),
                )?;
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
        self.terminate_daemon(name, "kill")
    }

    /// Stops a node's daemon gracefully, and waits for it to exit.
    pub fn daemon_stop(&self, name: &str) -> Result<()> {
        self.terminate_daemon(name, "stop")
    }

    /// Starts a node's daemon after it has exited.
    pub fn daemon_start(&self, name: &str) -> Result<()> {
        send_command(running_init(self.record()?.node(name)?)?, "start").map(drop)
    }

    /// Replaces a node's daemon with one from another binary, as an upgrade does, and waits until the new daemon has
    /// replaced the node's gateway.
    pub fn daemon_upgrade(&self, name: &str) -> Result<()> {
        self.daemon_stop(name)?;
        let init = running_init(self.record()?.node(name)?)?;
        send_command(init, "upgrade")?;
        eventually(&format!("the gateway of {name} runs the new binary"), || {
            Ok(send_command(init, "upgraded")? == "yes")
        })
    }

    fn terminate_daemon(&self, name: &str, command: &str) -> Result<()> {
        let init = running_init(self.record()?.node(name)?)?;
        send_command(init, command)?;
        eventually(&format!("the daemon of {name} has exited"), || {
            Ok(!send_command(init, "status")?.starts_with("running"))
        })
    }
}
