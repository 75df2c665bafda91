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

use bench::{Bench, Claim, TIMEOUT, claims};
use std::process::ExitCode;
use std::time::Instant;

/// The test cases that depend on the kernel and its cgroups.
const ON_ANOTHER_KERNEL: [&[Claim]; 6] =
    [exits::CLAIMS, limits::CLAIMS, profile::CLAIMS, files::CLAIMS, memory_files::CLAIMS, users::CLAIMS];

/// All test cases, in execution order.
const THEMES: [&[Claim]; 15] = [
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
    claims![all_this_holds_on_another_kernel_with_a_unified_hierarchy],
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
        Some("on-another-kernel") => hold(ON_ANOTHER_KERNEL.into_iter().flatten()),
        _ => outside(&args[1..]),
    }
}

fn claims() -> impl Iterator<Item = &'static Claim> {
    THEMES.into_iter().flatten()
}

fn outside(args: &[String]) -> ExitCode {
    if args.iter().any(|arg| arg == "--list") {
        claims().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    if !rustix::process::geteuid().is_root() {
        rswarm_testing::skip!("containers need root");
        return ExitCode::SUCCESS;
    }
    let exact = args.iter().any(|arg| arg == "--exact");
    let filters: Vec<&String> = args.iter().filter(|arg| !arg.starts_with('-')).collect();
    let chosen = |name: &str| {
        let fits =
            |filter: &&String| if exact { name == filter.as_str() } else { name.contains(filter.as_str()) };
        filters.is_empty() || filters.iter().any(fits)
    };
    hold(claims().filter(|(name, _)| chosen(name)))
}

fn hold(claims: impl Iterator<Item = &'static Claim>) -> ExitCode {
    let mut failed = 0;
    for (name, claim) in claims {
        let begun = Instant::now();
        let mut bench = Bench::new();
        let held = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| claim(&mut bench))).is_ok();
        let clean = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| bench.clear())).is_ok();
        failed += usize::from(!held || !clean);
        let verdict = if held && clean { "ok" } else { "FAILED" };
        println!("test {name} ... {verdict} ({} ms)", begun.elapsed().as_millis());
    }
    if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Reruns the kernel-dependent test cases, or all with `--ignored`, in a VM with another kernel.
fn all_this_holds_on_another_kernel_with_a_unified_hierarchy(_: &mut Bench) {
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
        command: match std::env::args().any(|arg| arg.ends_with("ignored")) {
            true => vec!["/init".into()],
            false => vec!["/init".into(), "on-another-kernel".into()],
        },
        memory_mib: 3072,
        cpus: 2,
        disk: keeps_quotas.then_some(disk),
        is_networked: false,
    };
    let ran = machine.run(15 * TIMEOUT, |line| println!("  {line}")).unwrap();
    assert_eq!(ran.code, 0, "claims do not hold there");
    assert!(ran.console.contains("test limits_are_seen_from_inside ... ok"), "they were looked at");
    assert_eq!(
        ran.console.contains(limits::NO_QUOTAS),
        !keeps_quotas,
        "what is written is limited on its disk"
    );
}
