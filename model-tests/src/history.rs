//! The language of histories. A line is a verb, its target and options: `up shop web=2-crash replicas=2 detach`.
//!
//! A line means the same whatever precedes it, so any line or option can be deleted. One that deploys describes its
//! whole file.

use crate::image::{Image, Program, Version};
use crate::verb::{Effect, Feature, Role, Target, Verb};
use anyhow::{Context as _, Error, Result};
use rswarm_control::model::{local_name, namespace_of, qualify};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The `--timeout` of all commands.
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// The name of the only sync.
pub const SYNC: &str = "ops";
/// The secret that the option `secret` mounts. It exists from the start, in each namespace.
pub const SECRET: &str = "password";
/// The secret with the credentials for backups.
pub const BACKUP_KEYS: &str = "keys";
/// The second namespace, in which only root and `admin` have a role.
pub const TEAM: &str = "team";
/// A namespace that kubectl creates and deletes, in which only root has a role.
pub const TRIAL: &str = "trial";
/// The nodes that run tasks.
pub const WORKERS: [&str; 3] = ["n1", "n2", "n3"];
/// Where all machines mount a NAS, which outlives them. Any other directory is on a machine's own disk.
pub const NAS: &str = "/mnt/nas";

words! {
    /// An option. In a stack, those about a service apply to `web`.
    Key {
        /// The version of a single service, or the one that a rollback names.
        Image = "image",
        /// The version of a stack's main service.
        Web = "web",
        /// The version of its second service.
        Api = "api",
        /// The version of a migration, which `web` and `report` depend on.
        Migrate = "migrate",
        /// The version of a cron job that runs every two minutes.
        Report = "report",
        Replicas = "replicas",
        Global = "global",
        StartFirst = "start-first",
        /// A failed update is rolled back.
        AutoRollback = "auto-rollback",
        /// A [`Canary`].
        Canary = "canary",
        Http = "http",
        Port = "port",
        ApiPort = "api-port",
        /// Mounts [`SECRET`], or with a number a secret of the stack that has that value.
        Secret = "secret",
        /// The number of a mounted config's value.
        Config = "config",
        /// Mounts a volume; in a stack, a value is its key.
        Volume = "volume",
        /// Where backups go: `s3`, a node, or `NODE:/DIRECTORY`.
        Backup = "backup",
        /// The greatest number of replicas.
        Autoscale = "autoscale",
        /// An existing network to join.
        Network = "network",
        ServiceLinks = "service-links",
        /// Adds the namespace's Service `front` and its Ingresses. It selects the workload, or with a value all of them.
        Route = "route",
        /// Adds a NetworkPolicy that lets nobody connect to the workload.
        Isolated = "isolated",
        /// The workload mounts a ConfigMap that its file does not have.
        OtherConfig = "other-config",
        Privileged = "privileged",
        /// The migration is a `replicated-job`.
        Job = "job",
        /// `api` depends on `web`, and so does `report` if there is no migration.
        ApiAfterWeb = "api-after-web",
        /// An autoscaled service scales to zero.
        Idle = "idle",
        AtMostOnce = "at-most-once",
        /// `up migrate`
        OnlyMigrate = "only-migrate",
        /// `api` belongs to a profile that is not enabled.
        Profile = "profile",
        /// The command is given a second file of the project, which declares only this service.
        File = "file",
        Prune = "prune",
        /// The stack out of which the same commit moves `web`.
        From = "from",
        /// The commit has Kubernetes manifests, in which the migration is a Job of an earlier wave; the sync reads those.
        Manifests = "manifests",
        /// A sync's deadline, in seconds.
        Deadline = "deadline",
        /// The number of a secret's value.
        Value = "value",
        /// The node that a volume moves to.
        To = "to",
        Role = "role",
        /// A restore finds none of the old machines.
        Lost = "lost",
        /// The command makes a dry run first.
        DryRun = "dry-run",
        Detach = "detach",
        /// The user who runs the command; root by default.
        As = "as",
    }
}

words! {
    Canary {
        /// Half of the traffic, for ten seconds.
        Timed = "timed",
        /// Half of the traffic, until someone decides.
        Manual = "manual",
        BlueGreen = "blue-green",
    }
}

impl Key {
    /// The options that declare the services of a stack.
    pub const SERVICES: [Self; 4] = [Self::Web, Self::Api, Self::Migrate, Self::Report];

    /// Whether the option's value is a version.
    pub fn is_numbered(self) -> bool {
        Self::SERVICES.contains(&self) || matches!(self, Self::Image | Self::Config | Self::Value)
    }

    pub fn feature(self) -> Option<Feature> {
        Some(match self {
            Self::Migrate | Self::OnlyMigrate | Self::Job => Feature::Migration,
            Self::Report | Self::AtMostOnce => Feature::Cron,
            Self::Global => Feature::Global,
            Self::Manifests => Feature::Kubernetes,
            Self::AutoRollback => Feature::Rollback,
            Self::Canary => Feature::Canary,
            Self::Port | Self::ApiPort | Self::Route => Feature::Ports,
            Self::Secret => Feature::Secret,
            Self::Config | Self::OtherConfig => Feature::Config,
            Self::Volume | Self::From => Feature::Volume,
            Self::Backup => Feature::Backup,
            Self::Autoscale | Self::Idle => Feature::Autoscale,
            Self::Network | Self::Isolated => Feature::Networks,
            Self::As | Self::Privileged => Feature::Roles,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub verb: Verb,
    pub target: String,
    /// A flag has an empty value.
    pub options: BTreeMap<Key, String>,
}

impl Step {
    /// Whether it sends a volume's backups to a directory.
    pub fn has_backup_directory(&self) -> bool {
        self.options.get(&Key::Backup).is_some_and(|destination| destination.contains(":/"))
    }

    pub fn new(verb: Verb, target: impl ToString) -> Self {
        Self { verb, target: target.to_string(), options: BTreeMap::new() }
    }

    pub fn has(&self, key: Key) -> bool {
        self.options.contains_key(&key)
    }

    pub fn get<T: FromStr>(&self, key: Key) -> Option<T> {
        self.options
            .get(&key)
            .map(|text| text.parse().unwrap_or_else(|_| panic!("`{self}` has an invalid {key}")))
    }

    /// The value of the secret that the stack itself declares.
    pub fn own_secret(&self) -> Option<u32> {
        self.options.get(&Key::Secret)?.parse().ok()
    }

    /// The argument of a verb without a target.
    pub fn argument<T: FromStr>(&self) -> T {
        self.target.parse().unwrap_or_else(|_| panic!("`{self}` has an invalid argument"))
    }

    pub fn user(&self) -> Role {
        self.get(Key::As).unwrap_or(Role::Root)
    }

    pub fn namespace(&self) -> &str {
        namespace_of(&self.target)
    }

    pub fn local_name(&self) -> &str {
        local_name(&self.target)
    }

    /// The image that an option names.
    pub fn image(&self, key: Key) -> Option<Image> {
        let program = match key {
            // Only a service that another one awaits is a migration.
            Key::Migrate if !self.has(Key::Web) => return None,
            Key::Api if self.has(Key::Profile) => return None,
            Key::Migrate => Program::Migrate,
            Key::Report => Program::Report,
            _ => Program::App,
        };
        self.get::<Version>(key).map(|version| Image { program, version })
    }

    /// The service that an option declares.
    pub fn service(&self, key: Key) -> String {
        match (self.verb, key) {
            (_, Key::Image) | (Verb::CronCreate | Verb::CronUpdate, _) => self.target.clone(),
            _ if self.verb == Verb::Apply || self.has(Key::Manifests) => {
                qualify(self.namespace(), key.word())
            }
            _ => format!("{}_{key}", self.target),
        }
    }

    /// The images that the step asks for by name, with their services.
    pub fn requested_images(&self) -> Vec<(String, Image)> {
        let is_selected = |key: &Key| *key == Key::Migrate || !self.has(Key::OnlyMigrate);
        let keys = [Key::Image].into_iter().chain(Key::SERVICES).filter(is_selected);
        keys.filter_map(|key| Some((self.service(key), self.image(key)?))).collect()
    }

    /// The deployment whose files a command is given if it [selects services](Verb::selects_services).
    pub fn selection(&self) -> Self {
        let mut file = Self::new(Verb::Up, &self.target);
        let keys = self.get(Key::File).map_or(Key::SERVICES.to_vec(), |only| vec![only]);
        file.options.extend(keys.into_iter().map(|key| (key, "1".to_owned())));
        file.options.extend(self.has(Key::Profile).then(|| (Key::Profile, String::new())));
        file
    }

    /// The other stack out of which a commit moves `web`.
    pub fn source_stack(&self) -> Option<String> {
        let name = qualify(self.namespace(), self.options.get(&Key::From)?);
        (name != self.target).then_some(name)
    }

    /// Applies a commit to the steps that describe a repository's stacks.
    pub fn commit(&self, stacks: &mut BTreeMap<String, Step>) {
        match self.verb {
            Verb::Push => drop(stacks.insert(self.target.clone(), self.declaration())),
            Verb::PushRemoval => drop(stacks.remove(&self.target)),
            _ => {}
        }
        if let Some(mut source) = self.source_stack().and_then(|name| stacks.remove(&name)) {
            source.options.retain(|key, _| {
                matches!(key, Key::Api | Key::ApiPort | Key::StartFirst | Key::AutoRollback)
            });
            if source.has(Key::Api) {
                stacks.insert(source.target.clone(), source);
            }
        }
    }

    /// Whether the step acts on the sync, and so may affect all its stacks.
    pub fn uses_sync(&self) -> bool {
        self.verb.facts().features.contains(&Feature::Sync)
    }

    pub fn uses_kubectl(&self) -> bool {
        self.verb.facts().target == Target::Workload
    }

    /// Whether the step declares a whole file, so that repeating it must change nothing.
    pub fn is_declarative(&self) -> bool {
        let facts = self.verb.facts();
        facts.effect == Effect::Deploy && matches!(facts.target, Target::Stack | Target::Workload)
    }

    /// The step without the options that only affect the command.
    pub fn declaration(&self) -> Self {
        let mut step = self.clone();
        step.options.retain(|key, _| !matches!(key, Key::DryRun | Key::Detach | Key::As | Key::From));
        step
    }
}

impl FromStr for Step {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let mut words = line.split_whitespace();
        let verb = words.next().unwrap_or_default().parse()?;
        let mut step = Self::new(verb, words.next().context("the verb needs a target")?);
        for word in words {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            step.options.insert(key.parse()?, value.to_owned());
        }
        Ok(step)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.verb, self.target)?;
        for (key, value) in &self.options {
            let separator = if value.is_empty() { "" } else { "=" };
            write!(f, " {key}{separator}{value}")?;
        }
        Ok(())
    }
}

/// Reads a history. Lines that begin with `#` are comments.
pub fn parse(text: &str) -> Result<Vec<Step>> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let steps = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    steps.map(|(number, line)| Step::from_str(line).with_context(|| format!("line {number}"))).collect()
}

pub fn format(steps: &[Step]) -> String {
    steps.iter().map(|step| format!("{step}\n")).collect()
}
