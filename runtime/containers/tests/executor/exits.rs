//! Tests of how containers exit, and how that is reported.

use super::bench::{Bench, Claim, TIMEOUT, claims, signal, until};
use rswarm_containers::executor::{ContainerRequest, State};
use std::fs;
use std::time::{Duration, Instant};

pub const CLAIMS: &[Claim] = claims![
    exit_codes_and_signals_are_reported,
    a_cooperative_process_exits_within_its_grace_period,
    a_real_time_signal_can_stop_a_container,
    a_process_that_ignores_the_stop_signal_is_killed_after_its_grace_period,
    a_later_stop_shortens_the_wait_of_an_earlier_one,
    every_kind_of_exit_is_recorded_and_explained,
    a_container_exit_does_not_sync_the_disk,
];

fn exit_codes_and_signals_are_reported(bench: &mut Bench) {
    for code in [0, 1, 42] {
        let id = bench.begin(&["exit", &code.to_string()]);
        let exit = bench.wait(bench.executor.wait(&id)).unwrap();
        assert_eq!((exit.code, exit.signal, exit.oom_killed), (code, None, false));
        assert!(exit.started_unix_ns.unwrap() < exit.finished_unix_ns);
    }
    let id = bench.begin(&["hang"]);
    bench.wait(bench.executor.kill(&id, 9)).unwrap();
    let exit = bench.wait(bench.executor.wait(&id)).unwrap();
    assert_eq!((exit.code, exit.signal), (137, Some(9)));
}

fn a_cooperative_process_exits_within_its_grace_period(bench: &mut Bench) {
    let id = bench.begin(&["obey"]);
    bench.wait_for_output(&id, "ready");
    let begun = Instant::now();
    let exit = bench.wait(bench.executor.stop(&id, TIMEOUT)).unwrap().unwrap();
    assert_eq!((exit.code, exit.signal), (7, None));
    assert!(begun.elapsed() < TIMEOUT / 2);
}

/// For example, systemd uses `SIGRTMIN+3` as its stop signal.
fn a_real_time_signal_can_stop_a_container(bench: &mut Bench) {
    let mut request = bench.request(&["obey", "37"]);
    request.stop_signal = 37;
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    assert_eq!(bench.wait(bench.executor.stop(&id, TIMEOUT)).unwrap().unwrap().code, 7);
}

pub fn a_process_that_ignores_the_stop_signal_is_killed_after_its_grace_period(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let grace = Duration::from_millis(200);
    let begun = Instant::now();
    let exit = bench.wait(bench.executor.stop(&id, grace)).unwrap().unwrap();
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), false));
    assert!(begun.elapsed() >= grace);
}

fn a_later_stop_shortens_the_wait_of_an_earlier_one(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let hour = Duration::from_secs(3600);
    let grace = Duration::from_secs(1);
    let earlier = async { tokio::time::timeout(grace, bench.executor.stop(&id, hour)).await };
    assert!(bench.wait(earlier).is_err(), "it has ended by itself");
    let begun = Instant::now();
    let exit = bench.wait(bench.executor.stop(&id, grace)).unwrap().unwrap();
    assert_eq!((exit.code, exit.signal), (137, Some(9)));
    assert!(begun.elapsed() < grace, "the period counts from the first signal");
}

fn a_container_exit_does_not_sync_the_disk(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let State::Running(running) = bench.executor.inspect(&id).unwrap().state else { panic!("it runs") };
    let mounts = fs::read_to_string(format!("/proc/{}/mounts", running.pid)).unwrap();
    let root = mounts.lines().find(|line| line.split(' ').nth(1) == Some("/")).unwrap();
    // Without this option, the kernel syncs the whole underlying file system when the rootfs is unmounted.
    assert!(root.contains("volatile"), "{root}");
}

fn every_kind_of_exit_is_recorded_and_explained(bench: &mut Bench) {
    type Change = fn(&mut ContainerRequest);
    type Act = fn(&Bench, &str);
    type Case = (&'static str, &'static [&'static str], Change, Act, i32, Option<i32>, &'static str);
    let limited = bench.executor.unenforced_limits_reason().is_none();
    let no_change: Change = |_| {};
    let no_act: Act = |_, _| {};
    let shim: Act = |bench, id| match bench.executor.inspect(id).unwrap().state {
        State::Running(running) => signal(running.shim_pid, 9),
        other => panic!("{id}: {other:?}"),
    };
    let cgroup: Act = |bench, id| {
        for parent in bench.cgroups() {
            let own = fs::read_dir(parent).unwrap().map(|entry| entry.unwrap().path());
            let own =
                own.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with(&format!("{id}-")));
            for path in own {
                // Kills every process in the cgroup and removes it, as an administrator might do by hand.
                for pid in fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default().lines() {
                    signal(pid.parse().unwrap(), 9);
                }
                until("the cgroup is gone", || fs::remove_dir(&path).is_ok() || !path.exists());
            }
        }
    };
    let table: &[Case] = &[
        ("exit", &["exit", "0"], no_change, no_act, 0, None, ""),
        ("code", &["exit", "42"], no_change, no_act, 42, None, ""),
        (
            "kill",
            &["hang"],
            no_change,
            |b, id| b.wait(b.executor.kill(id, 9)).unwrap(),
            137,
            Some(9),
            "killed by signal 9 (SIGKILL)",
        ),
        (
            "usr1",
            &["hang"],
            |r| r.init = true,
            |b, id| b.wait(b.executor.kill(id, 10)).unwrap(),
            138,
            None,
            "",
        ),
        ("abort", &["abort"], |r| r.init = true, no_act, 134, None, ""),
        (
            "oom",
            &["eat", "200"],
            |r| r.limits.memory_bytes = Some(32 << 20),
            no_act,
            137,
            Some(9),
            "killed by the kernel: out of memory",
        ),
        (
            "oom-init",
            &["eat", "200"],
            |r| (r.limits.memory_bytes, r.init) = (Some(32 << 20), true),
            no_act,
            137,
            None,
            "killed by the kernel: out of memory",
        ),
        (
            "exec",
            &[],
            |r| r.args = vec!["/bin/garbage".into()],
            no_act,
            126,
            None,
            "exec \"/bin/garbage\": exec format error",
        ),
        (
            "missing",
            &[],
            |r| r.args = vec!["/foo".into()],
            no_act,
            127,
            None,
            "exec \"/foo\": no such file or directory",
        ),
        (
            "setup",
            &["exit", "0"],
            |r| r.user = "ghost".into(),
            no_act,
            125,
            None,
            "user \"ghost\" is not in the image's /etc/passwd",
        ),
        (
            "shim",
            &["hang"],
            no_change,
            shim,
            255,
            None,
            "the container's shim is gone, so its exit status is unknown",
        ),
        ("cgroup", &["hang"], no_change, cgroup, 137, Some(9), "killed by signal 9 (SIGKILL)"),
        (
            "lease",
            &["hang"],
            |r| r.lease_duration = Some(Duration::from_millis(50)),
            no_act,
            137,
            Some(9),
            rswarm_shim::protocol::LEASE_EXPIRED_ERROR,
        ),
    ];
    for (what, message, change, act, code, signal, output) in table {
        if !limited && (what.starts_with("oom") || *what == "cgroup") {
            continue;
        }
        let mut request = bench.request(message);
        request.id = (*what).into();
        change(&mut request);
        let started = bench.start(request);
        assert_eq!(started.is_err(), matches!(code, 125..=127), "{what}: {started:?}");
        if started.is_ok() {
            act(bench, what);
        }
        let exit = bench.wait(bench.executor.wait(what)).unwrap();
        assert_eq!((exit.code, exit.signal), (*code, *signal), "{what}: {exit:?}");
        assert_eq!(rswarm_containers::executor::describe_exit(&exit), *output, "{what}");
        // A restarted daemon reports the same exit.
        bench.reopen();
        assert_eq!(bench.wait(bench.executor.wait(what)).unwrap(), exit, "{what}");
    }
}
