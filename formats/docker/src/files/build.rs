//! The `build` sections of a Compose project, and the order in which they are built.

use super::{Diagnostic, Outcome};
use rswarm_control::model::{
    Condition, Dependencies, RedactedBytes, Ulimit, dependency_order, find_cycle_through,
};
use rswarm_control::util::spelling::sanitize_for_display;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The `build` section of one service.
#[derive(Clone, Debug, PartialEq)]
pub struct Build {
    /// The service's key in the file.
    pub key: String,
    /// The service's `image`, or `PROJECT-SERVICE`, in [canonical form](canonical_name).
    pub image: String,
    /// Whether the service sets `image`, and so can be deployed without a build.
    pub has_image: bool,
    /// Whether the service has `pull_policy: build`.
    pub is_always_built: bool,
    /// Additional names for the image, in canonical form.
    pub tags: Vec<String>,
    /// The settings that determine the image.
    pub spec: BuildSpec,
    /// The errors and warnings for this `build` section. They only matter if the image is built.
    pub diagnostics: Vec<Diagnostic>,
    /// The location of the `build` section, used as a template for its diagnostics.
    pub(crate) origin: Diagnostic,
}

/// The settings of a build. Relative paths start at the project directory.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the fields are named after their Compose keys")]
pub struct BuildSpec {
    pub context: Context,
    /// The path of the Dockerfile, relative to the build context.
    pub dockerfile: Option<String>,
    pub dockerfile_inline: Option<String>,
    pub additional_contexts: BTreeMap<String, AdditionalContext>,
    pub target: String,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// The build secrets, keyed by the ID that `RUN --mount=type=secret` uses.
    pub secrets: BTreeMap<String, Secret>,
    /// Agent sockets by ID; `None` for `SSH_AUTH_SOCK`.
    pub ssh: BTreeMap<String, Option<String>>,
    /// The target platform; empty for the platform of the building node.
    pub platform: String,
    /// `host`, `none`, or empty for the default.
    pub network: &'static str,
    /// Whether the build has the entitlement `network.host`.
    pub allows_host_network: bool,
    pub extra_hosts: Vec<(String, IpAddr)>,
    pub no_cache: bool,
    pub pull: bool,
    pub shm_bytes: u64,
    pub ulimits: BTreeMap<String, Ulimit>,
}

/// Where the files of a build context are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Context {
    /// A directory on the deploying machine.
    Directory(String),
    /// A URL.
    Remote(String),
}

/// A named build context from `additional_contexts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdditionalContext {
    /// A local directory or a remote URL.
    Files(Context),
    /// An image reference.
    Image(String),
    /// The image that is built for the service with this name in the cluster.
    Service(String),
}

/// The source of a build secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Secret {
    /// A file on the deploying machine.
    File(String),
    /// The secret's data, given inline or read from an environment variable.
    Value(RedactedBytes),
    /// The cluster's secret with this name.
    Cluster(String),
}

/// The builds that a command runs.
#[derive(Clone, Debug, Default)]
pub struct BuildOrder<'a> {
    /// The builds in rounds, each of which depends only on earlier rounds. Within a round, services with identical
    /// build settings form one group.
    pub rounds: Vec<Vec<Vec<&'a Build>>>,
    /// The errors and warnings of these builds.
    pub diagnostics: Vec<Diagnostic>,
}

impl Default for Context {
    fn default() -> Self {
        Self::Directory(".".to_owned())
    }
}

impl Build {
    /// All names of the image.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.image].into_iter().chain(&self.tags)
    }

    /// Creates a diagnostic that points to this `build` section.
    pub fn diagnostic(&self, outcome: Outcome, text: impl Into<String>) -> Diagnostic {
        Diagnostic { outcome, text: text.into(), ..self.origin.clone() }
    }

    fn dependencies(&self) -> impl Iterator<Item = &String> {
        self.spec.additional_contexts.values().filter_map(|context| match context {
            AdditionalContext::Service(name) => Some(name),
            AdditionalContext::Files(_) | AdditionalContext::Image(_) => None,
        })
    }
}

impl<'a> BuildOrder<'a> {
    /// Orders the builds of the `requested` services, and of the services that they use as contexts.
    pub fn new(builds: &'a BTreeMap<String, Build>, requested: &BTreeSet<String>) -> Self {
        let mut order = Self::default();
        let mut needed = BTreeMap::<&str, Dependencies>::new();
        let mut next = Vec::from_iter(requested.iter().rev());
        while let Some(name) = next.pop() {
            let Some(build) = builds.get(name).filter(|_| !needed.contains_key(name.as_str())) else {
                continue;
            };
            needed.insert(name, build.dependencies().map(|it| (it.clone(), Condition::Completed)).collect());
            next.extend(build.dependencies());
            order.diagnostics.extend_from_slice(&build.diagnostics);
        }
        let (sorted, stuck) = dependency_order(&needed.iter().map(|(name, it)| (*name, it)).collect());
        order.diagnostics.extend(stuck.into_iter().find_map(|name| {
            let cycle = find_cycle_through(name, |name| needed.get(name))?;
            Some(
                builds[name]
                    .diagnostic(Outcome::Rejected, format!("`additional_contexts` form a cycle: {cycle}")),
            )
        }));
        let mut rounds = BTreeMap::<&str, usize>::new();
        for name in sorted {
            let after = builds[name].dependencies().filter_map(|other| rounds.get(other.as_str())).max();
            let round = after.map_or(0, |round| round + 1);
            rounds.insert(name, round);
            order.add(round, &builds[name]);
        }
        order.diagnostics.extend(order.name_conflicts());
        order
    }

    /// Iterates over all builds in dependency order.
    pub fn builds(&self) -> impl Iterator<Item = &'a Build> {
        self.rounds.iter().flatten().flatten().copied()
    }

    fn add(&mut self, round: usize, build: &'a Build) {
        self.rounds.resize(self.rounds.len().max(round + 1), Vec::new());
        match self.rounds[round].iter_mut().find(|group| group[0].spec == build.spec) {
            Some(group) => group.push(build),
            None => self.rounds[round].push(vec![build]),
        }
    }

    /// Returns an error for each image name that builds with different settings share, since the result would depend on
    /// which finishes last.
    fn name_conflicts(&self) -> Vec<Diagnostic> {
        let mut owners = BTreeMap::new();
        let names = self.builds().flat_map(|build| build.names().map(move |name| (name, build)));
        let conflicts = names.filter_map(|(name, build)| {
            let other = owners.insert(name, build).filter(|other| other.spec != build.spec)?;
            let [other, name] = [&other.key, name].map(|text| sanitize_for_display(text));
            let text = format!("`{other}` builds `{name}` with different settings; rename one of the images");
            Some(build.diagnostic(Outcome::Rejected, text))
        });
        conflicts.collect()
    }
}

/// The short form of an image name, with a tag: `docker.io/library/web` is `web:latest`.
pub fn canonical_name(name: &str) -> String {
    let name =
        ["docker.io/", "index.docker.io/"].iter().find_map(|hub| name.strip_prefix(hub)).unwrap_or(name);
    let name = name.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(name);
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag { name.to_owned() } else { format!("{name}:latest") }
}
