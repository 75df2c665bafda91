//! The lab's commands on a single Debian node.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use rswarm_chaos::lab::{Lab, Options, Power, traces, vm::debian::PRIVATE_SERVER};

use crate::machines;

#[test]
#[ignore = "boots Debian several times; the job `servers` of .ci/full runs it"]
fn a_debian_node_returns_after_a_reset_and_a_power_cut() -> Result<()> {
    let options = Options { nodes: 1, managers: 1, ..machines::options("lifecycle")? };
    let lab = Lab::up(&options)?;
    let shell = |command: &str| lab.node("n1").exec(&["sh", "-ec", command])?.ok();
    let daemon = || -> Result<String> { Ok(lab.status()?.nodes.remove(0).daemon) };
    ensure!(daemon()?.starts_with("running"), "{}", daemon()?);
    ensure!(!lab.node("n1").journal(5)?.is_empty());
    ensure!(shell("curl -fsS 'http://[fd00:10::5]/'")?.contains("from fd00:10::11"));
    ensure!(shell("resolvectl query name.example.com 2>&1 || true")?.contains("not found"));

    let tasks = || shell("rswarm service ps --format '{{.ID}} {{.DesiredState}}' web");
    shell("rswarm service create --name web rswarm/demo")?;
    let before = tasks()?;
    shell("systemctl kill --kill-who=main rswarm-containers; systemctl isolate multi-user.target")?;
    shell(
        "systemctl is-active rswarm-containers; systemctl kill --signal=KILL --kill-who=main rswarm-containers",
    )?;
    shell(
        "while systemctl is-active rswarm-containers | grep -q ^[ad]; do sleep 1; done; systemctl restart rswarm",
    )?;
    ensure!(tasks()? == before, "the task was replaced: {}", tasks()?);

    shell("systemctl disable rswarm; systemctl restart rswarm")?;
    shell(
        "until rswarm status | grep -q 'rswarm.service is disabled'; do sleep 2; done; systemctl enable rswarm",
    )?;

    lab.pause("n1")?;
    ensure!(lab.status()?.nodes[0].power == Power::Paused);
    let archive = Path::new(env!("CARGO_TARGET_TMPDIR")).join("lifecycle.tar.zst");
    let error = lab.save(&archive, &mut |_, _| ()).unwrap_err().to_string();
    ensure!(error.contains("cannot be saved") && !fs::exists(&archive)?, "{error}");
    lab.resume("n1")?;

    // Commands still work when the node has lost its networks.
    shell("ip link set eth0 down; ip link set eth1 down; echo kept >file; sync")?;
    ensure!(shell("cat file")? == "kept\n");
    lab.reset("n1")?;
    lab.kill("n1")?;
    lab.start("n1")?;
    ensure!(shell("cat file /etc/hostname")? == "kept\nn1\n");
    ensure!(shell(&format!("curl -fsS http://{PRIVATE_SERVER}/"))?.contains("from 10.0.0.11"));
    ensure!(daemon()?.starts_with("running") && lab.status()?.nodes[0].boots == 3);

    Lab::down(&options.base, &options.name)?;
    let left = traces(lab.directory(), None);
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}
