//! Tests with real containers. This statically linked test binary is also their image, so the executor's behavior
//! is checked from both inside and outside. Without root, the tests are skipped with a message.

mod adoption;
mod bench;
mod exec;
mod exits;
mod files;
mod inside;
mod leaks;
mod limits;
mod logs;
mod memory_files;
mod profile;
mod runtime;
mod sandboxes;
mod starts;
mod streams;
mod users;

use bench::{Bench, Claim, TIMEOUT};
use libtest_mimic::{Arguments, Trial};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;

/// The test cases that depend on the kernel and its cgroups.
const KERNEL_THEMES: [&[Claim]; 6] =
    [exits::CLAIMS, limits::CLAIMS, profile::CLAIMS, files::CLAIMS, memory_files::CLAIMS, users::CLAIMS];

/// All test cases, in execution order.
const THEMES: [&[Claim]; 14] = [
    starts::CLAIMS,
    exits::CLAIMS,
    logs::CLAIMS,
    adoption::CLAIMS,
    limits::CLAIMS,
    profile::CLAIMS,
    files::CLAIMS,
    memory_files::CLAIMS,
    sandboxes::CLAIMS,
    exec::CLAIMS,
    streams::CLAIMS,
    users::CLAIMS,
    leaks::CLAIMS,
    runtime::CLAIMS,
];

fn main() -> ExitCode {
    if let Some(code) = rswarm_chaos::vm::dispatch() {
        return code;
    }
    let args: Vec<String> = std::env::args().collect();
    match args.get(1).map(String::as_str) {
        Some("inside") => inside::main(&args[2..]),
        Some("starter") => adoption::starter(&args[2..]),
        Some("churn") => leaks::churn(&args[2..]),
        Some("kernel-cases") => run(Arguments::default(), trials(&KERNEL_THEMES)),
        Some("all-cases") => run(Arguments::default(), trials(&THEMES)),
        _ => {
            let mut trials = trials(&THEMES);
            let all_cases = guest_trial("all_cases_hold_on_another_kernel", "all-cases");
            trials.push(guest_trial("kernel_cases_hold_on_another_kernel", "kernel-cases"));
            trials.push(all_cases.with_ignored_flag(true));
            run(Arguments::from_args(), trials)
        }
    }
}

fn run(mut arguments: Arguments, trials: Vec<Trial>) -> ExitCode {
    // The cases count the descriptors of their process, so they cannot share it.
    arguments.test_threads = Some(1);
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn trials(themes: &[&[Claim]]) -> Vec<Trial> {
    let trial = |&(name, claim): &Claim| {
        Trial::test(name, move || {
            check(claim);
            Ok(())
        })
    };
    themes.iter().copied().flatten().map(trial).collect()
}

/// Runs a case on a new fixture, which is cleared even if the case fails.
fn check(claim: fn(&mut Bench)) {
    if !rustix::process::geteuid().is_root() {
        return rswarm_testing::skip!("containers need root");
    }
    let mut bench = Bench::new();
    let outcome = catch_unwind(AssertUnwindSafe(|| claim(&mut bench)));
    bench.clear();
    if let Err(panic) = outcome {
        resume_unwind(panic);
    }
}

fn guest_trial(name: &str, command: &'static str) -> Trial {
    Trial::test(name, move || {
        run_in_guest(command);
        Ok(())
    })
}

/// Runs a command of this test binary in a VM, which has another kernel and a unified cgroup hierarchy.
fn run_in_guest(command: &str) {
    let kernel = match rswarm_chaos::vm::Kernel::without_networks() {
        Ok(kernel) => kernel,
        Err(why) => return rswarm_testing::skip_missing_program!("{why:#}"),
    };
    println!("a machine with Linux {}:", kernel.release);
    let fixture = tempfile::tempdir().unwrap();
    let disk = fixture.path().join("disk");
    let keeps_quotas = rswarm_chaos::vm::disk::format(&disk, 64 << 20, true).unwrap();
    let machine = rswarm_chaos::vm::Machine {
        kernel,
        init: std::env::current_exe().unwrap(),
        programs: Vec::new(),
        modules: rswarm_chaos::vm::REQUIRED_MODULES
            .into_iter()
            .chain(keeps_quotas.then_some("quota_v2"))
            .map(str::to_owned)
            .collect(),
        command: vec!["/init".into(), command.into()],
        memory_mib: 3072,
        cpus: 2,
        disk: keeps_quotas.then_some(disk),
        is_networked: false,
    };
    let ran = machine.run(15 * TIMEOUT, |line| println!("  {line}")).unwrap();
    assert_eq!(ran.code, 0, "claims do not hold there");
    assert!(ran.console.contains("test limits_are_seen_from_inside "), "the cases ran");
    assert_eq!(
        ran.console.contains(limits::NO_QUOTAS),
        !keeps_quotas,
        "what is written is limited on its disk"
    );
}
