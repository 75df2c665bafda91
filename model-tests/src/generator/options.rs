//! Chooses a step's options. A file is mostly the one that its target last had, with a new version.

use super::{DEFECTS, Generator, NETWORKS, USERS, creates};
use crate::history::{Canary, Key, NAS, Step, WORKERS};
use crate::image::{Behavior, Version};
use crate::verb::{Feature, Role, Target, Verb};
use rswarm_control::model::qualify;
use std::collections::BTreeMap;

impl Generator {
    pub(super) fn add_options(&mut self, step: &mut Step) {
        if creates(step.verb) {
            step.options = self.file(step);
        }
        for (key, probability) in command_options(step) {
            if self.is_enabled(key) && self.chance(probability) {
                step.options.insert(key, self.value(key));
            }
        }
        if self.pushes_manifests && matches!(step.verb, Verb::Push | Verb::SyncAdd) {
            step.options.remove(&Key::From);
            step.options.insert(Key::Manifests, String::new());
        }
        if step.has(Key::From) {
            let other = if step.local_name() == "shop" { "blog" } else { "shop" };
            if let Some(file) = self.files.get(&qualify(step.namespace(), other)) {
                // Some moves also break the service.
                let is_broken = step.image(Key::Web).is_some_and(|image| image.fails_at_once());
                let kept = [Key::Web, Key::Volume]
                    .into_iter()
                    .filter(|key| *key != Key::Web || !is_broken)
                    .filter_map(|key| Some((key, file.get(&key)?.clone())));
                step.options.extend(kept);
                if is_broken {
                    // A service that has to give up its port or volume is not kept for a failing successor.
                    step.options.retain(|key, _| !matches!(key, Key::Port | Key::ApiPort | Key::Volume));
                }
            }
            step.options.insert(Key::From, other.into());
        }
        if self.has_developer && step.verb != Verb::Read && !step.uses_sync() {
            step.options.remove(&Key::As);
            step.options.extend(creates(step.verb).then(|| (Key::As, Role::Editor.to_string())));
        }
        if step.has(Key::OnlyMigrate) {
            step.options.remove(&Key::Prune);
        }
        if step.verb == Verb::ServiceRollback && self.chance(0.1) {
            step.options.insert(Key::Image, self.earlier_number());
        }
    }

    /// The number of a recent version.
    pub(super) fn earlier_number(&mut self) -> String {
        self.last_number.saturating_sub(self.pick(&[1, 2, 3])).to_string()
    }

    pub(super) fn file(&mut self, step: &Step) -> BTreeMap<Key, String> {
        let has_manifests = step.verb == Verb::Push && self.pushes_manifests;
        let options = file_options(step.verb, has_manifests);
        let keys: Vec<_> = options.iter().copied().filter(|key| self.is_enabled(*key)).collect();
        let old = self.files.get(&step.target).cloned();
        let mut file = old.clone().unwrap_or_default();
        // Some edits are about anything but the main version.
        let is_side_edit = self.chance(0.25);
        for key in keys.iter().copied() {
            // A broken release often brings other changes, which its rollback has to undo.
            let is_broken = file
                .get(&keys[0])
                .and_then(|text| text.parse::<Version>().ok())
                .is_some_and(|version| version.behavior != Behavior::Good);
            let change = match key {
                _ if old.is_none() => 1.0,
                Key::Image | Key::Web if is_side_edit => 0.0,
                Key::Image | Key::Web => 0.95,
                Key::Migrate => 0.6,
                Key::Api if file.contains_key(&Key::ApiAfterWeb) && file.contains_key(&Key::Canary) => 0.7,
                Key::Secret | Key::Config | Key::Port if is_broken => 0.7,
                Key::Api | Key::Report | Key::Secret | Key::Config | Key::Port | Key::ApiPort => 0.25,
                Key::Global | Key::Job => 0.01,
                _ if is_side_edit => 0.15,
                _ => 0.04,
            };
            let presence = match key {
                Key::Image | Key::Web => 1.0,
                Key::Migrate => 0.95,
                Key::Api if file.contains_key(&Key::ApiAfterWeb) && file.contains_key(&Key::Canary) => 0.9,
                Key::Privileged | Key::OtherConfig if self.has_developer => 0.6,
                Key::AutoRollback | Key::Idle | Key::AtMostOnce | Key::Network => 0.4,
                Key::Route | Key::Isolated | Key::Privileged | Key::OtherConfig | Key::Job => 0.25,
                Key::Global | Key::Volume => 0.6,
                Key::Replicas | Key::Http => 0.7,
                _ if key.feature().is_some() => 0.8,
                _ => 0.4,
            };
            if self.chance(change) {
                file.remove(&key);
                file.extend(self.chance(presence).then(|| (key, self.value(key))));
            }
        }
        if file.get(&Key::Port) == file.get(&Key::ApiPort) {
            file.remove(&Key::ApiPort);
        }
        let is_idle = file.get(&Key::Replicas).is_some_and(|replicas| replicas == "0");
        if file.contains_key(&Key::Volume) && !is_idle && self.chance(0.8) {
            file.remove(&Key::Replicas);
        }
        let renamed_port =
            old.filter(|old| !old.contains_key(&Key::Api)).and_then(|old| old.get(&Key::Port).cloned());
        let renamed_port = renamed_port.filter(|_| keys.contains(&Key::ApiPort) && self.chance(0.4));
        if let Some(port) = &renamed_port {
            // The file renames its server, which keeps its port.
            file.remove(&Key::Port);
            let version = file.remove(&Key::Web);
            file.extend(version.map(|version| (Key::Api, version)));
            file.insert(Key::ApiPort, port.clone());
            file.remove(&Key::ApiAfterWeb);
        }
        self.files.insert(step.target.clone(), file.clone());
        file.retain(|key, _| keys.contains(key));
        if renamed_port.is_some() && step.verb != Verb::Push {
            file.insert(Key::Prune, String::new());
        }
        drop_void_options(&mut file);
        file
    }

    fn is_enabled(&self, key: Key) -> bool {
        key.feature().is_none_or(|feature| self.features.contains(&feature))
    }

    fn value(&mut self, key: Key) -> String {
        match key {
            Key::Image | Key::Web => {
                let other = self.pick(&DEFECTS);
                self.version(0.3, &[self.defect, self.defect, other])
            }
            Key::Api | Key::Report => self.version(0.1, &[Behavior::Crash]),
            Key::Migrate => self.version(0.4, &[Behavior::Slow, Behavior::Slow, Behavior::Crash]),
            Key::Config | Key::Value => self.version(0.0, &[]),
            Key::Replicas => self.pick(&[0, 0, 1, 1, 2, 2, 2, 2, 2, 3, 3]).to_string(),
            Key::Canary => self.pick(Canary::ALL).to_string(),
            Key::Port | Key::ApiPort => self.pick(&[8080, 8081, 8082]).to_string(),
            Key::Backup => self.backup_destination(),
            Key::To => self.pick(&WORKERS).into(),
            Key::Autoscale => self.pick(&[2, 3]).to_string(),
            Key::Network => self.pick(&NETWORKS).into(),
            Key::Secret if self.owns_secrets => self.version(0.0, &[]),
            Key::Volume if self.chance(0.5) => "other".into(),
            Key::Route if self.chance(0.5) => "all".into(),
            Key::File => self.pick(&[Key::Web, Key::Api]).to_string(),
            Key::Deadline => "20".into(),
            Key::Role => self.pick(&[Role::Viewer, Role::Editor]).to_string(),
            Key::As => self.pick(&USERS).to_string(),
            Key::Global
            | Key::StartFirst
            | Key::AutoRollback
            | Key::Http
            | Key::Secret
            | Key::Volume
            | Key::ServiceLinks
            | Key::Route
            | Key::Isolated
            | Key::OtherConfig
            | Key::Privileged
            | Key::Job
            | Key::Prune
            | Key::Profile
            | Key::From
            | Key::Manifests
            | Key::Lost
            | Key::ApiAfterWeb
            | Key::Idle
            | Key::AtMostOnce
            | Key::OnlyMigrate
            | Key::DryRun
            | Key::Detach => String::new(),
        }
    }

    fn backup_destination(&mut self) -> String {
        if self.chance(0.35) {
            return "s3".into();
        }
        let node = self.pick(&WORKERS[..2]);
        match self.pick(&[None, None, Some(NAS), Some(NAS), Some("/srv/backups")]) {
            Some(directory) => format!("{node}:{directory}"),
            None => node.into(),
        }
    }

    /// A new version, which has one of these behaviors with that probability.
    fn version(&mut self, probability: f64, behaviors: &[Behavior]) -> String {
        self.last_number += 1;
        let behavior = if self.chance(probability) { self.pick(behaviors) } else { Behavior::Good };
        Version { number: self.last_number, behavior }.to_string()
    }
}

/// Options that would have no effect must not count as meetings.
pub(super) fn drop_void_options(file: &mut BTreeMap<Key, String>) {
    for (key, is_void) in [
        (Key::Backup, !file.contains_key(&Key::Volume)),
        (Key::Job, !file.contains_key(&Key::Migrate)),
        (Key::Config, file.contains_key(&Key::OtherConfig)),
        (Key::ApiPort, !file.contains_key(&Key::Api)),
        (Key::Autoscale, file.contains_key(&Key::Global)),
        (Key::Idle, !file.contains_key(&Key::Autoscale) || file.contains_key(&Key::Global)),
        (Key::AtMostOnce, !file.contains_key(&Key::Report)),
    ] {
        file.retain(|other, _| *other != key || !is_void);
    }
}

/// The options that a verb's file can have, beginning with its main version.
pub(super) fn file_options(verb: Verb, has_manifests: bool) -> &'static [Key] {
    use Key::*;
    match verb {
        Verb::Push if has_manifests => {
            &[Web, Api, Migrate, Replicas, Global, Port, Config, Volume, Route, Isolated]
        }
        Verb::ServiceCreate => {
            &[Image, Replicas, Global, StartFirst, AutoRollback, Port, Secret, Volume, Network, Http]
        }
        Verb::DockerCreate => {
            &[Image, Replicas, Global, StartFirst, AutoRollback, Port, Secret, Volume, Network]
        }
        Verb::KubectlApply | Verb::HelmUpgrade => &[
            Image,
            Replicas,
            Global,
            Port,
            Config,
            OtherConfig,
            Volume,
            ServiceLinks,
            Route,
            Isolated,
            Privileged,
        ],
        Verb::Apply => &[Web, Api, Replicas, Global, Port, Config, Volume, Route, Isolated, Privileged],
        _ => &[
            Web,
            Api,
            Migrate,
            Report,
            Replicas,
            Global,
            StartFirst,
            AutoRollback,
            Canary,
            Http,
            Port,
            ApiPort,
            Secret,
            Config,
            Volume,
            Backup,
            Autoscale,
            Idle,
            AtMostOnce,
            ApiAfterWeb,
            Job,
            Privileged,
            Network,
        ],
    }
}

/// The other options of a step, each with its probability.
fn command_options(step: &Step) -> Vec<(Key, f64)> {
    let mut options = match step.verb {
        Verb::Up => vec![(Key::Prune, 0.5), (Key::OnlyMigrate, 0.15), (Key::Profile, 0.1)],
        verb if verb.selects_services() => vec![(Key::File, 0.35), (Key::Profile, 0.2)],
        Verb::StackDeploy | Verb::Apply => vec![(Key::Prune, 0.5)],
        Verb::Push => vec![(Key::From, if step.local_name() == "blog" { 0.5 } else { 0.05 })],
        Verb::ServiceUpdate => vec![(Key::Image, 1.0), (Key::Canary, 0.6)],
        Verb::DockerUpdate | Verb::KubectlSetImage => vec![(Key::Image, 1.0)],
        Verb::ServiceScale | Verb::KubectlScale => vec![(Key::Replicas, 1.0)],
        Verb::ServiceAutoscale => vec![(Key::Autoscale, 0.8)],
        Verb::SyncAdd | Verb::SyncUpdate => vec![(Key::Deadline, 0.2)],
        Verb::SecretUpdate | Verb::SecretCreate => vec![(Key::Value, 1.0)],
        Verb::CronCreate | Verb::CronUpdate => vec![(Key::Report, 1.0)],
        Verb::VolumeMove => vec![(Key::To, 1.0)],
        Verb::BackupSet => vec![(Key::Backup, 1.0)],
        Verb::RoleGrant | Verb::RoleRevoke | Verb::KubectlBind => vec![(Key::Role, 1.0)],
        Verb::KubectlRoute => vec![(Key::Route, 1.0)],
        Verb::Restore => vec![(Key::Lost, 0.4)],
        Verb::Read => vec![(Key::As, 1.0)],
        _ => Vec::new(),
    };
    let facts = step.verb.facts();
    if step.verb.waits() {
        options.push((Key::Detach, 0.3));
    }
    let has_dry_run =
        matches!(facts.target, Target::Stack | Target::Service | Target::Secret | Target::Workload)
            && !facts.features.contains(&Feature::Docker);
    if step.verb.waits() && has_dry_run && !step.uses_sync() && !step.verb.selects_services() {
        options.push((Key::DryRun, 0.15));
    }
    // The git server decides who pushes, and only the daemon checks who may poll.
    let is_poll = matches!(step.verb, Verb::Push | Verb::PushRemoval | Verb::PushReadme | Verb::SyncNow);
    if facts.role > Role::Nobody && !is_poll {
        options.push((Key::As, 0.4));
    }
    options
}
