//! A lab that is saved, and restored under another name.

use crate::cluster::{Cluster, eventually, scenario};
use anyhow::{Context, ensure};
use std::sync::atomic::AtomicBool;
use std::time::Instant;

#[test]
fn a_saved_lab_runs_alongside_the_original() {
    scenario("saved", 3, 3, |cluster| {
        cluster.create("n1", "web", &["--replicas", "3", "--restart-delay", "0s"])?;
        let moving = tempfile::tempdir()?;
        let file = moving.path().join("lab.tar.zst");
        let rejected = cluster.lab.save(&file, &mut |_, _| ());
        ensure!(rejected.is_err_and(|error| error.to_string().contains("lab pause --name saved n1 n2 n3")));
        for node in ["n1", "n2", "n3"] {
            cluster.lab.pause(node)?;
        }
        cluster.lab.save(&file, &mut |_, _| ())?;
        let mode = std::os::unix::fs::MetadataExt::mode(&file.metadata()?);
        ensure!(mode & 0o077 == 0, "other users can read the keys in the archive");
        for node in ["n1", "n2", "n3"] {
            cluster.lab.resume(node)?;
        }
        ensure!(rswarm_chaos::lab::saved_name(&file)? == "saved");
        let base = cluster.lab.directory().parent().context("the lab has no parent directory")?;
        rswarm_chaos::lab::Lab::down(base, "copy")?;
        let program = cluster.lab.program()?;
        let interrupted = AtomicBool::new(false);
        let started_at = Instant::now();
        let copy = rswarm_chaos::lab::Lab::load(base, "copy", &file, &program, &mut |_, _| (), &interrupted)?;
        let copy = Cluster { lab: copy };
        let here = cluster.wait_for_replicas("n2", "web", 3, 20)?;
        // Until its nodes have reported, the tasks from before the power cut are listed as running.
        eventually("new tasks run after the power cut", 40, || {
            let there = copy.wait_for_replicas("n2", "web", 3, 40)?;
            Ok(here.iter().all(|task| there.iter().all(|other| other.id != task.id)))
        })?;
        println!(
            "a lab of {} KiB was loaded and ran again after {:.1?}",
            file.metadata()?.len() >> 10,
            started_at.elapsed()
        );
        ensure!(copy.address("n1").is_err(), "the host must route the subnet to the original lab");
        copy.ok("n3", &["service", "scale", "--detach", "web=1"])?;
        copy.wait_for_replicas("n1", "web", 1, 20)?;
        cluster.wait_for_replicas("n1", "web", 3, 20).map(drop)
    });
}
