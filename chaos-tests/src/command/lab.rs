//! `rswarm lab …`: local clusters for failure testing.

mod connect;
mod inspect;
mod link;
mod machine;

use std::{
    io::{self, IsTerminal, Write},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use crate::lab::{
    self, Backend, Lab, NodeConfig, Options, Power, Status, ValidateConfig,
    rootless::{self, Intent},
};
use crate::output::{IgnoreBrokenPipe, print_progress};
use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand, ValueEnum};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use rswarm_formats::short::{self, parse_bytes, parse_cpus};

/// Create a local test cluster and inject faults
#[derive(Debug, Args)]
pub struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start nodes and form a cluster
    Up(Up),
    Ui(connect::Ui),
    Env(connect::Env),
    /// List labs on this machine
    Ls {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show a lab's nodes and network faults
    Status {
        #[command(flatten)]
        lab: LabName,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Run a command inside a node, with rswarm on its PATH and without your environment variables
    Exec {
        #[command(flatten)]
        lab: LabName,
        /// Node to run it in
        node: String,
        /// Command to run
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Power off a node: its daemon and containers stop immediately, and its disk is preserved
    Kill(NodeArgs),
    /// Freeze a node
    Pause(NodeArgs),
    /// Resume a frozen node
    Resume(NodeArgs),
    /// Power on a node
    Start(NodeArgs),
    /// Hard-reset a node without a clean shutdown
    Reset(NodeArgs),
    /// Reboot Debian nodes one after another with `systemctl reboot`, and wait for each to return
    Reboot(NodeArgs),
    /// Partition the network into groups of nodes; unlisted nodes form one more group
    Partition {
        #[command(flatten)]
        lab: LabName,
        /// Groups of nodes that can still reach each other, for example: n1,n2 n3
        #[arg(required = true, value_name = "NODE[,NODE…]")]
        groups: Vec<String>,
    },
    /// Add packet loss, delay or a rate limit to links, or restore them if no option is given
    Link(link::LinkArgs),
    /// Restore all links
    Heal(LabName),
    Clock(machine::Clock),
    Disk(machine::Disk),
    Cpu(machine::Cpu),
    /// Show the last lines of the daemon logs
    Logs {
        #[command(flatten)]
        lab: LabName,
        /// Number of lines to show from each log
        #[arg(long, short = 'n', default_value_t = 20)]
        lines: usize,
        /// Nodes to show logs for [default: all]
        nodes: Vec<String>,
    },
    /// Show the CPU and memory usage of each node, including its containers
    Top(LabName),
    /// Show the leader, the tasks on each node, and any cut or degraded links
    Graph(LabName),
    /// Save a lab to an archive; its nodes must be powered off or frozen
    Save {
        /// Lab to save
        #[arg(value_name = "LAB")]
        lab: String,
        /// File to write, for example lab.tar.zst
        file: PathBuf,
    },
    /// Restore a lab from an archive and power on its nodes, which boot as if they lost power when it was saved
    Load {
        /// Archive created by `lab save`
        file: PathBuf,
        /// Name of the lab [default: the saved name]
        #[arg(long)]
        name: Option<String>,
    },
    /// Remove a lab, including anything left behind by an interrupted command
    Down(LabName),
}

#[derive(Debug, Args)]
struct Up {
    #[command(flatten)]
    lab: LabName,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=i64::from(lab::NODES_MAX)))]
    nodes: u8,
    /// Number of managers [default: 3, or the number of nodes if lower]
    #[arg(long)]
    managers: Option<u8>,
    /// Number of zones to spread the nodes across; sets the node label `zone` to z1, z2, and so on
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..), default_value_t = 1)]
    zones: u8,
    /// Add a label to a node
    #[arg(long, value_name = "NODE:KEY=VALUE", value_parser = parse_label)]
    label: Vec<(String, String)>,
    /// Give a node, or every node, its own small in-memory disk
    #[arg(long, value_name = "[NODE:]SIZE", value_parser = parse_disk)]
    disk: Vec<(Option<String>, u64)>,
    /// CPUs and memory that a node, or every node, reports, such as n1:2,1g; not enforced
    #[arg(long, value_name = "[NODE:]CPUS,MEMORY", value_parser = parse_capacity)]
    capacity: Vec<(Option<String>, lab::Capacity)>,
    /// Run the built-in demo service and wait until it responds
    #[arg(long)]
    demo: bool,
    /// Give nodes and containers Internet access, for example to pull images
    ///
    /// A proxy on this machine relays TCP connections and DNS queries; ping and other UDP traffic do not pass. This
    /// machine's routes and firewall are not changed. Not supported with --backend vm.
    #[arg(long)]
    internet: bool,
    /// Configuration file (rswarm.toml) for every node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Node backend: Linux namespaces, or QEMU virtual machines with their own kernels
    #[arg(long, value_enum, default_value_t = BackendKind::Namespaces)]
    backend: BackendKind,
    /// Memory of each virtual machine [default: 512m, or 1g with --distro]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    memory: Option<u64>,
    /// Boot a real distribution with systemd in each virtual machine; needs --backend vm
    #[arg(long, value_enum)]
    distro: Option<Distro>,
    /// Enable ufw, firewalld, nftables or docker on a node, or on every node; needs --distro
    #[arg(long, value_name = "[NODE:]SERVICE", value_parser = parse_host_service)]
    enable: Vec<(Option<String>, lab::HostService)>,
    /// Boot the nodes without running `rswarm init` and `rswarm join`
    #[arg(long, conflicts_with_all = ["demo", "managers", "zones", "label"])]
    no_cluster: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Distro {
    /// The Debian release in this machine's apt sources
    Debian,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum BackendKind {
    /// All nodes share this machine's kernel
    Namespaces,
    /// Each node has its own kernel, under QEMU
    Vm,
}

#[derive(Debug, Args)]
struct NodeArgs {
    #[command(flatten)]
    lab: LabName,
    /// Nodes to act on
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
struct LabName {
    /// Name of the lab
    #[arg(long, default_value = "lab")]
    name: String,
}

impl LabName {
    fn open(&self) -> Result<Lab> {
        Lab::open(&lab::base_directory(), &self.name)
    }

    /// ` --name NAME`, if the lab does not have the default name.
    fn flag(&self) -> String {
        if self.name == "lab" { String::new() } else { format!(" --name {}", self.name) }
    }
}

#[derive(Debug, Args)]
struct FormatArgs {
    /// Output format
    #[arg(long, default_value = "table")]
    format: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// Human-readable table
    Table,
    /// Machine-readable JSON
    Json,
}

impl Command {
    /// Runs the command. Blocks, so it must not be called from async code.
    pub fn run(mut self, validate: ValidateConfig, out: &mut impl Write) -> Result<ExitCode> {
        let out = &mut IgnoreBrokenPipe(out);
        if let Action::Load { file, name: name @ None } = &mut self.action {
            *name = Some(lab::saved_name(file)?);
        }
        let config = match &self.action {
            Action::Up(Up { config: Some(path), .. }) => Some(NodeConfig::read(path, validate)?),
            _ => None,
        };
        if let Some(code) = rootless::enter_namespaces(self.action.intent())? {
            return Ok(code);
        }
        match self.action {
            Action::Up(up) => up.run(config, out)?,
            Action::Ui(ui) => ui.run()?,
            Action::Env(env) => env.run(out)?,
            Action::Ls { format } => list(format.format, out)?,
            Action::Status { lab, format } => print_status(&lab.open()?, format.format, out)?,
            Action::Exec { lab, node, command } => {
                let mut command = lab.open()?.node(&node).command(&command)?;
                // The command replaces this process, so that it has the terminal and gets all signals.
                return Err(command.exec()).context("cannot enter the node");
            }
            Action::Kill(targets) => targets.for_each_node(out, "is off", Lab::kill)?,
            Action::Pause(targets) => targets.for_each_node(out, "is paused", Lab::pause)?,
            Action::Resume(targets) => targets.for_each_node(out, "has resumed", Lab::resume)?,
            Action::Start(targets) => targets.for_each_node(out, "is on", Lab::start)?,
            Action::Reset(targets) => targets.for_each_node(out, "was reset", Lab::reset)?,
            Action::Reboot(targets) => targets.for_each_node(out, "has rebooted", Lab::reboot)?,
            Action::Partition { lab, groups } => {
                let groups: Vec<Vec<String>> =
                    groups.iter().map(|group| group.split(',').map(String::from).collect()).collect();
                lab.open()?.partition(&groups)?;
                writeln!(out, "network partitioned; run `rswarm lab heal{}` to restore it", lab.flag())?;
            }
            Action::Link(link) => link.run(out)?,
            Action::Clock(clock) => clock.run(out)?,
            Action::Disk(disk) => disk.run(out)?,
            Action::Cpu(cpu) => cpu.run(out)?,
            Action::Logs { lab, lines, nodes } => inspect::logs(&lab.open()?, &nodes, lines, out)?,
            Action::Top(lab) => inspect::top(&lab.open()?, out)?,
            Action::Graph(lab) => inspect::graph(&lab.open()?, out)?,
            Action::Heal(lab) => {
                lab.open()?.heal()?;
                writeln!(out, "all links are healthy")?;
            }
            Action::Save { lab, file } => {
                Lab::open(&lab::base_directory(), &lab)?.save(&file, &mut |_, _| ())?;
                let size = std::fs::metadata(&file).map_or(0, |file| file.len());
                writeln!(out, "saved lab \"{lab}\" to {} ({})", file.display(), short::size(size))?;
            }
            Action::Load { file, name } => load(&file, &name.unwrap_or_default(), out)?,
            Action::Down(lab) => {
                let removed = Lab::down(&lab::base_directory(), &lab.name)?;
                let outcome = if removed { "is removed" } else { "does not exist; nothing to remove" };
                writeln!(out, "lab \"{}\" {outcome}", lab.name)?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Action {
    /// The kind of access to labs that the command needs, which matters for users who are not root.
    fn intent(&self) -> Intent<'_> {
        match self {
            Self::Up(up) => Intent::Up(&up.lab.name),
            Self::Start(targets) | Self::Reset(targets) => Intent::Start(&targets.lab.name),
            Self::Down(lab) => Intent::Down(&lab.name),
            Self::Load { name: Some(name), .. } => Intent::Up(name),
            Self::Ui(_) | Self::Env(_) => Intent::Connect,
            _ => Intent::Use,
        }
    }
}

fn load(file: &Path, name: &str, out: &mut impl Write) -> Result<()> {
    let program = own_program()?;
    let mut progress = |node: &str, message: &str| print_progress!("{node} {message}");
    let mut lab = Lab::load(&lab::base_directory(), name, file, &program, &mut progress, &INTERRUPTED)?;
    lab.keep();
    writeln!(out, "loaded lab \"{name}\"; run `rswarm lab status --name {name}` to watch it recover")?;
    Ok(())
}

impl NodeArgs {
    fn for_each_node(
        &self,
        out: &mut impl Write,
        success_message: &str,
        operation: impl Fn(&Lab, &str) -> Result<()>,
    ) -> Result<()> {
        let lab = self.lab.open()?;
        for node in &self.nodes {
            operation(&lab, node)?;
            writeln!(out, "{node} {success_message}")?;
        }
        Ok(())
    }
}

impl Up {
    fn run(&self, config: Option<NodeConfig>, out: &mut impl Write) -> Result<()> {
        watch_for_interrupts()?;
        let start = Instant::now();
        let options = Options {
            name: self.lab.name.clone(),
            nodes: self.nodes,
            managers: self.managers.unwrap_or(3.min(self.nodes)),
            zones: self.zones,
            labels: self.label.clone(),
            disks: self.disk.clone(),
            capacities: self.capacity.clone(),
            backend: self.backend()?,
            services: self.enable.clone(),
            forms_cluster: !self.no_cluster,
            internet: self.internet,
            config,
            ..Options::new(own_program()?)
        };
        let use_color = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let mut progress = |subject: &str, message: &str| {
            let elapsed = format!("{:5.1}s", start.elapsed().as_secs_f32());
            if use_color {
                print_progress!("\x1b[2m{elapsed}\x1b[0m  \x1b[1m{subject:<6}\x1b[0m {message}");
            } else {
                print_progress!("{elapsed}  {subject:<6} {message}");
            }
        };
        let mut lab = Lab::up_with(&options, &mut progress, &INTERRUPTED).map_err(explain_interrupt)?;
        let url = if self.demo {
            Some(lab.demo(&mut progress, &INTERRUPTED).map_err(explain_interrupt)?)
        } else {
            None
        };

        if self.no_cluster {
            let steps = self.format_next_steps(&lab.status()?)?;
            lab.keep();
            return Ok(out.write_all(steps.as_bytes())?);
        }
        let first = lab.node("n1");
        let mut message = first.rswarm(&["node", "ls"])?.ok()?;
        if self.demo {
            message += &format!("\n{}", first.rswarm(&["service", "ps", "web"])?.ok()?);
        }
        // From here on, keep the lab even if writing the output fails.
        lab.keep();
        message += &self.format_summary(url);
        Ok(out.write_all(message.as_bytes())?)
    }

    fn backend(&self) -> Result<Backend> {
        match (self.backend, self.memory) {
            (BackendKind::Namespaces, _) if self.distro.is_some() => bail!("--distro needs --backend vm"),
            (BackendKind::Namespaces, None) => Ok(Backend::Namespaces),
            (BackendKind::Namespaces, Some(_)) => {
                bail!("--memory needs --backend vm")
            }
            (BackendKind::Vm, memory) => {
                let default = if self.distro.is_some() {
                    lab::vm::debian::DEFAULT_MEMORY_MIB
                } else {
                    lab::vm::DEFAULT_MEMORY_MIB
                };
                let mib = memory.map_or(u64::from(default), |bytes| bytes >> 20);
                let memory_mib = u32::try_from(mib).context("--memory is too large")?;
                Ok(match self.distro {
                    Some(Distro::Debian) => Backend::Debian { memory_mib },
                    None => Backend::Vm { memory_mib },
                })
            }
        }
    }

    /// The commands that form a cluster in a lab without one.
    fn format_next_steps(&self, lab: &Status) -> Result<String> {
        let address = lab.nodes.first().and_then(|node| node.address).context("n1 has no address")?;
        let exec = format!("rswarm lab exec{} n1 -- rswarm", self.lab.flag());
        Ok(format!(
            "The nodes are up but not in a cluster. Next:\n  {exec} init --advertise-addr {address}\n  \
             {exec} join-token manager   # prints the command for the other nodes\n"
        ))
    }

    /// The final summary: the URL to open, rootless limitations, and commands to try.
    fn format_summary(&self, url: Option<String>) -> String {
        let mut text = String::new();
        let url = match rootless::host_address() {
            Some(address) => url.map(|_| format!("http://{address}")),
            None => url,
        };
        if let Some(url) = url {
            text += &format!(
                "\nOpen  {url}  on this machine. Every node serves this port, and each reload may\nreach \
                 a different task.\n"
            );
        } else if let Some(address) = rootless::host_address() {
            text += &format!("\nPort 8080 of the lab is forwarded to  http://{address}\n");
        }
        if rootless::is_in_user_namespace() {
            text += "\nLimitations of a rootless lab:\n";
            for limitation in rootless::limitations() {
                text += &format!("  - {limitation}\n");
            }
        }
        if !self.internet && self.backend == BackendKind::Namespaces {
            text += "\nThis lab has no Internet access. To pull images, create it with --internet.\n";
        }
        text += "\nNext:\n";
        // `cargo run` sets this variable, and its binary is not on the PATH.
        if std::env::var_os("CARGO_MANIFEST_DIR").is_some() {
            text += "  alias rswarm='cargo -q rswarm'\n";
        }
        let flag = self.lab.flag();
        let demo =
            if self.demo { "service ps web" } else { "service create --name web -p 8080:80 rswarm/demo" };
        let last = format!("n{}", self.nodes);
        for (command, description) in [
            (format!("rswarm lab ui{flag}"), "open the web UI"),
            (format!("eval \"$(rswarm lab env{flag})\""), "point rswarm and docker at the lab"),
            (
                format!("rswarm lab exec{flag} n1 -- rswarm {demo}"),
                if self.demo { "see where tasks run" } else { "run a service" },
            ),
            (
                format!("rswarm lab kill{flag} {last}"),
                if self.nodes > 1 {
                    "power a node off, and watch its tasks move"
                } else {
                    "power the node off"
                },
            ),
            (format!("rswarm lab start{flag} {last}"), "power it back on"),
            (format!("rswarm lab partition{flag} n1"), "isolate a node; `heal` reconnects it"),
            (format!("rswarm lab down{flag}"), "remove everything"),
        ] {
            text += &format!("  {command:<55} # {description}\n");
        }
        text
    }
}

/// A node's label, such as `n1:ssd=yes`.
fn parse_label(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once(':').filter(|(node, label)| !node.is_empty() && !label.is_empty());
    let (node, label) = parts.ok_or("expected NODE:KEY=VALUE")?;
    Ok((node.into(), label.into()))
}

/// Splits off the optional `NODE:` prefix. A value without one applies to all nodes.
fn split_node_prefix(text: &str) -> (Option<String>, &str) {
    match text.split_once(':') {
        Some((node, value)) => (Some(node.to_owned()), value),
        None => (None, text),
    }
}

/// The size of a disk: `400m`, or `n2:400m`.
fn parse_disk(text: &str) -> Result<(Option<String>, u64), String> {
    let (node, size) = split_node_prefix(text);
    Ok((node, parse_bytes(size)?))
}

/// A service of Debian nodes: `ufw`, or `n2:docker`.
fn parse_host_service(text: &str) -> Result<(Option<String>, lab::HostService), String> {
    let (node, service) = split_node_prefix(text);
    Ok((node, service.parse()?))
}

/// The capacity of a node: `2,1g`, or `n2:0.5,512m`.
fn parse_capacity(text: &str) -> Result<(Option<String>, lab::Capacity), String> {
    let (node, value) = split_node_prefix(text);
    let (cpus, memory) = value.split_once(',').ok_or("expected [NODE:]CPUS,MEMORY, such as n1:2,1g")?;
    Ok((node, lab::Capacity { nano_cpus: parse_cpus(cpus)?, memory: parse_bytes(memory)? }))
}

/// Prints one line for each lab.
fn list(format: OutputFormat, out: &mut impl Write) -> Result<()> {
    let base = lab::base_directory();
    let mut statuses = Vec::new();
    for name in Lab::list(&base)? {
        match Lab::open(&base, &name).and_then(|lab| lab.status()) {
            Ok(status) => statuses.push(status),
            Err(error) => {
                print_progress!("lab \"{name}\": {error:#}; remove it with `rswarm lab down --name {name}`")
            }
        }
    }
    if format == OutputFormat::Json {
        return print_json(&statuses, out);
    }
    writeln!(out, "{:<16} {:<7} {:<9} {:<18} DIRECTORY", "NAME", "NODES", "STATE", "NETWORK")?;
    for lab in &statuses {
        let powered_on = lab.nodes.iter().filter(|node| node.power == Power::On).count();
        let state = match () {
            () if !lab.switch => "stopped",
            () if powered_on == lab.nodes.len() && lab.cuts.is_empty() && lab.links.is_empty() => "running",
            () => "degraded",
        };
        let nodes = format!("{powered_on}/{}", lab.nodes.len());
        let network = lab.network.as_deref().unwrap_or("-");
        writeln!(out, "{:<16} {nodes:<7} {state:<9} {network:<18} {}", lab.name, lab.directory.display())?;
    }
    Ok(())
}

fn print_status(lab: &Lab, format: OutputFormat, out: &mut impl Write) -> Result<()> {
    let status = lab.status()?;
    if format == OutputFormat::Json {
        return print_json(&status, out);
    }
    writeln!(
        out,
        "{:<6} {:<16} {:<8} {:<7} {:<18} {:<10} BOOTS",
        "NODE", "ADDRESS", "ROLE", "POWER", "DAEMON", "PROCESSES"
    )?;
    for node in &status.nodes {
        let address = node.address.map_or_else(|| "-".to_string(), |address| address.to_string());
        let role = inspect::role_name(inspect::role(lab, node));
        writeln!(
            out,
            "{:<6} {address:<16} {role:<8} {:<7} {:<18} {:<10} {}",
            node.name, node.power, node.daemon, node.processes, node.boots
        )?;
    }
    for node in &status.nodes {
        let blocked: Vec<&str> =
            status.cuts.iter().filter(|cut| cut.to == node.name).map(|cut| cut.from.as_str()).collect();
        if !blocked.is_empty() {
            writeln!(out, "cut: {} receives no packets from {}", node.name, blocked.join(", "))?;
        }
    }
    for node in status.nodes.iter().filter(|node| node.clock_ms != 0) {
        writeln!(out, "{}", machine::format_clock_offset(&node.name, node.clock_ms))?;
    }
    for degraded in &status.links {
        writeln!(out, "link: {} to {}: {}", degraded.from, degraded.to, degraded.link)?;
    }
    Ok(())
}

fn print_json(value: &impl serde::Serialize, out: &mut impl Write) -> Result<()> {
    serde_json::to_writer_pretty(&mut *out, value).context("cannot write JSON")?;
    Ok(writeln!(out)?)
}

/// The path of the current executable, which the nodes also run.
pub(crate) fn own_program() -> Result<PathBuf> {
    std::env::current_exe().context("cannot find the current executable")
}

/// Whether this process was interrupted. Requires [`watch_for_interrupts`].
pub(crate) static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// After an interrupt, replaces secondary errors, such as that of an interrupted child process.
fn explain_interrupt(error: anyhow::Error) -> anyhow::Error {
    if INTERRUPTED.load(Ordering::Relaxed) { anyhow!("interrupted; the lab was removed") } else { error }
}

/// Makes SIGINT, SIGTERM and SIGHUP set [`INTERRUPTED`], so that an unfinished lab can be removed.
pub(crate) fn watch_for_interrupts() -> Result<()> {
    extern "C" fn on_interrupt(_: i32) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    let action = SigAction::new(SigHandler::Handler(on_interrupt), SaFlags::SA_RESTART, SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        // SAFETY: the handler does nothing but store to an atomic.
        unsafe { sigaction(signal, &action) }.context("cannot install a signal handler")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::arguments;

    use super::*;

    fn parse(line: &str) -> Result<Action, clap::Error> {
        arguments(std::iter::once("lab").chain(line.split(' '))).map(|command: Command| command.action)
    }

    #[test]
    fn a_command_after_the_dashes_is_left_alone() {
        let Ok(Action::Exec { lab, node, command }) = parse("exec --name two n1 -- sh -c --name") else {
            panic!("not an exec")
        };
        assert_eq!((lab.name.as_str(), node.as_str()), ("two", "n1"));
        assert_eq!(command, ["sh", "-c", "--name"]);
    }

    #[test]
    fn a_lab_has_three_nodes_by_default() {
        let Ok(Action::Up(up)) = parse("up --demo") else { panic!("not an up") };
        assert_eq!((up.nodes, up.managers, up.demo, up.lab.name.as_str()), (3, None, true, "lab"));
        assert!(parse("up --nodes 0").is_err());
    }

    #[test]
    fn disks_and_capacities_apply_to_one_node_or_to_all() {
        assert_eq!(parse_disk("n2:1g"), Ok((Some("n2".into()), 1 << 30)));
        assert_eq!(parse_disk("300m"), Ok((None, 300 << 20)));
        let half = lab::Capacity { nano_cpus: 500_000_000, memory: 512 << 20 };
        assert_eq!(parse_capacity("n1:0.5,512m"), Ok((Some("n1".into()), half)));
        assert!(
            parse_capacity("n1:2").is_err()
                && parse_capacity("2,much").is_err()
                && parse_disk("n1:").is_err()
        );
    }

    #[test]
    fn every_subcommand_accepts_a_lab_name() {
        for line in [
            "status",
            "ui --node n2 --port 9000",
            "env --unset",
            "kill n1",
            "pause n1",
            "resume n1",
            "start n1",
            "reset n1",
            "reboot n1",
            "partition n1 n2",
            "link n1 n2 --loss 5%",
            "link all",
            "clock n1 -45m",
            "disk n1 --writes 3",
            "disk n1 --full",
            "disk n1",
            "logs n1",
            "top",
            "graph",
            "heal",
            "down",
        ] {
            assert!(parse(&format!("{line} --name two")).is_ok(), "{line}");
        }
    }
}
