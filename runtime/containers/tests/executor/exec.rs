//! Tests of exec processes and probes in a running container.

use super::bench::{Bench, Claim, TIMEOUT, claims, inside_command, processes, until};
use rswarm_containers::executor::{Error, ExecOptions, Probe, State, WindowSize};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

pub const CLAIMS: &[Claim] = claims![
    exec_runs_a_process_in_the_container,
    a_probe_tells_healthy_containers_from_unhealthy_ones,
    a_probe_that_hangs_is_killed_with_its_children,
    a_probe_that_is_canceled_while_it_starts_leaves_no_zombie,
    a_port_is_probed_inside_the_containers_network,
    an_exec_process_gets_a_terminal_inside_the_container,
    an_exec_process_can_be_signaled_and_listed,
    a_blocked_exec_does_not_delay_other_calls,
    a_paused_container_stands_still_and_can_be_stopped,
    the_shim_ends_a_freeze_that_its_daemon_has_left,
];

pub fn exec_runs_a_process_in_the_container(bench: &mut Bench) {
    let mut request = bench.request(&["hang"]);
    request.env = vec!["COLOUR=blue".into()];
    let id = bench.start(request).unwrap();
    let run = |exec: ExecOptions| {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let null = || OwnedFd::from(File::open("/dev/null").unwrap());
        let stdio = [null(), OwnedFd::from(writer), null()];
        let exit = bench.wait(bench.executor.exec(&id, exec, stdio));
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        (exit, output)
    };
    let exec = |argv: &[&str]| ExecOptions {
        args: inside_command(argv),
        env: vec!["SHAPE=round".into()],
        ..ExecOptions::default()
    };
    let (exit, output) = run(exec(&["names"]));
    assert_eq!(exit.unwrap().code, 0);
    assert!(output.contains("COLOUR=blue") && output.contains("SHAPE=round"), "{output}");
    let (exit, output) = run(ExecOptions { env: vec!["COLOUR=red".into()], ..exec(&["names"]) });
    assert_eq!(exit.unwrap().code, 0);
    assert!(output.contains("COLOUR=red") && !output.contains("COLOUR=blue"), "{output}");
    let (exit, output) =
        run(ExecOptions { user: Some("web".into()), workdir: Some("/data".into()), ..exec(&["who"]) });
    assert_eq!(exit.unwrap().code, 0);
    assert!(output.contains("33:34 [40] home=/srv in /data"), "{output}");
    let (exit, output) = run(exec(&["profile"]));
    assert_eq!(exit.unwrap().code, 0);
    assert!(output.contains("CapBnd: 00000000a80425fb") && output.contains("Seccomp: 2"), "{output}");
    let (exit, _) = run(exec(&["exit", "9"]));
    assert_eq!((exit.as_ref().unwrap().code, exit.unwrap().timed_out), (9, false));
    let timeout_ms = Some(bench.time_to_begin(&id).as_millis() as u64);
    let (exit, _) = run(ExecOptions { timeout_ms, ..exec(&["hang"]) });
    assert_eq!((exit.as_ref().unwrap().code, exit.unwrap().timed_out), (137, true));
    let (exit, _) = run(ExecOptions { args: vec!["/nothing".into()], ..exec(&[]) });
    assert!(matches!(exit, Err(Error::Start { code: 127, .. })), "{exit:?}");
    // An exec process that is still running is killed when the main process exits.
    let executor = bench.executor.clone();
    let null = || OwnedFd::from(File::open("/dev/null").unwrap());
    let hanging = exec(&["hang"]);
    let exec_target = id.clone();
    bench.runtime.spawn(async move { executor.exec(&exec_target, hanging, [null(), null(), null()]).await });
    bench.wait(async {
        while bench.executor.stats(&id).await.is_ok_and(|usage| usage.pids == 1) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        bench.executor.stop(&id, Duration::ZERO).await.unwrap();
    });
}

fn a_probe_tells_healthy_containers_from_unhealthy_ones(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let probe = |argv: &[&str]| {
        let probe = Probe::Exec { args: inside_command(argv) };
        bench.wait(bench.executor.probe(&id, &probe, TIMEOUT))
    };
    let well = probe(&["speak"]);
    assert!(well.is_healthy && well.output.starts_with("one\nwrong\ntwo\nxxx"), "{well:?}");
    // The probe wrote far more. The rest was discarded, so that the probe could exit.
    assert_eq!(well.output.len(), 4096);
    assert_eq!(
        probe(&["exit", "3"]),
        rswarm_containers::executor::ProbeOutcome { is_healthy: false, output: "exit code 3".into() }
    );
    let missing = Probe::Exec { args: vec!["/nothing".into()] };
    let ill = bench.wait(bench.executor.probe(&id, &missing, TIMEOUT));
    assert!(!ill.is_healthy && ill.output.contains("no such file"), "{ill:?}");
    bench.wait(bench.executor.stop(&id, Duration::ZERO)).unwrap();
    let ended = probe(&["exit", "0"]);
    assert!(!ended.is_healthy && ended.output.contains("is not running"), "{ended:?}");
    let unknown = bench.wait(bench.executor.probe("nobody", &missing, TIMEOUT));
    assert!(!unknown.is_healthy && unknown.output.contains("no such container: nobody"), "{unknown:?}");
}

fn a_probe_that_hangs_is_killed_with_its_children(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let alone = |bench: &Bench| {
        until("the probe's processes are gone", || {
            processes().iter().filter(|line| line.contains("brood")).count() == 0
        });
        until("no zombie is left", || bench.wait(bench.executor.processes(&id)).unwrap().len() == 1);
        for cgroup in bench.cgroups() {
            let own = fs::read_dir(cgroup).unwrap().map(|entry| entry.unwrap().path());
            let own = own.filter(|path| path.is_dir()).find(|path| path.ends_with(&id));
            assert!(
                own.is_none_or(|own| fs::read_dir(own).unwrap().all(|entry| !entry.unwrap().path().is_dir()))
            );
        }
    };
    // The child of the probe is in a session of its own, and holds the probe's output open.
    let probe = Probe::Exec { args: inside_command(&["brood", "hang"]) };
    let limit = bench.time_to_begin(&id);
    let ill = bench.wait(bench.executor.probe(&id, &probe, limit));
    assert!(!ill.is_healthy && ill.output.contains(&format!("timed out after {limit:?}")), "{ill:?}");
    assert!(ill.output.contains("hatched"), "what it wrote is kept: {ill:?}");
    alone(bench);
    // A probe that exits normally leaves no process behind either.
    let probe = Probe::Exec { args: inside_command(&["brood", "leave"]) };
    let well = bench.wait(bench.executor.probe(&id, &probe, TIMEOUT));
    assert!(well.is_healthy, "{well:?}");
    alone(bench);
    // Nor does a probe whose caller stops waiting.
    let probe = Probe::Exec { args: inside_command(&["brood", "hang"]) };
    bench.wait(async {
        let mut probing = std::pin::pin!(bench.executor.probe(&id, &probe, TIMEOUT));
        let hatched = async {
            while !processes().iter().any(|line| line.contains("brood")) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            found = &mut probing => panic!("it hangs, yet has answered {found:?}"),
            () = hatched => {}
        }
    });
    alone(bench);
    assert!(matches!(bench.executor.inspect(&id).unwrap().state, State::Running(_)));
}

fn a_probe_that_is_canceled_while_it_starts_leaves_no_zombie(bench: &mut Bench) {
    const ATTEMPTS: u32 = 100;
    let id = bench.begin(&["hang"]);
    let begun = Instant::now();
    let quick = Probe::Exec { args: inside_command(&["exit", "0"]) };
    assert!(bench.wait(bench.executor.probe(&id, &quick, TIMEOUT)).is_healthy);
    let duration = begun.elapsed();

    let hanging = Probe::Exec { args: inside_command(&["hang"]) };
    for attempt in 0..ATTEMPTS {
        let canceled_at = Instant::now() + duration * attempt / ATTEMPTS;
        // Tokio's timers are too coarse for the steps of a start.
        let cancellation = async {
            while Instant::now() < canceled_at {
                tokio::task::yield_now().await;
            }
        };
        bench.wait(async {
            tokio::select! {
                found = bench.executor.probe(&id, &hanging, TIMEOUT) => panic!("it has answered {found:?}"),
                () = cancellation => {}
            }
        });
        until("no zombie is left", || bench.wait(bench.executor.processes(&id)).unwrap().len() == 1);
    }
}

fn a_port_is_probed_inside_the_containers_network(bench: &mut Bench) {
    let before = fs::read_link("/proc/thread-self/ns/net").unwrap();
    let mut request = bench.request(&["serve"]);
    request.options.cap_add = vec!["NET_ADMIN".into()];
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "serving");
    let probe = |probe: Probe| bench.wait(bench.executor.probe(&id, &probe, TIMEOUT));
    let http =
        |path: &str| probe(Probe::Http { port: 80, path: path.into(), tls: false, headers: Vec::new() });
    let well = http("/fine?really");
    assert!(well.is_healthy && well.output == "HTTP 200 OK\nGET /fine?really", "{well:?}");
    assert!(http("/moved").is_healthy);
    let ill = http("/broken");
    assert!(!ill.is_healthy && ill.output.starts_with("HTTP 500"), "{ill:?}");
    let ill = http("/nonsense");
    assert!(!ill.is_healthy && ill.output.starts_with("HTTP request to port 80 failed"), "{ill:?}");
    let hanging = Probe::Http { port: 80, path: "/hang".into(), tls: false, headers: Vec::new() };
    let ill = bench.wait(bench.executor.probe(&id, &hanging, Duration::from_millis(200)));
    assert_eq!((ill.is_healthy, ill.output.as_str()), (false, "timed out after 200ms"));
    assert!(probe(Probe::Tcp { port: 80 }).is_healthy);
    let ill = probe(Probe::Tcp { port: 81 });
    assert!(!ill.is_healthy && ill.output.contains("cannot connect to port 81"), "{ill:?}");
    assert_eq!(fs::read_link("/proc/thread-self/ns/net").unwrap(), before);
}

fn an_exec_process_gets_a_terminal_inside_the_container(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    for user in ["root", "web"] {
        let size = WindowSize { rows: 33, columns: 101 };
        let user = Some(user.to_owned());
        let exec = ExecOptions {
            args: inside_command(&["terminal"]),
            tty: Some(size),
            user,
            ..ExecOptions::default()
        };
        let mut execution = bench.wait(bench.executor.start_exec(&id, exec, Vec::new())).unwrap();
        let mut terminal = File::from(execution.take_terminal().unwrap());
        let mut output = String::new();
        let mut wait_for_output = |message: &str, terminal: &mut File| {
            let mut buffer = [0; 4096];
            while !output.contains(message) {
                match terminal.read(&mut buffer) {
                    Ok(count @ 1..) => output.push_str(&String::from_utf8_lossy(&buffer[..count])),
                    ended => panic!("{message:?} is missing from {output:?}, and it is over: {ended:?}"),
                }
            }
        };
        wait_for_output("33x101 on /dev/pts/", &mut terminal);
        let larger = rustix::termios::Winsize { ws_row: 50, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };
        rustix::termios::tcsetwinsize(&terminal, larger).unwrap();
        terminal.write_all(b"again\n").unwrap();
        wait_for_output("50x120 on /dev/pts/", &mut terminal);
        // Ctrl-C interrupts the process.
        terminal.write_all(b"\x03").unwrap();
        assert_eq!(bench.wait(execution.wait()).unwrap().code, 130);
    }
}

fn an_exec_process_can_be_signaled_and_listed(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let (mut reader, writer) = std::io::pipe().unwrap();
    let null = OwnedFd::from(File::open("/dev/null").unwrap());
    let exec = ExecOptions { args: inside_command(&["obey"]), ..ExecOptions::default() };
    let begun = bench.executor.start_exec(&id, exec, vec![null, OwnedFd::from(writer)]);
    let mut execution = bench.wait(begun).unwrap();
    let mut output = [0; 6];
    reader.read_exact(&mut output).unwrap();
    assert_eq!(&output, b"ready\n");
    let listed = bench.wait(bench.executor.processes(&id)).unwrap();
    let commands: Vec<(i32, &str)> =
        listed.iter().map(|process| (process.pid, process.command.as_str())).collect();
    let first = bench.pid(&id);
    let exec_target = execution.pid();
    assert_eq!(commands, [(first, "/bin/inside inside hang"), (exec_target, "/bin/inside inside obey")]);
    assert!(listed.iter().all(|process| process.uid == 0 && process.tty.is_none()), "{listed:?}");
    bench.wait(bench.executor.signal(&id, exec_target, 15)).unwrap();
    assert_eq!(bench.wait(execution.wait()).unwrap().code, 7);
    bench.wait(bench.executor.signal(&id, exec_target, 15)).unwrap();
}

fn a_blocked_exec_does_not_delay_other_calls(bench: &mut Bench) {
    // The main process repeatedly sends SIGSTOP to every other process in the container.
    let id = bench.begin(&["stop-others"]);
    bench.wait_for_output(&id, "ready");
    for _ in 0..3 {
        let timeout_ms = Some(300);
        let exec = ExecOptions {
            args: inside_command(&["hang"]),
            timeout_ms,
            contained: true,
            ..ExecOptions::default()
        };
        bench.wait(async {
            let beginning = async {
                match bench.executor.start_exec(&id, exec, Vec::new()).await {
                    Ok(mut begun) => assert!(begun.wait().await.unwrap().timed_out),
                    Err(error) => assert!(error.to_string().contains("timed out starting"), "{error}"),
                }
            };
            let others = async {
                for _ in 0..50 {
                    bench.executor.stats(&id).await.unwrap();
                }
            };
            tokio::join!(beginning, others);
        });
    }
    assert_eq!(bench.wait(bench.executor.stop(&id, Duration::ZERO)).unwrap().unwrap().code, 137);
}

fn a_paused_container_stands_still_and_can_be_stopped(bench: &mut Bench) {
    let burning = bench.request(&["burn"]);
    let burning = bench.start(burning).unwrap();
    let obedient = bench.request(&["obey"]);
    let obedient = bench.start(obedient).unwrap();
    bench.wait_for_output(&obedient, "ready");
    let pause = |id: &str| bench.wait(bench.executor.pause(id));
    if let Err(error) = pause(&burning) {
        assert!(bench.cgroups().is_empty(), "{error}");
        return rswarm_testing::skip!("{error}");
    }
    let used = || bench.wait(bench.executor.stats(&burning)).unwrap().cpu_ns;
    let before = used();
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(used(), before);
    let exec = ExecOptions { args: inside_command(&["exit", "0"]), ..ExecOptions::default() };
    let rejected = bench.wait(bench.executor.start_exec(&burning, exec, Vec::new())).err().unwrap();
    assert!(rejected.to_string().contains("is paused"), "{rejected}");
    pause(&burning).unwrap();
    bench.wait(bench.executor.unpause(&burning)).unwrap();
    until("it goes on", || used() > before);
    // A paused container receives its stop signal, and can be killed.
    pause(&obedient).unwrap();
    let exit = bench.wait(bench.executor.stop(&obedient, TIMEOUT)).unwrap().unwrap();
    assert_eq!(exit.code, 7);
    pause(&burning).unwrap();
    bench.wait(bench.executor.remove(&burning)).unwrap();
}

fn the_shim_ends_a_freeze_that_its_daemon_has_left(bench: &mut Bench) {
    let mut request = bench.request(&["burn"]);
    request.labels.insert(format!("{}0", rswarm_containers::volume::LABEL_PREFIX), "data".into());
    let id = bench.start(request).unwrap();
    // The backup's own guard thaws no paused container. With the marker, this is what a killed daemon leaves.
    if let Err(error) = bench.wait(bench.executor.pause(&id)) {
        assert!(bench.cgroups().is_empty(), "{error}");
        return rswarm_testing::skip!("{error}");
    }
    std::fs::write(bench.config.run_dir.join(&id).join("frozen"), "").unwrap();
    let used = || bench.wait(bench.executor.stats(&id)).unwrap().cpu_ns;
    let before = used();
    drop(bench.wait(bench.executor.freeze_writers("data", bench.directory.path(), Duration::ZERO)).unwrap());
    until("it goes on", || used() > before + 10_000_000);
    bench.wait(bench.executor.remove(&id)).unwrap();
}
