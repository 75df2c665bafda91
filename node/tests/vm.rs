//! A node in a virtual machine with its own kernel: everything from `init` to a service that answers, and the
//! state after a power cut.
//!
//! Needs QEMU and a kernel with its modules, or in part user-mode Linux; skipped without them. See `rswarm_chaos::vm`.

#[path = "vm/clock.rs"]
mod clock;
#[path = "vm/layers.rs"]
mod layers;
#[path = "vm/old_overlay.rs"]
mod old_overlay;
#[path = "vm/power.rs"]
mod power;
#[path = "vm/volumes.rs"]
mod volumes;

use rswarm_chaos::vm::{self, Kernel, Machine, NEEDED};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// An emulated CPU is slow.
const TIMEOUT: Duration = Duration::from_secs(600);

/// These claims take minutes, so they run only if they are named.
const ON_REQUEST: [&str; 2] =
    ["volumes_hold_what_file_servers_have", "what_a_container_writes_is_limited_on_xfs"];

/// Claims whose containers need no networks, so that user-mode Linux does as well as QEMU.
const WITHOUT_NETWORKS: [&str; 3] = [
    "a_distributions_own_kernel_fills_volumes_from_images",
    "a_clock_that_was_ahead_at_the_start_leaves_no_wrong_times",
    "a_manager_that_loses_power_has_lost_nothing_it_acknowledged",
];

type Claim = (&'static str, fn() -> Result<(), String>);

const CLAIMS: [Claim; 6] = [
    ("a_distributions_own_kernel_carries_a_node", demo),
    (WITHOUT_NETWORKS[0], old_overlay::fills_volumes),
    (WITHOUT_NETWORKS[1], clock::ahead),
    (WITHOUT_NETWORKS[2], power::cut),
    (ON_REQUEST[0], volumes::on_servers),
    (ON_REQUEST[1], layers::on_xfs),
];

fn main() -> ExitCode {
    if let Some(code) = vm::dispatch() {
        return code;
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    let story = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [power::INSIDE] => Some(power::inside()),
        [clock::INSIDE] => Some(clock::inside()),
        [old_overlay::INSIDE] => Some(old_overlay::inside()),
        [layers::INSIDE] => Some(layers::inside()),
        [volumes::INSIDE, ..] => Some(volumes::inside(&args[1..])),
        _ => None,
    };
    match story {
        Some(Ok(())) => return ExitCode::SUCCESS,
        Some(Err(error)) => {
            println!("{error}");
            return ExitCode::FAILURE;
        }
        None => {}
    }
    let list = args.iter().any(|arg| arg == "--list");
    let filters: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let requested =
        |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter.as_str()));
    let mut code = ExitCode::SUCCESS;
    for (name, claim) in CLAIMS.into_iter().filter(|(name, _)| requested(name)) {
        if list {
            println!("{name}: test");
            continue;
        }
        if ON_REQUEST.contains(&name) && filters.is_empty() {
            println!("test {name} ... ignored, minutes: cargo test -p rswarm --test vm {name}");
            continue;
        }
        let missing = match WITHOUT_NETWORKS.contains(&name) {
            true => Kernel::without_networks().err().map(message),
            false => vm::missing(),
        };
        if let Some(why) = missing {
            eprintln!("test {name} ... skipped: {why}");
            continue;
        }
        match claim() {
            Ok(()) => println!("test {name} ... ok"),
            Err(why) => {
                println!("test {name} ... FAILED: {why}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

/// A virtual machine with rswarm.
fn machine(command: &[&str]) -> Result<Machine, String> {
    let kernel = Kernel::without_networks().map_err(message)?;
    println!("a machine with Linux {}:", kernel.release);
    Ok(Machine {
        kernel,
        init: this()?,
        programs: vec![(env!("CARGO_BIN_EXE_rswarm").into(), "rswarm".into())],
        modules: NEEDED.map(str::to_owned).to_vec(),
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        memory_mib: 3072,
        cpus: 2,
        disk: None,
        is_networked: false,
    })
}

/// Runs a command of this program in a machine with rswarm.
fn tell(command: &str) -> Result<(), String> {
    let mut machine = machine(&["/bin/story", command])?;
    machine.programs.push((this()?, "story".into()));
    let ran = machine.run(TIMEOUT, |line| println!("  {line}")).map_err(message)?;
    if ran.code == 0 { Ok(()) } else { Err(format!("the story ended with {}", ran.code)) }
}

fn this() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|error| error.to_string())
}

fn message(error: anyhow::Error) -> String {
    format!("{error:#}")
}

/// `lab up --demo` succeeds only if the service has answered.
fn demo() -> Result<(), String> {
    let machine = machine(&["/bin/rswarm", "lab", "up", "--nodes", "1", "--demo"])?;
    let ran = machine.run(TIMEOUT, |line| println!("  {line}")).map_err(message)?;
    if ran.code == 0 && ran.console.contains("serving at http://") {
        return Ok(());
    }
    Err(format!("`rswarm lab up` ended with {}", ran.code))
}
