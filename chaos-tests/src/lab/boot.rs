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
    Lab, OPERATION_TIMEOUT, Options, Progress,
    control::{send_command, send_command_within, spawn, tail},
    disks, egress, links, machine,
    process::Process,
    record::{self, NodeRecord, Record},
    rootless, running_init,
    switch::{self, LinkFaults, Port},
    switch_and_subnet, vm,
};

/// The number of nodes that are started at a time.
const BOOT_CONCURRENCY: usize = 8;

/// How often to check for an interrupt while VMs boot.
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
        record.internet = options.internet;
        record.config = options.config.clone();
        record.stability_period = options.stability_period;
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
        let subnet = record.subnet.context("the lab has no network yet")?;
        let noun = if options.nodes == 1 { "node" } else { "nodes" };
        progress(&self.name, &format!("{} {noun} on {subnet}", options.nodes));
        let nodes: Vec<String> = record.nodes.iter().map(|node| node.name.clone()).collect();
        self.boot_all(&mut record, &nodes, progress, interrupted)?;
        record.write(&self.directory)
    }

    /// Makes sure that there is a switch, and that this machine is connected to it.
    pub(super) fn connect(&self, record: &mut Record) -> Result<()> {
        let cgroups = self.cgroups();
        cgroups.create()?;
        let arguments = [self.directory.as_os_str()];
        let log = self.directory.join("switch.log");
        if record.backend.is_debian() && !record.private_network.is_some_and(Process::is_alive) {
            let command = vm::debian::network::PRIVATE_NETWORK_COMMAND;
            record.private_network = Some(spawn(&record.program, command, &arguments, Stdio::null(), &log)?);
        }
        if record.switch.is_some_and(Process::is_alive) {
            return Ok(());
        }
        let switch = spawn(&record.program, machine::SWITCH_COMMAND, &arguments, Stdio::null(), &log)?;
        record.switch = Some(switch);
        self.connect_switch(record, switch)
    }

    /// Connects this machine to a switch, unless the lab is detached.
    pub(super) fn connect_switch(&self, record: &mut Record, switch: Process) -> Result<()> {
        let subnet = if record.detached {
            switch::create_detached_host_port(switch)?;
            record.subnet.context("the lab has no network yet")?
        } else {
            switch::connect_host(switch, record.subnet)?
        };
        record.subnet = Some(subnet);
        switch::set_up_host_port(switch, subnet)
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
            let node_dir = self.directory.join(name);
            if record.backend.is_vm() {
                record::create_private_directory(&node_dir)?;
                vm::prepare_node(&node_dir, record.node(name)?, record.backend)?;
            } else {
                let state = node_dir.join("state");
                record::create_private_directory(&state)?;
                disks::ensure_mounted(&state, record.node(name)?)?;
            }
            self.cgroups().node(name).create()?;
        }
        // A new boot reads its settings from the record.
        record.write(&self.directory)?;
        let (switch, subnet) = switch_and_subnet(record)?;
        // A command in a rootless lab's namespaces cannot reach the host's network, so its parent does this.
        if !rootless::is_reexecuted() {
            egress::ensure(&self.directory, record)?;
        }
        for batch in names.chunks(BOOT_CONCURRENCY) {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            let program = &record.program;
            let results = thread::scope(|scope| {
                let spawn_init = |name: &'_ String| {
                    let (name, node_dir) = (name.clone(), self.directory.join(name));
                    scope.spawn(move || {
                        let arguments = [self.directory.as_os_str(), OsStr::new(&name)];
                        let log = node_dir.join("init.log");
                        (spawn(program, machine::INIT_COMMAND, &arguments, Stdio::null(), &log), name)
                    })
                };
                let threads: Vec<_> = batch.iter().map(spawn_init).collect();
                threads.into_iter().map(thread::ScopedJoinHandle::join).collect::<Vec<_>>()
            });
            // All started nodes are recorded before any error is returned, so that they can be removed.
            let mut first_error = None;
            let mut started = Vec::new();
            for result in results {
                let (init, name) = result.map_err(|_| anyhow!("a thread that boots a node panicked"))?;
                match init {
                    Ok(init) => {
                        let node = record.node_mut(&name)?;
                        node.init = Some(init);
                        node.boots += 1;
                        started.push((init, Port { name, number: node.number }));
                    }
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            record.write(&self.directory)?;
            if let Some(error) = first_error {
                return Err(error);
            }
            for (init, port) in started {
                ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
                if record.backend.is_vm() {
                    switch::set_up_vm_port(switch, &port)?;
                } else {
                    switch::plug(switch, init, &port, subnet)?;
                }
                if record.internet {
                    switch::add_default_route(init, subnet)?;
                }
                self.link_sockets(&port.name, init)?;
                let phase = if record.backend.is_vm() { "booting" } else { "up" };
                progress(&port.name, &format!("{} {phase}", subnet.node(port.number)));
            }
        }
        self.apply_network_faults(record)?;
        self.start_daemons(record, names, progress, interrupted)
    }

    /// Starts the daemons of powered-on nodes as soon as the nodes accept control commands. On Debian nodes, systemd
    /// starts them.
    pub(super) fn start_daemons(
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
            let init = running_init(record.node(name)?)?;
            send_command(init, "start").with_context(|| format!("cannot start the daemon of {name}"))?;
        }
        Ok(())
    }

    /// Waits until VMs have booted, and reports how long each took.
    fn await_boots(
        &self,
        record: &Record,
        names: &[String],
        progress: Progress<'_>,
        interrupted: &AtomicBool,
    ) -> Result<()> {
        let (sender, receiver) = mpsc::channel();
        let is_debian = record.backend.is_debian();
        let timeout = if is_debian { vm::debian::TIMEOUT } else { vm::BOOT_TIMEOUT };
        let deadline = Instant::now() + timeout;
        for name in names {
            let init = running_init(record.node(name)?)?;
            let name = name.clone();
            let sender = sender.clone();
            let lab = Self { name: self.name.clone(), directory: self.directory.clone(), owned: false };
            // This thread is not joined: it exits when the VM does.
            thread::spawn(move || {
                let booted = send_command_within(init, "booted", timeout).and_then(|booted| {
                    if is_debian {
                        Ok(format!("{booted}; systemd is {}", vm::debian::finish_boot(&lab, &name)?))
                    } else {
                        Ok(booted)
                    }
                });
                let _ = sender.send((name, booted));
            });
        }
        drop(sender);
        let mut remaining = names.len();
        while remaining > 0 {
            ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok((name, booted)) => {
                    let log_tail = || {
                        let console = tail(&self.directory.join(&name).join(vm::CONSOLE_LOG), 15);
                        format!("{name} did not boot; last console output:\n{console}\n")
                    };
                    progress(&name, &booted.with_context(log_tail)?);
                    remaining -= 1;
                }
                Err(RecvTimeoutError::Timeout) if Instant::now() < deadline => {}
                Err(_) => bail!("the VMs did not boot within {timeout:?}"),
            }
        }
        Ok(())
    }

    pub(super) fn power_off(&self, record: &Record, node: &NodeRecord) -> Result<()> {
        if let Some(switch) = record.switch.filter(|switch| switch.is_alive()) {
            switch::unplug(switch, &node.name)?;
        }
        let cgroups = self.cgroups().node(&node.name);
        if let Some(init) = node.init {
            init.signal(Signal::KILL).context("cannot kill a node's init process")?;
        }
        cgroups.kill()?;
        if let Some(init) = node.init
            && !init.wait(OPERATION_TIMEOUT).context("cannot wait for a node to exit")?
        {
            bail!("the init process of {} (PID {}) did not exit after SIGKILL", node.name, init.pid);
        }
        cgroups.remove()
    }

    /// Sets the switch's routes and faults as in the record.
    pub(super) fn apply_network_faults(&self, record: &Record) -> Result<()> {
        let (switch, subnet) = switch_and_subnet(record)?;
        let on = record.nodes.iter().filter(|node| node.init.is_some_and(Process::is_alive));
        let ports: Vec<Port> = on.map(|node| Port { name: node.name.clone(), number: node.number }).collect();
        if !record.links.is_empty() || switch::has_device(switch, links::DEVICE)? {
            // The switch must read the faults before packets are routed to its TUN device.
            record.write(&self.directory)?;
            switch.signal(Signal::HUP).context("cannot signal the switch")?;
        }
        let degraded =
            record.links.iter().map(|degraded| (degraded.from.clone(), degraded.to.clone())).collect();
        switch::apply_routes(switch, &ports, &LinkFaults { cuts: &record.cuts, degraded }, subnet)
    }
}
