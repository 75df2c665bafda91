//! A drill in which many nodes join at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::phases::Scene;

/// The number of new nodes.
const NEW_NODES: u8 = 8;
const LONG: Duration = Duration::from_secs(90);

/// Lets new nodes join all at once, gives them tasks, and removes them again.
pub fn join_storm(scene: &mut Scene<'_>) -> Result<()> {
    let (site, askable) = (scene.site, scene.askable.clone());
    let there = site.nodes()?.len();
    let names = site.lab()?.grow(NEW_NODES)?;
    let done = storm(scene, there, &names);
    scene.note(&format!("{} leave", names.join(", ")));
    let gone = names.iter().try_for_each(|name| -> Result<()> {
        // A node that has not joined cannot leave.
        let _ = site.act(name, &["leave", "--force"]);
        scene.site.until(&format!("{name} is removed from the cluster"), LONG, || {
            let known = site.run_on_any(&askable, &["node", "ls", "--format", "{{.Hostname}}"])?;
            if known.lines().any(|node| node == name) {
                site.act(&askable[0], &["node", "rm", "--force", name])?;
            }
            Ok(())
        })
    });
    let shrunk = site.lab()?.shrink(&names);
    done.and(gone).and(shrunk)
}

fn storm(scene: &mut Scene<'_>, there: usize, names: &[String]) -> Result<()> {
    const NAME: &str = "drill-everywhere";
    let (site, askable) = (scene.site, scene.askable.clone());
    let since = scene.harm(&format!("{} join at once", names.join(", ")));
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    site.lab()?.join_at_once(&names)?;
    let all = there + names.len();
    scene.site.until("all are ready", LONG, || {
        let ready = site.account(askable.first().context("there is no manager")?)?.ready.len();
        ensure!(ready == all, "{ready} of {all}");
        Ok(())
    })?;
    let took = scene.now() - since;
    scene.measure_time("all_ready_after", took, 5_000.0, 60_000.0);
    scene.note(&format!("all are ready after {took:.1?}"));
    scene.failures(since, 0.0, 1.0);
    // Count failures separately from here on: all nodes build an image of this binary at once, on one machine.
    let since = scene.now();
    let manager = scene.manager()?;
    site.act(
        &manager,
        &["service", "create", "--detach", "--name", NAME, "--mode", "global", "rswarm/demo"],
    )?;
    site.runs(&askable, NAME, all, LONG)?;
    scene.note(&format!("the new nodes run tasks {:.1?} later", scene.now() - since));
    site.act(&manager, &["service", "rm", NAME])?;
    scene.failures_while("first_work", since, 0.0, 1.0);
    scene.restarts(&[])
}
