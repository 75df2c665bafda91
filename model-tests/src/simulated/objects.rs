//! Commands about secrets, cron jobs, volumes and networks.

use super::waits::Wait;
use super::{Outcome, Simulated, required};
use crate::files::{SCHEDULE, backup_destination};
use crate::history::{BACKUP_KEYS, Key, SECRET, Step, TEAM};
use crate::image::SECRET_PREFIX;
use crate::verb::Verb;
use rswarm_control::admission::{
    BackupAction, CronAction, Rejection, Request, ShareAction, VolumeAction, apply_cron_defaults,
    find_cron_job,
};
use rswarm_control::model::{
    BackupSpec, ContainerSpec, CronSpec, DEFAULT_NAMESPACE, FileObjectKind, FileObjectSpec, NetworkSpec,
    RedactedBytes, Schedule, ServiceSpec, qualify,
};
use rswarm_control::reconcile::backups;
use std::sync::Arc;
use std::time::Duration;

const CREDENTIALS: &str = "RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c";

impl Simulated {
    pub(super) fn add_secrets(&mut self) -> Result<(), Rejection> {
        for namespace in [DEFAULT_NAMESPACE, TEAM] {
            self.secret_command(&Step::new(Verb::SecretCreate, qualify(namespace, SECRET)))?;
            self.put_secret(&Step::new(Verb::SecretCreate, qualify(namespace, BACKUP_KEYS)), CREDENTIALS)?;
        }
        Ok(())
    }

    pub(super) fn secret_command(&mut self, step: &Step) -> Outcome {
        let before = self.world.state.clone();
        if step.verb == Verb::SecretRm {
            self.send(
                step,
                Request::RemoveFileObject { kind: FileObjectKind::Secret, file_object: step.target.clone() },
            )?;
        } else {
            self.put_secret(step, &format!("{SECRET_PREFIX}{}", step.get(Key::Value).unwrap_or(0)))?;
        }
        let updated =
            self.world.state.services().filter(|service| before.service(service.id) != Some(service));
        self.waits.extend(updated.map(|service| Wait::for_update(service, self.world.now)));
        Ok(Vec::new())
    }

    fn put_secret(&mut self, step: &Step, value: &str) -> Result<(), Rejection> {
        let payload = self.world.add_payload(&self.caller(step), RedactedBytes(value.as_bytes().into()))?;
        let kind = FileObjectKind::Secret;
        let name = step.target.clone();
        let request = match step.verb {
            Verb::SecretCreate => {
                Request::CreateFileObject(FileObjectSpec { kind, name, payload, ..FileObjectSpec::default() })
            }
            _ => Request::UpdateFileObject {
                kind,
                file_object: name,
                version: None,
                labels: None,
                payload: Some(payload),
            },
        };
        self.send(step, request)
    }

    pub(super) fn cron_command(&mut self, step: &Step) -> Outcome {
        let image = required(step.image(Key::Report), Key::Report).map(|image| image.to_string());
        let networks = Vec::new();
        let action = match step.verb {
            Verb::CronCreate => {
                let mut job = Box::new(ServiceSpec::new(&step.target, 1, ContainerSpec::new(image?)));
                apply_cron_defaults(&mut job);
                CronAction::Create {
                    spec: CronSpec { schedule: schedule(SCHEDULE), ..CronSpec::default() },
                    job,
                    networks,
                }
            }
            Verb::CronUpdate => {
                let old = find_cron_job(&self.view(step), &step.target)?;
                let mut job = Box::new(old.job.clone());
                Arc::make_mut(&mut job.task).containers[0].image = image?;
                CronAction::Update { version: Some(old.version), spec: old.spec.clone(), job, networks }
            }
            Verb::CronRun => CronAction::Run,
            Verb::CronSuspend => CronAction::Suspend,
            Verb::CronResume => CronAction::Resume,
            Verb::CronRm => CronAction::Remove,
            other => unreachable!("{other} is not about a cron job"),
        };
        self.send(
            step,
            Request::ChangeCronJob { name: step.target.clone(), action, now: self.world.wall_time() },
        )?;
        Ok(Vec::new())
    }

    pub(super) fn volume_command(&mut self, step: &Step) -> Outcome {
        let now = self.world.wall_time();
        let volume = |action| Request::ChangeVolume { name: step.target.clone(), action };
        let backup = |action| Request::ChangeBackup { volume: step.target.clone(), action, now };
        let mut warnings = Vec::new();
        let request = match step.verb {
            Verb::VolumeMove => {
                let to: String = required(step.get(Key::To), Key::To)?;
                self.waits.push(Wait::for_move(&self.world.state, &step.target, self.world.node_named(&to)));
                volume(VolumeAction::Move { to: Some(to), downtime_max: Duration::ZERO })
            }
            Verb::VolumeCancelMove => volume(VolumeAction::CancelMove),
            Verb::BackupSet => {
                let spec = BackupSpec {
                    schedule: schedule("@weekly"),
                    destinations: vec![required(backup_destination(step), Key::Backup)?],
                    credentials: qualify(step.namespace(), BACKUP_KEYS),
                    ..BackupSpec::default()
                };
                warnings = backups::warnings(&self.world.state, &step.target, &spec);
                backup(BackupAction::Set(Box::new(spec)))
            }
            Verb::BackupRun => backup(BackupAction::Run),
            Verb::BackupSuspend => backup(BackupAction::Suspend),
            Verb::BackupResume => backup(BackupAction::Resume),
            Verb::BackupRm => backup(BackupAction::Remove),
            other => unreachable!("{other} is not about a volume"),
        };
        let before = self.world.state.clone();
        self.send(step, request)?;
        if matches!(step.verb, Verb::BackupSet | Verb::BackupResume) {
            warnings.extend(rswarm_control::admission::resumption_warnings(&before, &self.world.state));
        }
        Ok(warnings)
    }

    pub(super) fn network_command(&mut self, step: &Step) -> Outcome {
        let network = step.target.clone();
        let request = match step.verb {
            // Small enough for rollouts to run out of addresses if any leak.
            Verb::NetworkCreate => {
                Request::CreateNetwork(NetworkSpec { prefix: Some(27), ..NetworkSpec::new(network) })
            }
            // More replicas than the network has addresses, and no node for any of them.
            Verb::NetworkCrowd => {
                let mut spec =
                    ServiceSpec::new(qualify(step.namespace(), "crowd"), 32, ContainerSpec::new("crowd"));
                Arc::make_mut(&mut spec.task)
                    .placement
                    .constraints
                    .push("node.hostname==none".parse().expect("a constraint"));
                Request::CreateService { spec, networks: vec![network] }
            }
            Verb::NetworkIsolate => Request::UpdateNetwork { network, isolated: true },
            Verb::NetworkShare => {
                Request::ShareNetwork { network, namespace: TEAM.into(), action: ShareAction::Share }
            }
            Verb::NetworkRm => Request::RemoveNetwork { network },
            other => unreachable!("{other} is not about a network"),
        };
        self.send(step, request)?;
        Ok(Vec::new())
    }
}

fn schedule(expression: &str) -> Schedule {
    Schedule { expressions: vec![expression.into()], ..Schedule::default() }
}
