//! Drills on a lab of real nodes, with the real binary. `rswarm drill run --all` runs all of them.

use std::sync::{Mutex, PoisonError};
use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use rswarm_chaos::lab::{Lab, require_root};
use serde_json::Value;

/// Allows one lab at a time: two labs under load would saturate all CPUs of a small machine.
static LAB_LOCK: Mutex<()> = Mutex::new(());

/// Runs drills with the real binary on a lab of their own, and returns their reports.
fn run_drills(names: &[&str]) -> Result<Option<Vec<Value>>> {
    if let Err(why) = require_root() {
        rswarm_testing::skip!("{why:#}");
        return Ok(None);
    }
    let _guard = LAB_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join("drills");
    Lab::down(&base, "drill").context("cannot remove the lab of an earlier run")?;
    let reports = tempfile::tempdir()?;
    let json = reports.path().join("report.json");
    let html = reports.path().join("report.html");
    let result = Command::new(env!("CARGO_BIN_EXE_rswarm"))
        .args(["drill", "run", "--seed", "1", "--report"])
        .arg(&json)
        .arg("--report")
        .arg(&html)
        .args(names)
        .env("RSWARM_LAB_DIR", &base)
        .output()?;
    let output =
        format!("{}\n{}", String::from_utf8_lossy(&result.stdout), String::from_utf8_lossy(&result.stderr));
    ensure!(result.status.success(), "a drill failed or could not run:\n{output}");
    let page = fs::read_to_string(html)?;
    ensure!(
        page.contains("<svg") && names.iter().all(|name| page.contains(name)),
        "the page shows the drills"
    );
    ensure!(!base.join("drill").exists(), "the lab is removed");
    Ok(Some(serde_json::from_slice(&fs::read(json)?)?))
}

#[test]
fn losing_a_worker_loses_no_acknowledged_write() -> Result<()> {
    let names = ["worker-power-off"];
    let Some(reports) = run_drills(&names)? else { return Ok(()) };
    ensure!(reports.len() == names.len(), "a report for each");
    for report in &reports {
        let value = |name: &str| {
            let lines = report["lines"].as_array().into_iter().flatten();
            lines
                .filter(|line| line["goal"].as_str().is_some_and(|goal| goal.ends_with(name)))
                .find_map(|line| line["value"].as_f64())
        };
        ensure!(value("writes_lost") == Some(0.0) && value("not_linearizable") == Some(0.0), "{report}");
        ensure!(value("writes_acknowledged").is_some_and(|count| count >= 20.0), "too few writes: {report}");
        for (stream, figure) in [
            ("published port", "published_port_failed_total"),
            ("virtual IP", "virtual_ip_failed_total"),
            ("write", "write_failed_total"),
            ("read", "read_failed_total"),
        ] {
            let requests = report["requests"][stream].as_array().context(stream)?;
            let failed = requests.iter().filter(|request| request[2] == false).count();
            ensure!(value(figure) == Some(failed as f64), "{figure} is not {failed}: {}", report["lines"]);
        }
        for line in report["lines"].as_array().into_iter().flatten() {
            println!("{line}");
        }
    }
    Ok(())
}

#[test]
fn killing_leaders_loses_no_acknowledged_write() -> Result<()> {
    if let Err(why) = require_root() {
        rswarm_testing::skip!("{why:#}");
        return Ok(());
    }
    let _guard = LAB_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join("drills");
    Lab::down(&base, "kills").context("cannot remove the lab of an earlier run")?;
    let result = Command::new(env!("CARGO_BIN_EXE_rswarm"))
        .args(["bench", "leader-kill", "--trials", "2", "--name", "kills", "--json"])
        .env("RSWARM_LAB_DIR", &base)
        .output()?;
    let printed = String::from_utf8_lossy(&result.stdout);
    let output = String::from_utf8_lossy(&result.stderr);
    ensure!(result.status.success(), "the benchmark could not run:\n{output}");
    let figures: Vec<Value> = printed.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let value = |goal: &str| figures.iter().find(|figure| figure["goal"] == goal)?["value"].as_f64();
    ensure!(value("raft.leader_loss.lost") == Some(0.0), "{output}");
    ensure!(value("raft.leader_loss.not_linearizable") == Some(0.0), "{output}");
    ensure!(value("raft.leader_loss.acknowledged").is_some_and(|count| count >= 200.0), "{output}");
    Ok(())
}
