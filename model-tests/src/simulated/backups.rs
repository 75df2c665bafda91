//! The leader's backups, and its checks of their directories.

use super::Simulated;
use crate::history::NAS;
use crate::observation::Event;
use rswarm_control::State;
use rswarm_control::admission::{BackupAction, Request};
use rswarm_control::model::{BackupResult, StoredSnapshot};
use rswarm_control::reconcile::backups::checks::{self, Finding};
use rswarm_control::reconcile::backups::{Destination, check_backup_is_off_node};
use rswarm_control::rules::access::Caller;

impl Simulated {
    /// Only a node knows which disk has a directory, so the leader asks it between runs.
    pub(super) fn check_backup_directories(&mut self) {
        let state = self.world.state.clone();
        for policy in state.backup_policies().filter(|policy| checks::is_due(&state, policy)) {
            let destination = &policy.spec.destinations[0];
            if !matches!(destination.parse(), Ok(Destination::Directory { .. })) {
                continue;
            }

            let error = check_writable(&state, &policy.volume, destination).err();
            let setup = checks::setup(&state, policy);
            let is_known = setup == policy.checked_setup && error.as_ref() == Some(&policy.check_error);
            if !is_known {
                let errors = error.into_iter().collect();
                let finding = Finding::Access { version: policy.version, setup, errors };
                self.change_backup(&policy.volume, BackupAction::RecordCheck(Box::new(finding)));
            }
        }
    }

    pub(super) fn run_backups(&mut self) {
        let policies = self.world.state.backup_policies();
        let running: Vec<_> =
            policies.filter_map(|policy| Some((policy.run.as_ref()?.id, policy.clone()))).collect();
        for (run, policy) in running {
            let volume = &policy.volume;
            let destination = policy.spec.destinations[0].clone();
            let result = match check_writable(&self.world.state, volume, &destination) {
                Ok(()) => {
                    let event =
                        Event::BackupStored { volume: volume.clone(), destination: destination.clone() };
                    self.world.events.push((self.world.now, event));
                    let stored = vec![StoredSnapshot { destination, ..StoredSnapshot::default() }];
                    BackupResult { stored, ..BackupResult::default() }
                }
                Err(error) => BackupResult::failed(error),
            };
            self.change_backup(volume, BackupAction::Finish(BackupResult { run, ..result }));
        }
    }

    fn change_backup(&mut self, volume: &str, action: BackupAction) {
        let request =
            Request::ChangeBackup { volume: volume.to_owned(), action, now: self.world.wall_time() };
        self.world.submit_as(&Caller::root(), &request).expect("the policy exists");
    }
}

/// What a destination answers to a write. A node refuses backups on the disk that has the data.
fn check_writable(state: &State, volume: &str, destination: &str) -> Result<(), String> {
    let destination: Destination = destination.parse().expect("it was admitted");
    let node = destination.find_node(state).map_err(|error| error.to_string())?;
    match (destination, node) {
        (Destination::Directory { path, .. }, _) if path == NAS => Ok(()),
        (_, Some(node)) => check_backup_is_off_node(state, volume, &node),
        (_, None) => Ok(()),
    }
}
