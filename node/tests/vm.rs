//! A node in a virtual machine with its own kernel: everything from `init` to a service that responds, and the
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

use libtest_mimic::{Arguments, Trial};
use rswarm_chaos::vm::{self, Kernel, Machine, REQUIRED_MODULES};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// An emulated CPU is slow.
const TIMEOUT: Duration = Duration::from_secs(600);

/// What a test needs of its virtual machine.
#[derive(Clone, Copy)]
enum Needs {
    /// Its containers have networks, which takes QEMU.
    Networks,
    /// User-mode Linux will do.
    AnyKernel,
}

fn trials() -> Vec<Trial> {
    vec![
        trial("a_node_runs_on_a_distribution_kernel", Needs::Networks, demo),
        trial(
            "a_distributions_own_kernel_fills_volumes_from_images",
            Needs::AnyKernel,
            old_overlay::fills_volumes,
        ),
        trial("a_clock_that_was_ahead_at_the_start_leaves_no_wrong_times", Needs::AnyKernel, clock::ahead),
        trial("a_manager_that_loses_power_has_lost_nothing_it_acknowledged", Needs::AnyKernel, power::cut),
        // These take minutes; the job `kernels` of `.ci/full` runs them.
        trial("volumes_mount_nfs_and_smb_shares", Needs::Networks, volumes::on_servers)
            .with_ignored_flag(true),
        trial("the_writable_layer_is_limited_on_xfs", Needs::Networks, layers::on_xfs)
            .with_ignored_flag(true),
    ]
}

fn trial(name: &str, needs: Needs, test: fn() -> Result<(), String>) -> Trial {
    Trial::test(name, move || {
        let missing = match needs {
            Needs::Networks => vm::missing(),
            Needs::AnyKernel => Kernel::without_networks().err().map(format_error),
        };
        if let Some(reason) = missing {
            rswarm_testing::skip_missing_program!("{reason}");
            return Ok(());
        }
        Ok(test()?)
    })
}

fn main() -> ExitCode {
    if let Some(code) = vm::dispatch() {
        return code;
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    let guest_result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [power::GUEST_COMMAND] => Some(power::guest_main()),
        [clock::GUEST_COMMAND] => Some(clock::guest_main()),
        [old_overlay::GUEST_COMMAND] => Some(old_overlay::guest_main()),
        [layers::GUEST_COMMAND] => Some(layers::guest_main()),
        [volumes::GUEST_COMMAND, ..] => Some(volumes::guest_main(&args[1..])),
        _ => None,
    };
    match guest_result {
        Some(Ok(())) => return ExitCode::SUCCESS,
        Some(Err(error)) => {
            println!("{error}");
            return ExitCode::FAILURE;
        }
        None => {}
    }
    // Each machine takes all CPUs of a small host.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, trials()).exit_code()
}

/// A virtual machine with rswarm.
fn machine(command: &[&str]) -> Result<Machine, String> {
    let kernel = Kernel::without_networks().map_err(format_error)?;
    println!("a machine with Linux {}:", kernel.release);
    Ok(Machine {
        kernel,
        init: test_binary()?,
        programs: vec![(env!("CARGO_BIN_EXE_rswarm").into(), "rswarm".into())],
        modules: REQUIRED_MODULES.map(str::to_owned).to_vec(),
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        memory_mib: 3072,
        cpus: 2,
        disk: None,
        is_networked: false,
    })
}

/// Runs a subcommand of this test binary in a virtual machine with rswarm.
fn run_in_guest(command: &str) -> Result<(), String> {
    let mut machine = machine(&["/bin/story", command])?;
    machine.programs.push((test_binary()?, "story".into()));
    let result = machine.run(TIMEOUT, |line| println!("  {line}")).map_err(format_error)?;
    if result.code == 0 { Ok(()) } else { Err(format!("the guest exited with {}", result.code)) }
}

fn test_binary() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|error| error.to_string())
}

fn format_error(error: anyhow::Error) -> String {
    format!("{error:#}")
}

/// `lab up --demo` succeeds only if the service has responded.
fn demo() -> Result<(), String> {
    let machine = machine(&["/bin/rswarm", "lab", "up", "--nodes", "1", "--demo"])?;
    let result = machine.run(TIMEOUT, |line| println!("  {line}")).map_err(format_error)?;
    if result.code == 0 && result.console.contains("serving at http://") {
        return Ok(());
    }
    Err(format!("`rswarm lab up` exited with {}", result.code))
}
