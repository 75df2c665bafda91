//! Tests of starts, of failed starts, and of repeated calls.

use super::bench::{Bench, Claim, TIMEOUT, claims};
use rswarm_containers::executor::{ContainerRequest, Error, Event, Mount, State};
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

pub const CLAIMS: &[Claim] = claims![
    a_program_that_cannot_be_executed_is_explained,
    a_failed_setup_is_explained,
    invalid_requests_are_rejected,
    operations_may_be_repeated,
    a_cancelled_start_is_still_watched,
    an_init_reaps_and_passes_signals_on,
    the_shim_is_sealed_and_small,
];

fn a_program_that_cannot_be_executed_is_explained(bench: &mut Bench) {
    for (program, code, text) in [
        ("/foo", 127, "exec \"/foo\": no such file or directory"),
        ("foo", 127, "exec \"foo\": executable file not found in $PATH"),
        ("/bin/data", 126, "exec \"/bin/data\": permission denied"),
        ("data", 126, "exec \"data\": permission denied"),
        ("/bin/garbage", 126, "exec \"/bin/garbage\": exec format error"),
        ("/bin", 126, "exec \"/bin\": permission denied"),
    ] {
        let mut request = bench.request(&[]);
        request.args = vec![program.into()];
        let id = request.id.clone();
        let mut events = bench.executor.events();
        match bench.start(request) {
            Err(Error::Start { code: output, message }) => {
                assert_eq!((output, message.as_str()), (code, text))
            }
            other => panic!("{program}: {other:?}"),
        }
        let State::Exited(exit) = bench.executor.inspect(&id).unwrap().state else {
            panic!("{program} is not known to have failed");
        };
        assert_eq!((exit.code, exit.error.as_deref(), exit.started_unix_ns), (code, Some(text), None));
        assert_eq!(bench.wait(events.next()), Some(Event::Exited { id: id.clone(), exit }));
        assert!(matches!(bench.wait(bench.executor.start(&id)), Err(Error::Ended(_))));
    }
}

fn a_failed_setup_is_explained(bench: &mut Bench) {
    let mut explained = |change: &dyn Fn(&mut ContainerRequest), text: &str| {
        let mut request = bench.request(&["exit", "0"]);
        change(&mut request);
        match bench.start(request) {
            Err(Error::Start { code: 125, message }) => assert!(message.contains(text), "{message}"),
            other => panic!("{text}: {other:?}"),
        }
    };
    explained(&|request| request.user = "ghost".into(), "user \"ghost\" is not in the image's /etc/passwd");
    explained(
        &|request| request.user = "0:ghosts".into(),
        "group \"ghosts\" is not in the image's /etc/group",
    );
    explained(&|request| request.workdir = "/etc/passwd/x".into(), "workdir /etc/passwd/x: not a directory");
    explained(
        &|request| request.lower_dirs = vec!["/no/such/layer".into()],
        "/no/such/layer: no such file or directory",
    );
    explained(&|request| request.netns = Some("/no/such/netns".into()), "open /no/such/netns: no such file");
}

fn invalid_requests_are_rejected(bench: &mut Bench) {
    let bind = |source: &str, target: &str| {
        vec![Mount::Bind { source: source.into(), target: target.into(), readonly: true }]
    };
    bench.refuses(&|request| request.id = "../etc".into(), "the ID must be");
    bench.refuses(&|request| request.id = String::new(), "the ID must be");
    bench.refuses(&|request| request.lower_dirs.clear(), "no layers");
    bench.refuses(&|request| request.args.clear(), "no command");
    bench.refuses(&|request| request.args.push("a\0b".into()), "NUL");
    bench.refuses(&|request| request.env.push("=x".into()), "not NAME=value");
    bench.refuses(&|request| request.hostname = "two words".into(), "not a valid hostname");
    bench.refuses(&|request| request.workdir = "relative".into(), "not an absolute path");
    bench.refuses(&|request| request.mounts = bind("/etc", "/a/../../b"), "not an absolute path");
    bench.refuses(&|request| request.mounts = bind("/etc", "/"), "below /");
    bench.refuses(&|request| request.mounts = bind("/etc", "/proc/self"), "reserved for the kernel");
    bench.refuses(&|request| request.mounts = bind("/no/such", "/x"), "bind source /no/such");
    bench.refuses(&|request| request.stop_signal = 99, "invalid stop signal");
    bench.refuses(&|request| request.options.cap_add = vec!["FLY".into()], "unknown capability \"FLY\"");
    assert!(bench.executor.list().is_empty());
}

fn operations_may_be_repeated(bench: &mut Bench) {
    let request = bench.request(&["hang"]);
    let id = request.id.clone();
    assert!(matches!(bench.wait(bench.executor.start(&id)), Err(Error::Unknown(_))));
    let mut events = bench.executor.events();
    bench.wait(async {
        let executor = &bench.executor;
        executor.create(request.clone()).await.unwrap();
        executor.create(request).await.unwrap();
        assert_eq!(executor.stop(&id, Duration::ZERO).await.unwrap(), None);
        let (first, second) = tokio::join!(executor.start(&id), executor.start(&id));
        assert_eq!(first.unwrap(), second.unwrap());
        let (first, second) =
            tokio::join!(executor.stop(&id, Duration::ZERO), executor.stop(&id, Duration::ZERO));
        assert_eq!(first.unwrap(), second.unwrap());
        executor.kill(&id, 15).await.unwrap();
        executor.stop(&id, Duration::ZERO).await.unwrap();
        assert!(matches!(events.next().await, Some(Event::Started { .. })));
        assert!(matches!(events.next().await, Some(Event::Exited { .. })));
        executor.remove(&id).await.unwrap();
        executor.remove(&id).await.unwrap();
        assert!(executor.list().is_empty());
    });
}

fn a_cancelled_start_is_still_watched(bench: &mut Bench) {
    let request = bench.request(&["exit", "5"]);
    let id = request.id.clone();
    let mut events = bench.executor.events();
    bench.wait(async {
        bench.executor.create(request).await.unwrap();
        assert!(tokio::time::timeout(Duration::ZERO, bench.executor.start(&id)).await.is_err());
        assert!(matches!(events.next().await, Some(Event::Started { .. })));
        assert_eq!(bench.executor.wait(&id).await.unwrap().code, 5);
    });
}

fn an_init_reaps_and_passes_signals_on(bench: &mut Bench) {
    let mut request = bench.request(&["orphans"]);
    request.init = true;
    request.user = "web".into();
    let id = bench.start(request).unwrap();
    bench.wait_for_output(&id, "ready");
    assert!(bench.output(&id).contains("my parent is rswarm-init, none is dead"), "{}", bench.output(&id));
    let exit = bench.wait(bench.executor.stop(&id, TIMEOUT)).unwrap().unwrap();
    assert_eq!((exit.code, exit.signal), (7, None));
    // PID 1 has no more privileges than the main process, and does not reveal host paths.
    let mut request = bench.request(&["hang"]);
    request.init = true;
    request.user = "web".into();
    let id = bench.start(request).unwrap();
    let about = |what| fs::read_to_string(format!("/proc/{}/{what}", bench.pid(&id))).unwrap();
    assert_eq!(about("cmdline").trim_end_matches('\0'), "rswarm-init");
    let status = about("status");
    for line in ["Uid:\t33\t33\t33\t33", "CapEff:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"] {
        assert!(status.contains(line), "{line}: {status}");
    }
    bench.wait(bench.executor.kill(&id, 10)).unwrap();
    assert_eq!(bench.wait(bench.executor.wait(&id)).unwrap().code, 128 + 10);
    let mut request = bench.request(&[]);
    request.init = true;
    request.args = vec!["/foo".into()];
    match bench.start(request) {
        Err(Error::Start { code: 127, message }) => assert!(message.contains("no such file"), "{message}"),
        other => panic!("{other:?}"),
    }
}

fn the_shim_is_sealed_and_small(bench: &mut Bench) {
    let id = bench.begin(&["hang"]);
    let State::Running(running) = bench.executor.inspect(&id).unwrap().state else {
        panic!("it does not run");
    };
    let program = PathBuf::from(format!("/proc/{}/exe", running.shim_pid));
    assert!(fs::read_link(&program).unwrap().to_str().unwrap().starts_with("/memfd:rswarm-shim"));
    assert!(File::options().write(true).open(&program).is_err(), "the shim's program can be written");
    let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", running.shim_pid)).unwrap();
    let private: u64 = rollup
        .lines()
        // The binary is in memory too, but all shims share it.
        .filter(|line| line.starts_with("Anonymous:"))
        .map(|line| line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap())
        .sum();
    println!("    memory a shim has for itself: {private} KiB");
    assert!(private < 512, "{private} KiB");
}
