//! Powers nodes and their switch on and off.

use std::{
    ffi::OsStr,
    fs,
    process::Stdio,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::Signal;

use super::{
    Lab, OPERATION_TIMEOUT, Options, Progress, connected, disks, egress, links, machine,
    orders::{order, order_within, spawn, tail},
    process::Process,
    record::{self, NodeRecord, Record},
    rootless, running, vm,
    wire::{self, Passing, Port},
};

/// The number of nodes that are started at a time.
const BOOT_CONCURRENCY: usize = 8;

/// While waiting for machines, interruptions are checked this often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Lab {
    pub(super) fn build(
        &self,
        options: &Options,
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        let program = fs::canonicalize(&options.program)
            .with_context(|| format!("cannot find the binary {}", options.program.display()))?;
        let mut record = Record::new(&options.name, program, options.daemon_command.clone())?;
        record.backend = options.backend;
        (record.internet, record.config) = (options.internet, options.config.clone());
        if record.backend.is_debian() {
            vm::debian::link_image(&self.directory, progress, interrupted)?;
        }
        record.nodes = (1..=options.nodes)
            .map(|number| NodeRecord {
                name: format!("n{number}"),
                number,
                manager: number <= options.managers,
                disk: options.disk_of(&format!("n{number}")),
                capacity: options.capacity_of(&format!("n{number}")),
                services: options.services_of(&format!("n{number}")),
                ..NodeRecord::default()
            })
            .collect();
        record.write(&self.directory)?;
        self.connect(&mut record)?;
        record.write(&self.directory)?;
        let subnet = record.subnet.context("a connected lab has a subnet")?;
        progress(&self.name, &format!("{} nodes on {subnet}", options.nodes));
        let nodes: Vec<String> = record.nodes.iter().map(|node| node.name.clone()).collect();
        self.boot_all(&mut record, &nodes, progress, interrupted)?;
        record.write(&self.directory)
    }

    /// Makes sure that there is a switch, and that this machine is connected to it.
    pub(super) fn connect(&self, record: &mut Record) -> Result<()> {
        let groups = self.groups();
        groups.create()?;
        let arguments = [self.directory.as_os_str()];
        let log = self.directory.join("switch.log");
        if record.backend.is_debian() && !record.private_network.is_some_and(Process::is_alive) {
            let command = vm::debian::network::PRIVATE;
            record.private_network = Some(spawn(&record.program, command, &arguments, Stdio::null(), &log)?);
        }
        if record.switch.is_some_and(Process::is_alive) {
            return Ok(());
        }
        let switch = spawn(&record.program, machine::SWITCH, &arguments, Stdio::null(), &log)?;
        record.switch = Some(switch);
        self.lay_cable(record, switch)
    }

    /// Connects this machine to a switch, unless the lab is detached.
    pub(super) fn lay_cable(&self, record: &mut Record, switch: Process) -> Result<()> {
        let subnet = match record.detached {
            true => {
                wire::without_host(switch)?;
                record.subnet.context("the lab has no network yet")?
            }
            false => wire::connect_host(switch, record.subnet)?,
        };
        record.subnet = Some(subnet);
        wire::ready_switch(switch, subnet)
    }

    pub(super) fn boot(&self, record: &mut Record, name: &str) -> Result<()> {
        self.boot_all(record, &[name.to_owned()], &mut |_, _| (), &AtomicBool::new(false))
    }

    /// Powers on nodes in batches, and starts their daemons once all links are connected.
    pub(super) fn boot_all(
        &self,
        record: &mut Record,
        names: &[String],
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        if record.backend.is_vm() {
            vm::prepare_lab(&self.directory, record)?;
        }
        for name in names {
            let own = self.directory.join(name);
            if record.backend.is_vm() {
                record::private_directory(&own)?;
                vm::prepare_node(&own, record.node(name)?, record.backend)?;
            } else {
                let state = own.join("state");
                record::private_directory(&state)?;
                disks::insert(&state, record.node(name)?)?;
            }
            self.groups().node(name).create()?;
        }
        // A new boot reads its settings from the record.
        record.write(&self.directory)?;
        let (switch, subnet) = connected(record)?;
        // A command in a rootless lab's namespaces cannot reach the host's network, so its parent does this.
        if !rootless::is_reexecuted() {
            egress::ensure(&self.directory, record)?;
        }
        for some in names.chunks(BOOT_CONCURRENCY) {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let program = &record.program;
            let raised = thread::scope(|scope| {
                let raise = |name: &'_ String| {
                    let (name, own) = (name.clone(), self.directory.join(name));
                    scope.spawn(move || {
                        let arguments = [self.directory.as_os_str(), OsStr::new(&name)];
                        let log = own.join("init.log");
                        (spawn(program, machine::INIT, &arguments, Stdio::null(), &log), name)
                    })
                };
                let threads: Vec<_> = some.iter().map(raise).collect();
                threads.into_iter().map(thread::ScopedJoinHandle::join).collect::<Vec<_>>()
            });
            // All started nodes are recorded before any error is returned, so that they can be removed.
            let mut failed = None;
            let mut up = Vec::new();
            for one in raised {
                let (init, name) = one.map_err(|_| anyhow!("a thread that boots a node panicked"))?;
                match init {
                    Ok(init) => {
                        let node = record.node_mut(&name)?;
                        node.init = Some(init);
                        node.boots += 1;
                        up.push((init, Port { name, number: node.number }));
                    }
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
            record.write(&self.directory)?;
            if let Some(error) = failed {
                return Err(error);
            }
            for (init, port) in up {
                ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
                if record.backend.is_vm() {
                    wire::ready_plugged(switch, &port)?;
                } else {
                    wire::plug(switch, init, &port, subnet)?;
                }
                if record.internet {
                    wire::add_default_route(init, subnet)?;
                }
                self.link_sockets(&port.name, init)?;
                let doing = if record.backend.is_vm() { "boots" } else { "up" };
                progress(&port.name, &format!("{} {doing}", subnet.node(port.number)));
            }
        }
        self.pass(record)?;
        self.begin(record, names, progress, interrupted)
    }

    /// Starts the daemons of powered-on nodes as soon as the nodes accept control commands. On Debian nodes, systemd
    /// starts them.
    pub(super) fn begin(
        &self,
        record: &Record,
        names: &[String],
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        if record.backend.is_vm() {
            self.await_boots(record, names, progress, interrupted)?;
        }
        if record.backend.is_debian() {
            return Ok(());
        }
        for name in names {
            let init = running(record.node(name)?)?;
            order(init, "start").with_context(|| format!("cannot start the daemon of {name}"))?;
        }
        Ok(())
    }

    /// Waits until machines have booted, and reports how long each took.
    fn await_boots(
        &self,
        record: &Record,
        names: &[String],
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        let (report, output) = mpsc::channel();
        let is_debian = record.backend.is_debian();
        let timeout = if is_debian { vm::debian::TIMEOUT } else { vm::BOOT_TIMEOUT };
        let end = Instant::now() + timeout;
        for name in names {
            let (init, name, report) = (running(record.node(name)?)?, name.clone(), report.clone());
            let lab = Self { name: self.name.clone(), directory: self.directory.clone(), owned: false };
            // This thread is not joined: it ends with the machine.
            thread::spawn(move || {
                let booted = order_within(init, "booted", timeout).and_then(|booted| match is_debian {
                    true => Ok(format!("{booted}; systemd is {}", vm::debian::finish_boot(&lab, &name)?)),
                    false => Ok(booted),
                });
                let _ = report.send((name, booted));
            });
        }
        drop(report);
        let mut left = names.len();
        while left > 0 {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            match output.recv_timeout(POLL_INTERVAL) {
                Ok((name, booted)) => {
                    let log_tail = || {
                        let console = tail(&self.directory.join(&name).join(vm::CONSOLE), 15);
                        format!("{name} did not boot; last console output:\n{console}\n")
                    };
                    progress(&name, &booted.with_context(log_tail)?);
                    left -= 1;
                }
                Err(RecvTimeoutError::Timeout) if Instant::now() < end => {}
                Err(_) => bail!("the VMs did not boot within {timeout:?}"),
            }
        }
        Ok(())
    }

    pub(super) fn power_off(&self, record: &Record, node: &NodeRecord) -> Result<()> {
        if let Some(switch) = record.switch.filter(|switch| switch.is_alive()) {
            wire::unplug(switch, &node.name)?;
        }
        let groups = self.groups().node(&node.name);
        if let Some(init) = node.init {
            init.signal(Signal::KILL).context("cannot kill a node's init process")?;
        }
        groups.kill()?;
        if let Some(init) = node.init
            && !init.wait(OPERATION_TIMEOUT).context("cannot wait for a node to exit")?
        {
            bail!("the init process of {} (PID {}) did not exit after SIGKILL", node.name, init.pid);
        }
        groups.remove()
    }

    /// Sets the switch's routes and faults as in the record.
    pub(super) fn pass(&self, record: &Record) -> Result<()> {
        let (switch, subnet) = connected(record)?;
        let on = record.nodes.iter().filter(|node| node.init.is_some_and(Process::is_alive));
        let ports: Vec<Port> = on.map(|node| Port { name: node.name.clone(), number: node.number }).collect();
        if !record.links.is_empty() || wire::has(switch, links::DEVICE)? {
            // The switch must read the faults before packets are routed to its TUN device.
            record.write(&self.directory)?;
            switch.signal(Signal::HUP).context("cannot signal the switch")?;
        }
        let worse = record.links.iter().map(|worse| (worse.from.clone(), worse.to.clone())).collect();
        wire::pass(switch, &ports, &Passing { cuts: &record.cuts, worse }, subnet)
    }
}
