//! Tests of the lab itself, with a stub daemon that responds over TCP.

#[path = "lab/vm.rs"]
mod vm;

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::{
    Backend, CPU_PERCENT_MIN, Capacity, Disk, HostService, Lab, Link, Options, Power, traces,
};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_lab-stand-in");
const PORT: &str = "7000";

#[test]
fn nodes_reach_each_other_and_a_partition_cuts_them() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "hear", 3))?;
    for from in ["n1", "n2", "n3"] {
        for to in ["n1", "n2", "n3"] {
            expect_reachable(&lab, from, to)?;
        }
    }
    lab.partition(&[vec!["n1".into(), "n2".into()], vec!["n3".into()]])?;
    expect_reachable(&lab, "n1", "n2")?;
    expect_unreachable(&lab, "n1", "n3")?;
    expect_unreachable(&lab, "n3", "n2")?;
    expect_reachable_from_host(&lab, "n3")?;

    lab.partition(&[vec!["n1".into()]])?;
    expect_reachable(&lab, "n2", "n3")?;
    expect_unreachable(&lab, "n1", "n2")?;

    lab.heal()?;
    for (from, to) in [("n1", "n3"), ("n3", "n2"), ("n2", "n1")] {
        expect_reachable(&lab, from, to)?;
    }
    Ok(())
}

#[test]
fn nodes_do_not_probe_the_resolver_of_this_machine() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "egress", 1))?;
    expect_reachable(&lab, "n1", "n1")?;
    // The daemon is the second process of a node.
    for environ in ["/proc/2/environ", "/proc/self/environ"] {
        let variables = lab.node("n1").exec(&["cat", environ])?.ok()?;
        ensure!(variables.split('\0').any(|variable| variable == "RSWARM_EGRESS_TARGET=none"), "{environ}");
    }
    Ok(())
}

#[test]
fn a_link_is_cut_in_one_direction() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "oneway", 2))?;
    lab.cut("n1", "n2")?;
    // A connection needs both directions, whichever node opens it.
    expect_unreachable(&lab, "n1", "n2")?;
    expect_unreachable(&lab, "n2", "n1")?;
    let status = lab.status()?;
    ensure!(status.cuts.len() == 1 && status.cuts[0].from == "n1", "{:?}", status.cuts);
    lab.heal()?;
    expect_reachable(&lab, "n1", "n2")
}

#[test]
fn a_link_can_be_degraded_and_restored() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "worse", 3))?;
    expect_reachable(&lab, "n1", "n2")?;
    lab.link("n1", "n2", Link { delay_us: 300_000, ..Link::default() })?;
    let started_at = Instant::now();
    expect_reachable(&lab, "n1", "n2")?;
    // Both the first packet of a connection and the acknowledgment of its response are delayed.
    ensure!(started_at.elapsed() >= Duration::from_millis(300), "{:?}", started_at.elapsed());
    let status = lab.status()?;
    ensure!(status.links.len() == 1 && status.links[0].to == "n2", "{:?}", status.links);
    expect_reachable(&lab, "n1", "n3")?;

    // A link with faults can still be cut, and a cut link can get faults again.
    lab.cut("n1", "n2")?;
    expect_unreachable(&lab, "n1", "n2")?;
    lab.links(&[("n1".into(), "n2".into())], Link { loss: 10_000, ..Link::default() })?;
    expect_unreachable(&lab, "n2", "n1")?;
    let counters = lab.packet_counters()?;
    ensure!(
        counters.forwarded > 0 && counters.forwarded == counters.received,
        "every delayed packet should be forwarded: {counters:?}"
    );
    let rejected = lab.link("n1", "n1", Link { loss: 1, ..Link::default() }).unwrap_err().to_string();
    ensure!(rejected.contains("a link needs two different nodes"), "{rejected}");

    lab.heal()?;
    ensure!(lab.status()?.links.is_empty());
    expect_reachable(&lab, "n1", "n2")?;
    // With losses, duplicates, reordering and a rate limit in both directions, TCP still works.
    let faults =
        Link { loss: 2_000, duplicate: 2_000, jitter_us: 2_000, rate: 10_000_000, ..Link::default() };
    lab.links(&[("n1".into(), "n2".into()), ("n2".into(), "n1".into())], faults)?;
    expect_reachable(&lab, "n1", "n2")
}

#[test]
fn power_off_leaves_nothing_but_the_disk() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "power", 2))?;
    let state = lab.directory().join("n2/state");
    lab.node("n2")
        .exec(&["sh", "-c", &format!("echo kept > {}/kept; setsid sleep 1000 &", state.display())])?
        .ok()?;
    lab.node("n2").exec(&["sh", "-c", "echo lost > /run/lost"])?.ok()?;
    let before = processes_in(&lab, "n2");
    ensure!(before.len() >= 3, "init, daemon and sleep should run: {before:?}");

    let started_at = Instant::now();
    lab.kill("n2")?;
    let elapsed = started_at.elapsed();
    ensure!(before.iter().all(|pid| !alive(*pid)), "all of {before:?} should be gone");
    ensure!(elapsed < Duration::from_secs(5), "power off took {elapsed:?}");
    expect_unreachable(&lab, "n1", "n2")?;
    let rejected = lab.node("n2").exec(&["true"]).unwrap_err().to_string();
    ensure!(rejected.contains("n2 is off"), "{rejected}");
    ensure!(lab.status()?.nodes[1].power == Power::Off);

    lab.start("n2")?;
    expect_reachable(&lab, "n1", "n2")?;
    ensure!(fs::read_to_string(state.join("kept"))? == "kept\n");
    ensure!(lab.node("n2").exec(&["cat", "/run/lost"])?.code != 0, "a new boot has a new /run");
    ensure!(lab.status()?.nodes[1].boots == 2);
    Ok(())
}

#[test]
fn a_cut_outlives_a_power_cycle() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "cycle", 3))?;
    lab.partition(&[vec!["n2".into()]])?;
    lab.kill("n2")?;
    lab.kill("n3")?;
    lab.start("n2")?;
    lab.start("n3")?;
    expect_unreachable(&lab, "n1", "n2")?;
    expect_reachable(&lab, "n1", "n3")?;
    lab.heal()?;
    expect_reachable(&lab, "n1", "n2")
}

#[test]
fn a_paused_node_does_not_respond() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "pause", 2))?;
    lab.pause("n2")?;
    ensure!(lab.status()?.nodes[1].power == Power::Paused);
    expect_unreachable(&lab, "n1", "n2")?;
    let rejected = lab.node("n2").exec(&["true"]).unwrap_err().to_string();
    ensure!(rejected.contains("paused"), "{rejected}");

    lab.resume("n2")?;
    expect_reachable(&lab, "n1", "n2")?;
    // A frozen node can lose its power, too.
    lab.pause("n2")?;
    lab.kill("n2")?;
    lab.start("n2")?;
    expect_reachable(&lab, "n1", "n2")
}

#[test]
fn killing_a_daemon_leaves_other_processes_running() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "daemon", 2))?;
    lab.node("n2").exec(&["sh", "-c", "setsid sleep 1000 > /dev/null 2>&1 & echo $! > /run/pid"])?.ok()?;
    lab.daemon_kill("n2")?;
    ensure!(lab.status()?.nodes[1].daemon == "killed by SIGKILL", "{:?}", lab.status()?.nodes[1]);
    lab.node("n2").exec(&["sh", "-c", "kill -0 $(cat /run/pid)"])?.ok()?;
    expect_unreachable(&lab, "n1", "n2")?;

    lab.daemon_start("n2")?;
    expect_reachable(&lab, "n1", "n2")?;
    let again = lab.daemon_start("n2").unwrap_err().to_string();
    ensure!(again.contains("is already running"), "{again}");
    Ok(())
}

#[test]
fn exec_runs_in_the_nodes_namespaces() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "exec", 2))?;
    let n2 = lab.node("n2");
    ensure!(n2.exec(&["uname", "-n"])?.ok()? == "n2\n");
    ensure!(n2.exec(&["cat", "/etc/hostname"])?.ok()? == "n2\n");
    ensure!(n2.exec(&["sh", "-c", "echo $RSWARM_SOCKET"])?.ok()? == "/run/rswarm/rswarm.sock\n");
    ensure!(
        n2.exec(&["sh", "-c", "readlink /proc/1/exe; command -v rswarm"])?
            .ok()?
            .ends_with("/run/lab/bin/rswarm\n")
    );
    ensure!(n2.exec(&["ls", "/sys/class/net"])?.ok()? == "eth0\nlo\n");
    ensure!(n2.rswarm(&["nonsense"])?.code == 1);
    ensure!(n2.exec(&["sh", "-c", "exit 7"])?.code == 7);
    ensure!(n2.exec(&["sh", "-c", "kill -9 $$"])?.code == 137);
    ensure!(n2.exec(&["no-such-program"])?.code == 127);
    let here = format!("{}\n", std::env::current_dir()?.display());
    ensure!(n2.exec(&["pwd"])?.ok()? == here, "relative paths should resolve as on the host");

    let started_at = Instant::now();
    let timeout_error =
        n2.exec_within(&["sleep", "1000"], Duration::from_millis(300)).unwrap_err().to_string();
    ensure!(
        timeout_error.contains("did not exit") && started_at.elapsed() < Duration::from_secs(10),
        "{timeout_error}"
    );
    eventually("the timed-out command is gone", || {
        Ok(!n2.exec(&["sh", "-c", "cat /proc/[0-9]*/cmdline"])?.stdout.contains("sleep\x001000"))
    })
}

#[test]
fn two_labs_live_side_by_side() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let one = Lab::up(&options(&base, "one", 2))?;
    let two = Lab::up(&options(&base, "two", 2))?;
    ensure!(Lab::list(base.path())? == ["one", "two"]);
    ensure!(one.node("n1").address()? != two.node("n1").address()?);
    let again = Lab::up(&options(&base, "one", 2)).unwrap_err().to_string();
    ensure!(again.contains("already"), "{again}");

    drop(one);
    expect_reachable(&two, "n1", "n2")?;
    expect_reachable_from_host(&two, "n2")?;
    ensure!(Lab::list(base.path())? == ["two"]);
    Ok(())
}

#[test]
fn down_leaves_nothing() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let mut lab = Lab::up(&options(&base, "down", 2))?;
    lab.keep();
    let directory = lab.directory().to_path_buf();
    let link = host_link_index(&lab)?;
    lab.node("n1")
        .exec(&["sh", "-c", "mkdir /run/m; mount -t tmpfs none /run/m; setsid sleep 1000 &"])?
        .ok()?;
    lab.pause("n2")?;
    drop(lab);
    let traces = traces(&directory, Some(&link));
    ensure!(traces.len() > 4, "a lab that is up leaves traces: {traces:?}");

    ensure!(Lab::down(base.path(), "down")?);
    expect_no_leftovers(&directory, Some(&link))?;
    ensure!(!Lab::down(base.path(), "down")?, "a second time there is nothing to remove");
    Ok(())
}

#[test]
fn a_node_has_a_clock_and_a_capacity_of_its_own() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let capacities = vec![(None, Capacity { nano_cpus: 1_500_000_000, memory: 1024 })];
    let lab = Lab::up(&Options { capacities, ..options(&base, "clock", 2) })?;
    let read_offset = |node: &str| lab.node(node).exec(&["sh", "-c", "cat $RSWARM_LAB_CLOCK"])?.ok();
    ensure!(read_offset("n1")?.is_empty(), "the clock should start without an offset");
    // The node's commands find its clock, and its daemon finds its capacity.
    let daemon = lab.processes_of("n1")?.into_iter().nth(1).context("n1 has a daemon")?;
    let environment = fs::read(format!("/proc/{daemon}/environ"))?;
    ensure!(String::from_utf8_lossy(&environment).contains("RSWARM_LAB_CAPACITY=1500000000 1024"));
    lab.set_clock("n1", -2_700_000)?;
    ensure!(read_offset("n1")?.trim() == "-2700000" && read_offset("n2")?.is_empty());
    lab.kill("n1")?;
    lab.start("n1")?;
    ensure!(
        lab.status()?.nodes.iter().map(|node| node.clock_ms).eq([-2_700_000, 0]),
        "the offset should persist"
    );
    lab.set_clock("n1", 0)?;
    ensure!(lab.status()?.nodes[0].clock_ms == 0 && read_offset("n1")?.trim() == "0");
    Ok(())
}

#[test]
fn a_node_disk_is_limited_survives_a_power_cycle_and_is_removed_with_the_lab() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let disks = vec![(Some("n1".to_string()), 300 << 20)];
    let lab = Lab::up(&Options { disks, ..options(&base, "disk", 2) })?;
    let directory = lab.directory().to_path_buf();
    let link = host_link_index(&lab)?;
    let size = |node: &str| -> Result<u64> {
        let stats = nix::sys::statvfs::statvfs(&directory.join(node).join("state"))?;
        Ok(stats.blocks() * stats.fragment_size())
    };
    ensure!(size("n1")? == 300 << 20 && size("n2")? > 1 << 30, "{} {}", size("n1")?, size("n2")?);
    let kept = directory.join("n1/state/kept");
    lab.node("n1").exec(&["sh", "-c", &format!("echo kept > {}", kept.display())])?.ok()?;
    lab.kill("n1")?;
    lab.start("n1")?;
    ensure!(lab.node("n1").exec(&["cat", &kept.display().to_string()])?.ok()? == "kept\n");
    ensure!(lab.node("n2").exec(&["cat", &kept.display().to_string()])?.code != 0, "n2 can read n1's disk");
    let more = format!("head -c 1000000 /dev/zero > {}", directory.join("n1/state/more").display());
    lab.set_disk("n1", Disk::Full)?;
    ensure!(lab.node("n1").exec(&["sh", "-c", &more])?.code != 0, "a write to a full disk succeeded");
    lab.set_disk("n1", Disk::Healthy)?;
    lab.node("n1").exec(&["sh", "-c", &more])?.ok()?;
    let rejected = lab.set_disk("n2", Disk::Full).unwrap_err().to_string();
    ensure!(rejected.contains("--disk"), "{rejected}");
    ensure!(Lab::down(base.path(), lab.name())?);
    expect_no_leftovers(&directory, Some(&link))?;
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&*directory.to_string_lossy()), "{mounts}");
    let rejected =
        Lab::up(&Options { disks: vec![(None, 1 << 20)], ..options(&base, "tiny", 1) }).unwrap_err();
    ensure!(rejected.to_string().contains("a disk of 1 MiB is too small"), "{rejected}");
    Ok(())
}

#[test]
fn a_slow_disk_limits_writes_per_second() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "slow", 1))?;
    if let Err(reason) = lab.set_disk("n1", Disk::Slow(3)) {
        rswarm_testing::skip!("{reason:#}");
        return Ok(());
    }
    let file = lab.directory().join("n1/state/file");
    let write = |count: u32| -> Result<Duration> {
        let script = format!("dd if=/dev/zero of={} bs=4k count={count} oflag=dsync 2>&1", file.display());
        let started_at = Instant::now();
        lab.node("n1").exec(&["sh", "-c", &script])?.ok()?;
        Ok(started_at.elapsed())
    };
    let elapsed = write(8)?;
    ensure!(elapsed >= Duration::from_millis(2_200), "eight writes at three a second took {elapsed:?}");
    lab.set_disk("n1", Disk::Healthy)?;
    let elapsed = write(8)?;
    ensure!(elapsed < Duration::from_millis(2_200), "unthrottled writes took {elapsed:?}");
    Ok(())
}

#[test]
fn a_cpu_limit_throttles_a_node() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "slowed", 1))?;
    let rejected = lab.set_cpu("n1", Some(CPU_PERCENT_MIN - 1)).unwrap_err().to_string();
    ensure!(rejected.contains("lab pause"), "{rejected}");
    if let Err(reason) = lab.set_cpu("n1", Some(10)) {
        rswarm_testing::skip!("{reason:#}");
        return Ok(());
    }
    // Until the command has used a fifth of a second, by the kernel's accounting.
    let work = "while :; do read -r _ _ _ _ _ _ _ _ _ _ _ _ _ ticks _ < /proc/self/stat; \
                [ \"$ticks\" -ge 20 ] && break; done";
    let started_at = Instant::now();
    lab.node("n1").exec(&["sh", "-c", work])?.ok()?;
    let elapsed = started_at.elapsed();
    ensure!(elapsed >= Duration::from_secs(1), "200 ms of CPU time at a 10% limit took {elapsed:?}");
    lab.set_cpu("n1", None)
}

#[test]
fn nodes_can_be_added_and_removed() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let mut cluster_options = options(&base, "grows", 2);
    cluster_options.daemon_command = None;
    let lab = Lab::up(&cluster_options)?;
    ensure!(lab.grow(3)? == ["n3", "n4", "n5"]);
    ensure!(
        lab.node("n1").reaches("n2", Duration::from_secs(5))?,
        "a refused connection counts as reachable"
    );
    ensure!(lab.node("n1").reaches("n5", Duration::from_secs(5))?);
    lab.cut("n5", "n1")?;
    ensure!(!lab.node("n1").reaches("n5", Duration::from_millis(300))?);
    lab.join_at_once(&["n3", "n4"])?;
    eventually("the new nodes have joined", || {
        Ok(fs::read_to_string(lab.node("n4").log())?.contains("token-of-a-worker"))
    })?;
    lab.shrink(&["n4".into(), "n5".into()])?;
    ensure!(lab.names()? == ["n1", "n2", "n3"] && lab.status()?.cuts.is_empty());
    ensure!(!lab.directory().join("n5").exists());
    Ok(())
}

#[test]
fn a_lab_holds_no_files_of_its_caller_open() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let held = base.path().join("held");
    let script = format!("exec 9>{}; exec {PROGRAM} lab-up {} holds", held.display(), base.path().display());
    ensure!(Command::new("sh").args(["-c", &script]).stdout(Stdio::null()).status()?.success());
    let lab = Lab::open(base.path(), "holds")?;
    let open = |pid: i32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.filter_map(|file| fs::read_link(file.path()).ok()).any(|file| file == held)
    };
    let holders: Vec<i32> = pids().filter(|pid| open(*pid)).collect();
    ensure!(Lab::down(base.path(), lab.name())?);
    ensure!(holders.is_empty(), "{holders:?} have it open");
    Ok(())
}

#[test]
fn an_interrupted_lab_is_removed() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    for steps in 0..4 {
        let interrupted = std::sync::atomic::AtomicBool::new(false);
        let mut seen = 0;
        let result = Lab::up_with(
            &options(&base, "torn", 4),
            &mut |_, _| {
                seen += 1;
                interrupted.store(seen > steps, std::sync::atomic::Ordering::Relaxed);
            },
            &interrupted,
        );
        ensure!(result.unwrap_err().to_string() == "interrupted");
        expect_no_leftovers(&base.path().join("torn"), None)?;
    }
    Ok(())
}

#[test]
fn a_lab_whose_creator_was_killed_is_removed() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    for steps in [1, 3, 7] {
        let mut creator = Command::new(PROGRAM)
            .arg("lab-up")
            .arg(base.path())
            .arg("killed")
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(creator.stdout.take().context("its output is piped")?);
        ensure!(output.lines().take(steps).count() == steps, "lab-up exited early");
        creator.kill()?;
        creator.wait()?;
        ensure!(Lab::down(base.path(), "killed")?);
        expect_no_leftovers(&base.path().join("killed"), None)?;
    }
    Ok(())
}

#[test]
fn a_lab_with_a_corrupt_record_is_removed() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let mut lab = Lab::up(&options(&base, "crashed", 2))?;
    lab.keep();
    let link = host_link_index(&lab)?;
    fs::write(lab.directory().join("lab.json"), "{ torn")?;
    ensure!(Lab::down(base.path(), "crashed")?);
    expect_no_leftovers(lab.directory(), Some(&link))
}

#[test]
fn a_lab_that_lost_its_switch_starts_again() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&options(&base, "reboot", 2))?;
    let address = lab.node("n1").address()?;
    // The state after a reboot of the whole machine: files, and a record of processes that are gone.
    let args = [b"lab-switch".as_slice(), b"lab-init"];
    let directory = lab.directory().as_os_str().as_encoded_bytes().to_vec();
    let belongs_to_lab = |pid: &i32| {
        let line = command_line(*pid);
        let mut line = line.split(|byte| *byte == 0).skip(1);
        line.next().is_some_and(|arg| args.contains(&arg)) && line.next() == Some(&directory)
    };
    let running: Vec<i32> = pids().filter(belongs_to_lab).collect();
    for pid in &running {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(*pid), nix::sys::signal::Signal::SIGKILL)?;
    }
    // By PID, because an exiting process has no command line for a while before it is gone.
    eventually("nothing runs", || Ok(!running.iter().copied().any(alive)))?;
    ensure!(!lab.status()?.switch && lab.status()?.nodes.iter().all(|node| node.power == Power::Off));
    ensure!(format!("{:#}", lab.heal().unwrap_err()).contains("switch"));

    lab.start("n1")?;
    lab.start("n2")?;
    ensure!(lab.node("n1").address()? == address, "a node keeps its address");
    expect_reachable(&lab, "n2", "n1")?;
    expect_reachable_from_host(&lab, "n2")
}

#[test]
fn a_cluster_is_formed_by_the_commands_a_user_would_type() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&Options { daemon_command: None, managers: 2, ..options(&base, "form", 3) })?;
    let n1 = lab.node("n1").address()?;
    let logged_commands = |node: &str| -> Result<Vec<String>> {
        let log = fs::read_to_string(lab.node(node).log())?;
        Ok(log.lines().skip(1).map(String::from).collect())
    };
    let joined = |role: &str| format!("join --token token-of-a-{role} {n1}:2377");
    eventually("the commands are logged", || {
        Ok(logged_commands("n1")?
            == [&format!("init --advertise-addr {n1}"), "join-token manager -q", "join-token worker -q"]
            && logged_commands("n2")? == [joined("manager")]
            && logged_commands("n3")? == [joined("worker")])
    })?;
    let daemon = fs::read_to_string(lab.node("n3").log())?;
    let state =
        format!("daemon --state-dir {}/n3/state --socket /run/rswarm/rswarm.sock", lab.directory().display());
    ensure!(daemon.starts_with(&state), "{daemon}");
    ensure!(daemon.contains(" --cgroup-parent /rswarm-lab/form-"), "{daemon}");

    let url = lab.demo(&mut |_, _| (), &std::sync::atomic::AtomicBool::new(false))?;
    ensure!(url == format!("http://{n1}:8080"));
    eventually("the service is logged", || {
        let create = "service create --name=web --replicas=3 --publish=8080:80 rswarm/demo";
        Ok(logged_commands("n1")?.last().map(String::as_str) == Some(create))
    })
}

#[test]
fn a_daemons_exit_code_and_log_are_recorded() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let mut options = options(&base, "dies", 2);
    options.daemon_command = Some(["sh", "-c", "echo no room at the inn; exit 3"].map(String::from).into());
    let lab = Lab::up(&options)?;
    eventually("the daemon has exited", || Ok(lab.status()?.nodes[1].daemon == "exited 3"))?;
    ensure!(fs::read_to_string(lab.node("n2").log())? == "no room at the inn\n");
    Ok(())
}

#[test]
fn a_node_that_cannot_boot_says_why() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let mut options = options(&base, "broken", 1);
    options.daemon_command = Some(vec!["/no/such/daemon".into()]);
    let error = format!("{:#}", Lab::up(&options).unwrap_err());
    ensure!(error.contains("n1") && error.contains("/no/such/daemon"), "{error}");
    expect_no_leftovers(&base.path().join("broken"), None)
}

#[test]
fn invalid_options_are_rejected() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let good = options(&base, "fine", 3);
    let debian =
        Options { backend: Backend::Debian { memory_mib: 1024 }, daemon_command: None, ..good.clone() };
    let two_firewalls = vec![(None, HostService::Ufw), (Some("n2".into()), HostService::Firewalld)];
    for (bad, reason) in [
        (Options { name: "../x".into(), ..good.clone() }, "invalid lab name"),
        (Options { nodes: 0, ..good.clone() }, "1 to 200 nodes"),
        (Options { managers: 4, ..good.clone() }, "1 to 3 managers"),
        (Options { services: vec![(None, HostService::Ufw)], ..good.clone() }, "needs Debian nodes"),
        (Options { disks: vec![(None, 1 << 30)], ..debian.clone() }, "do not support --disk"),
        (
            Options { services: vec![(Some("n9".into()), HostService::Ufw)], ..debian.clone() },
            "no node \"n9\"",
        ),
        (Options { services: two_firewalls, ..debian.clone() }, "n2 can enable only one"),
        (Options { base: "/run/labs".into(), ..good.clone() }, "cannot store labs in"),
        (Options { program: "/no/such/rswarm".into(), ..good.clone() }, "/no/such/rswarm"),
    ] {
        let error = format!("{:#}", Lab::up(&bad).unwrap_err());
        ensure!(error.contains(reason), "{error}");
    }
    expect_no_leftovers(&base.path().join("fine"), None)
}

/// A directory for labs, or `None` if this process cannot create labs.
fn lab_base() -> Option<TempDir> {
    if let Err(error) = rswarm_chaos::lab::require_root() {
        rswarm_testing::skip!("{error}");
        return None;
    }
    Some(tempfile::Builder::new().prefix("rswarm-lab-").tempdir().unwrap())
}

fn options(base: &TempDir, name: &str, nodes: u8) -> Options {
    Options {
        name: name.into(),
        nodes,
        managers: 1,
        base: base.path().into(),
        daemon_command: Some(["rswarm", "answer", PORT].map(String::from).into()),
        ..Options::new(PROGRAM)
    }
}

/// The daemon takes a moment to listen, and a repaired link a moment until it is used again.
fn expect_reachable(lab: &Lab, from: &str, to: &str) -> Result<()> {
    let address = format!("{}:{PORT}", lab.node(to).address()?);
    eventually(&format!("{from} reaches {to}"), || {
        Ok(lab.node(from).rswarm(&["ask", &address])?.stdout == format!("{to}\n"))
    })
}

fn expect_unreachable(lab: &Lab, from: &str, to: &str) -> Result<()> {
    let address = format!("{}:{PORT}", lab.node(to).address()?);
    let result = lab.node(from).rswarm(&["ask", &address])?;
    ensure!(result.code == 1 && result.stdout.is_empty(), "{from} should not reach {to}: {result:?}");
    Ok(())
}

fn expect_reachable_from_host(lab: &Lab, to: &str) -> Result<()> {
    let address = format!("{}:{PORT}", lab.node(to).address()?);
    eventually(&format!("this machine reaches {to}"), || {
        let out = Command::new(PROGRAM).args(["ask", &address]).output()?;
        Ok(out.stdout == format!("{to}\n").as_bytes())
    })
}

fn eventually(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition()? {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn processes_in(lab: &Lab, node: &str) -> Vec<i32> {
    let init = [b"lab-init".as_slice(), lab.directory().as_os_str().as_encoded_bytes(), node.as_bytes()];
    let init = pids().find(|pid| command_line(*pid).split(|b| *b == 0).skip(1).take(3).eq(init));
    let namespace = init.and_then(|pid| fs::read_link(format!("/proc/{pid}/ns/pid")).ok());
    pids().filter(|pid| fs::read_link(format!("/proc/{pid}/ns/pid")).ok() == namespace).collect()
}

fn pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").unwrap().filter_map(|entry| entry.unwrap().file_name().to_str()?.parse().ok())
}

fn command_line(pid: i32) -> Vec<u8> {
    fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}

fn alive(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// The interface index of the host's link to the lab. Unlike the name, it is not reused.
fn host_link_index(lab: &Lab) -> Result<String> {
    let name = lab.status()?.link.context("a lab that is up has a link")?;
    Ok(fs::read_to_string(format!("/sys/class/net/{name}/ifindex"))?)
}

fn expect_no_leftovers(directory: &Path, link: Option<&str>) -> Result<()> {
    let traces = traces(directory, link);
    ensure!(traces.is_empty(), "left behind: {traces:#?}");
    Ok(())
}
