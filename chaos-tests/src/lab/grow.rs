//! Adds nodes to a running lab, and removes them.

use std::{fs, sync::atomic::AtomicBool};

use anyhow::{Context, Result, bail};

use super::{
    Lab, disks,
    record::{NODES_MAX, NodeRecord},
};

impl Lab {
    /// Powers on `count` more nodes, whose daemons wait for a join command. Returns their names.
    ///
    /// After an error, all of them are removed again.
    pub fn grow(&self, count: u8) -> Result<Vec<String>> {
        let added = self.update_record(|record| {
            let last = record.nodes.iter().map(|node| node.number).max().unwrap_or(0);
            let Some(new_last) = last.checked_add(count).filter(|new_last| *new_last <= NODES_MAX) else {
                bail!(
                    "a lab can have at most {NODES_MAX} nodes, but this one would have {}",
                    u16::from(last) + u16::from(count)
                );
            };
            let new = (last + 1..=new_last).map(|number| NodeRecord {
                name: format!("n{number}"),
                number,
                ..NodeRecord::default()
            });
            let new: Vec<NodeRecord> = new.collect();
            let names: Vec<String> = new.iter().map(|node| node.name.clone()).collect();
            record.nodes.extend(new);
            let booted = self.boot_all(record, &names, &mut |_, _| (), &AtomicBool::new(false));
            Ok((names, booted))
        })?;
        let (names, booted) = added;
        let wait_for_daemon = |name: &String| self.await_daemon(name, &AtomicBool::new(false));
        if let Err(error) = booted.and_then(|()| names.iter().try_for_each(wait_for_daemon)) {
            self.shrink(&names)?;
            return Err(error);
        }
        Ok(names)
    }

    /// Removes nodes from the lab, with their disks. The cluster is not notified.
    pub fn shrink(&self, names: &[String]) -> Result<()> {
        self.update_record(|record| {
            for name in names {
                let node = record.node(name)?.clone();
                self.power_off(record, &node)?;
                let node_dir = self.directory.join(name);
                disks::remove(&node_dir)?;
                fs::remove_dir_all(&node_dir)
                    .with_context(|| format!("cannot remove {}", node_dir.display()))?;
                record.nodes.retain(|node| node.name != *name);
                record.cuts.retain(|cut| cut.from != *name && cut.to != *name);
                record.links.retain(|degraded| degraded.from != *name && degraded.to != *name);
            }
            Ok(())
        })
    }
}
