//! Nodes with a kernel of their own. Needs QEMU and a kernel with its modules; skipped without them.

use rswarm_chaos::lab::{Backend, vm};

use super::*;

/// A directory for labs, or `None` if this host cannot run VMs.
fn lab_base() -> Option<TempDir> {
    if let Some(reason) = vm::missing() {
        rswarm_testing::skip_missing_program!("{reason}");
        return None;
    }
    super::lab_base()
}

fn vm_options(base: &TempDir, name: &str, nodes: u8) -> Options {
    Options { backend: Backend::Vm { memory_mib: 384 }, ..options(base, name, nodes) }
}

#[test]
fn vms_reach_each_other_and_lose_unsynced_data() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&vm_options(&base, "metal", 2))?;
    let directory = lab.directory().to_path_buf();
    let link = host_link_index(&lab)?;
    expect_reachable(&lab, "n1", "n2")?;
    expect_reachable_from_host(&lab, "n2")?;
    ensure!(lab.node("n1").reaches("n2", Duration::from_secs(5))?);
    lab.cut("n1", "n2")?;
    expect_unreachable(&lab, "n2", "n1")?;
    ensure!(!lab.node("n1").reaches("n2", Duration::from_millis(500))?);
    lab.heal()?;
    lab.link("n1", "n2", Link { delay_us: 300_000, ..Link::default() })?;
    let started_at = Instant::now();
    expect_reachable(&lab, "n1", "n2")?;
    ensure!(started_at.elapsed() >= Duration::from_millis(300), "{:?}", started_at.elapsed());
    lab.heal()?;

    let n2 = lab.node("n2");
    ensure!(n2.exec(&["no-such-program"])?.code == 127);
    ensure!(n2.rswarm(&["no-such-verb"])?.code == 1);
    let timeout_error =
        n2.exec_within(&["rswarm", "answer", "7001"], Duration::from_millis(500)).unwrap_err();
    ensure!(timeout_error.to_string().contains("did not exit"), "{timeout_error}");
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
    ensure!(n2.rswarm(&["show", "/var/lib/lost"])?.code == 1, "the unsynced file should be lost");
    expect_reachable(&lab, "n1", "n2")?;

    Lab::down(base.path(), "metal")?;
    expect_no_leftovers(&directory, Some(&link))
}

#[test]
fn a_vm_supports_pause_reset_disk_faults_and_clock_skew() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let lab = Lab::up(&vm_options(&base, "button", 1))?;
    lab.pause("n1")?;
    expect_power(&lab, "n1", Power::Paused)?;
    let rejected = lab.node("n1").exec(&["rswarm"]).unwrap_err().to_string();
    ensure!(rejected.contains("paused"), "{rejected}");
    lab.resume("n1")?;
    expect_power(&lab, "n1", Power::On)?;
    let can_write = |text: &str| -> Result<bool> {
        Ok(lab.node("n1").rswarm(&["keep", "/var/lib/tried", text])?.code == 0)
    };
    lab.set_disk("n1", Disk::Slow(5))?;
    ensure!(can_write("late")?);
    lab.set_disk("n1", Disk::Full)?;
    ensure!(!can_write(&"x".repeat(100_000))?, "a write to a full disk succeeded");
    lab.set_disk("n1", Disk::Healthy)?;
    ensure!(can_write(&"x".repeat(100_000))?);
    if has_apparmor()? {
        let modules = lab.node("n1").rswarm(&["show", "/sys/kernel/security/lsm"])?.ok()?;
        ensure!(modules.contains("apparmor"), "AppArmor is built into its kernel, and off: {modules}");
    }

    lab.set_clock("n1", 3_600_000)?;
    expect_ahead(&lab, 3_600)?;
    lab.node("n1").rswarm(&["keep", "/run/lost", "x"])?.ok()?;
    // A client of a VM notices when the VM is reset.
    let address = format!("{}:7001", lab.node("n1").address()?);
    std::thread::scope(|scope| {
        let client = scope
            .spawn(|| lab.node("n1").exec_within(&["rswarm", "answer", "7001"], Duration::from_secs(60)));
        let is_listening = || Ok(std::net::TcpStream::connect(&address).is_ok());
        let reset = eventually("the command runs", is_listening).and_then(|()| lab.reset("n1"));
        let result = client.join().unwrap();
        reset.and(result)
    })
    .and_then(|result| {
        ensure!(result.code == 125, "{result:?}");
        Ok(())
    })?;
    ensure!(lab.status()?.nodes[0].boots == 2);
    ensure!(lab.node("n1").rswarm(&["show", "/run/lost"])?.code == 1, "a new boot has a new /run");
    expect_ahead(&lab, 3_600)?;
    lab.set_clock("n1", 0)?;
    expect_ahead(&lab, 0)?;

    lab.set_disk("n1", Disk::Failing)?;
    ensure!(!can_write("lost")?, "a write to a failing disk succeeded");
    lab.set_disk("n1", Disk::Healthy)?;
    lab.reset("n1")?;
    ensure!(can_write("kept")?, "the disk should be writable after a reset");
    Ok(())
}

/// Whether AppArmor is built into the kernels that machines here boot.
fn has_apparmor() -> Result<bool> {
    let configurations = fs::read_dir("/boot")?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("config-"));
    let mut texts = configurations.filter_map(|entry| fs::read_to_string(entry.path()).ok()).peekable();
    Ok(texts.peek().is_some() && texts.all(|text| text.contains("CONFIG_SECURITY_APPARMOR=y")))
}

#[test]
fn a_vm_that_cannot_boot_leaves_nothing_and_reports_its_console() -> Result<()> {
    let Some(base) = lab_base() else { return Ok(()) };
    let small = Options { backend: Backend::Vm { memory_mib: 8 }, ..options(&base, "small", 1) };
    let rejected = Lab::up(&small).unwrap_err().to_string();
    ensure!(rejected.contains("256"), "{rejected}");
    // A script works on this host, but not in a machine, which has no shell.
    let program = base.path().join("script");
    fs::write(&program, format!("#!/bin/sh\nexec {PROGRAM} \"$@\"\n"))?;
    fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let error = format!("{:#}", Lab::up(&Options { program, ..vm_options(&base, "broken", 1) }).unwrap_err());
    ensure!(error.contains("n1 did not boot") && error.contains("Kernel panic"), "{error}");
    expect_no_leftovers(&base.path().join("broken"), None)
}

fn expect_power(lab: &Lab, node: &str, power: Power) -> Result<()> {
    let nodes = lab.status()?.nodes;
    let actual = nodes.iter().find(|one| one.name == node).context("no such node")?.power;
    ensure!(actual == power, "{node} is {actual}, not {power}");
    Ok(())
}

/// Checks that the VM's clock is `seconds` ahead, allowing for the latency of the query.
fn expect_ahead(lab: &Lab, seconds: i64) -> Result<()> {
    let guest_secs: i64 = lab.node("n1").rswarm(&["clock"])?.ok()?.trim().parse()?;
    let host_secs = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs() as i64;
    ensure!((guest_secs - host_secs - seconds).abs() <= 10, "{} s ahead", guest_secs - host_secs);
    Ok(())
}
