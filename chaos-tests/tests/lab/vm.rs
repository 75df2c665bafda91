//! Nodes with a kernel of their own. Needs QEMU and a kernel with its modules; skipped without them.

use rswarm_chaos::lab::{Backend, vm};

use super::*;

/// A directory for labs, or `None` if there can be no machines.
fn workplace() -> Option<TempDir> {
    if let Some(why) = vm::missing() {
        rswarm_testing::skip_optional!("{why}");
        return None;
    }
    super::workplace()
}

fn machines(base: &TempDir, name: &str, nodes: u8) -> Options {
    Options { backend: Backend::Vm { memory_mib: 384 }, ..options(base, name, nodes) }
}

#[test]
fn machines_reach_each_other_and_lose_data_that_was_not_on_disk() -> Result<()> {
    let Some(base) = workplace() else { return Ok(()) };
    let lab = Lab::up(&machines(&base, "metal", 2))?;
    let (directory, link) = (lab.directory().to_path_buf(), link_of(&lab)?);
    expect_heard(&lab, "n1", "n2")?;
    expect_heard_from_here(&lab, "n2")?;
    ensure!(lab.node("n1").reaches("n2", Duration::from_secs(5))?);
    lab.cut("n1", "n2")?;
    expect_silence(&lab, "n2", "n1")?;
    ensure!(!lab.node("n1").reaches("n2", Duration::from_millis(500))?);
    lab.heal()?;
    lab.link("n1", "n2", Link { delay_us: 300_000, ..Link::default() })?;
    let began = Instant::now();
    expect_heard(&lab, "n1", "n2")?;
    ensure!(began.elapsed() >= Duration::from_millis(300), "{:?}", began.elapsed());
    lab.heal()?;

    let n2 = lab.node("n2");
    ensure!(n2.exec(&["no-such-program"])?.code == 127);
    ensure!(n2.rswarm(&["no-such-verb"])?.code == 1);
    let late = n2.exec_within(&["rswarm", "answer", "7001"], Duration::from_millis(500)).unwrap_err();
    ensure!(late.to_string().contains("did not exit"), "{late}");
    // The client is gone, and so is its command.
    n2.rswarm(&["keep", "/var/lib/other", "x", "if-free", "7001"])?.ok()?;

    n2.rswarm(&["keep", "/var/lib/kept", "synced"])?.ok()?;
    n2.rswarm(&["keep", "/var/lib/lost", "not synced", "in-memory"])?.ok()?;
    ensure!(n2.rswarm(&["show", "/var/lib/lost"])?.ok()? == "not synced");
    lab.kill("n2")?;
    expect_power(&lab, "n2", Power::Off)?;
    ensure!(!lab.node("n1").reaches("n2", Duration::from_millis(500))?);
    lab.start("n2")?;
    ensure!(n2.rswarm(&["show", "/var/lib/kept"])?.ok()? == "synced");
    ensure!(n2.rswarm(&["show", "/var/lib/lost"])?.code == 1, "it was in memory only");
    expect_heard(&lab, "n1", "n2")?;

    Lab::down(base.path(), "metal")?;
    expect_no_trace(&directory, Some(&link))
}

#[test]
fn a_machine_stands_still_and_is_reset_and_has_a_clock_of_its_own() -> Result<()> {
    let Some(base) = workplace() else { return Ok(()) };
    let lab = Lab::up(&machines(&base, "button", 1))?;
    lab.pause("n1")?;
    expect_power(&lab, "n1", Power::Paused)?;
    let rejected = lab.node("n1").exec(&["rswarm"]).unwrap_err().to_string();
    ensure!(rejected.contains("paused"), "{rejected}");
    lab.resume("n1")?;
    expect_power(&lab, "n1", Power::On)?;
    let keeps = |text: &str| -> Result<bool> {
        Ok(lab.node("n1").rswarm(&["keep", "/var/lib/tried", text])?.code == 0)
    };
    lab.set_disk("n1", Disk::Slow(5))?;
    ensure!(keeps("late")?);
    lab.set_disk("n1", Disk::Full)?;
    ensure!(!keeps(&"x".repeat(100_000))?, "there is room on a full disk");
    lab.set_disk("n1", Disk::Well)?;
    ensure!(keeps(&"x".repeat(100_000))?);
    if is_guarded()? {
        let modules = lab.node("n1").rswarm(&["show", "/sys/kernel/security/lsm"])?.ok()?;
        ensure!(modules.contains("apparmor"), "AppArmor is built into its kernel, and off: {modules}");
    }

    lab.set_clock("n1", 3_600_000)?;
    expect_ahead(&lab, 3_600)?;
    lab.node("n1").rswarm(&["keep", "/run/lost", "x"])?.ok()?;
    // The client of a machine notices that the machine was reset.
    let address = format!("{}:7001", lab.node("n1").address()?);
    std::thread::scope(|scope| {
        let requested = scope
            .spawn(|| lab.node("n1").exec_within(&["rswarm", "answer", "7001"], Duration::from_secs(60)));
        let answers = || Ok(std::net::TcpStream::connect(&address).is_ok());
        let reset = eventually("the command runs", answers).and_then(|()| lab.reset("n1"));
        let ran = requested.join().unwrap();
        reset.and(ran)
    })
    .and_then(|ran| {
        ensure!(ran.code == 125, "{ran:?}");
        Ok(())
    })?;
    ensure!(lab.status()?.nodes[0].boots == 2);
    ensure!(lab.node("n1").rswarm(&["show", "/run/lost"])?.code == 1, "a new boot has a new /run");
    expect_ahead(&lab, 3_600)?;
    lab.set_clock("n1", 0)?;
    expect_ahead(&lab, 0)?;

    lab.set_disk("n1", Disk::Failing)?;
    ensure!(!keeps("lost")?, "a disk that fails has taken a write");
    lab.set_disk("n1", Disk::Well)?;
    lab.reset("n1")?;
    ensure!(keeps("kept")?, "a machine that begins anew can write to its disk again");
    Ok(())
}

/// Whether AppArmor is built into the kernels that machines here boot.
fn is_guarded() -> Result<bool> {
    let configurations = fs::read_dir("/boot")?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("config-"));
    let mut texts = configurations.filter_map(|entry| fs::read_to_string(entry.path()).ok()).peekable();
    Ok(texts.peek().is_some() && texts.all(|text| text.contains("CONFIG_SECURITY_APPARMOR=y")))
}

#[test]
fn a_machine_that_cannot_boot_leaves_nothing_and_reports_its_console() -> Result<()> {
    let Some(base) = workplace() else { return Ok(()) };
    let small = Options { backend: Backend::Vm { memory_mib: 8 }, ..options(&base, "small", 1) };
    let rejected = Lab::up(&small).unwrap_err().to_string();
    ensure!(rejected.contains("256"), "{rejected}");
    // A script works on this host, but not in a machine, which has no shell.
    let program = base.path().join("script");
    fs::write(&program, format!("#!/bin/sh\nexec {PROGRAM} \"$@\"\n"))?;
    fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let error = format!("{:#}", Lab::up(&Options { program, ..machines(&base, "broken", 1) }).unwrap_err());
    ensure!(error.contains("n1 did not boot") && error.contains("Kernel panic"), "{error}");
    expect_no_trace(&base.path().join("broken"), None)
}

fn expect_power(lab: &Lab, node: &str, power: Power) -> Result<()> {
    let nodes = lab.status()?.nodes;
    let is = nodes.iter().find(|one| one.name == node).context("there is such a node")?.power;
    ensure!(is == power, "{node} is {is}, not {power}");
    Ok(())
}

/// Checks that the machine's clock is so many seconds ahead, apart from the time that the question takes.
fn expect_ahead(lab: &Lab, seconds: i64) -> Result<()> {
    let theirs: i64 = lab.node("n1").rswarm(&["clock"])?.ok()?.trim().parse()?;
    let ours = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs() as i64;
    ensure!((theirs - ours - seconds).abs() <= 10, "{} s ahead", theirs - ours);
    Ok(())
}
