//! Runs histories on the [`World`]. Its modules play the clients, and leave all decisions to the product's code.

mod access;
mod backups;
mod kubectl;
mod leader;
mod machines;
mod objects;
mod observe;
mod services;
mod stacks;
mod sync;
mod traffic;
mod waits;

use crate::history::{Key, Step};
use crate::observation::{Cluster, Event, Exit, Reply, Snapshot};
use crate::verb::{Target, Verb};
use crate::world::World;
use rswarm_control::admission::{Rejection, Request};
use rswarm_control::report::dry_run::{SlotChange, simulate_as};
use rswarm_control::rules::access::Caller;
use rswarm_control::{State, Timestamp};
use rswarm_kubernetes::object::ObjectKey;
use std::collections::BTreeMap;
use std::time::Duration;

/// When histories begin.
const START: Timestamp = Timestamp(1_800_000_000_000);

/// The warnings of an accepted request.
type Outcome = Result<Vec<String>, Rejection>;

#[derive(Clone)]
pub struct Simulated {
    pub world: World,
    leader: leader::Leader,
    observer: observe::Observer,
    repository: sync::Repository,
    /// The objects of each Helm release.
    charts: BTreeMap<String, Vec<ObjectKey>>,
    backup: Option<State>,
    /// The requests per second that each route gets.
    load: u64,
    /// The number of one-off containers, which makes their names unique.
    one_offs: u32,
    /// What the current command waits for.
    waits: Vec<waits::Wait>,
}

impl Default for Simulated {
    /// A cluster with its nodes, namespaces, users and secrets.
    fn default() -> Self {
        let mut cluster = Simulated {
            world: machines::new_world(),
            leader: Default::default(),
            observer: Default::default(),
            repository: Default::default(),
            charts: BTreeMap::new(),
            backup: None,
            load: 0,
            one_offs: 0,
            waits: Vec::new(),
        };
        cluster.add_namespace_and_users().expect("the cluster is empty");
        cluster.add_secrets().expect("the cluster is empty");
        cluster.snapshot();
        cluster
    }
}

impl Cluster for Simulated {
    fn submit(&mut self, step: &Step) -> Reply {
        self.waits.clear();
        let outcome = match step.verb.facts().target {
            _ if step.uses_sync() => self.sync_command(step),
            _ if step.verb == Verb::Read => self.read(step),
            _ if step.verb == Verb::KubectlAddVolume => self.kubectl(step),
            Target::Stack | Target::Sync => self.stack_command(step),
            Target::Service => self.service_command(step),
            Target::Workload | Target::Namespace => self.kubectl(step),
            Target::Secret => self.secret_command(step),
            Target::CronJob => self.cron_command(step),
            Target::Volume => self.volume_command(step),
            Target::Network => self.network_command(step),
            Target::User => self.role_command(step),
            Target::Node => self.node_command(step),
            Target::Cluster => self.cluster_command(step),
        };
        self.observe();
        match outcome {
            Ok(warnings) => Reply::ok(warnings.join("\n")),
            Err(Rejection::Denied(text)) => Reply { exit: Exit::Denied, text },
            Err(rejection) => Reply::rejected(rejection),
        }
    }

    fn finish(&mut self, step: &Step) -> Reply {
        self.advance(self.world.now);
        if step.has(Key::Detach) { Reply::ok("") } else { self.wait() }
    }

    fn take_events(&mut self) -> Vec<(Duration, Event)> {
        self.observer.events.drain(..).map(|(at, event)| (at.since(START), event)).collect()
    }

    fn snapshot(&mut self) -> Snapshot {
        self.take_snapshot()
    }
}

impl Simulated {
    /// Sends a request as the step's user.
    fn send(&mut self, step: &Step, request: Request) -> Result<(), Rejection> {
        let caller = self.caller(step);
        let request = self.world.prepare(&caller, request)?;
        if step.has(Key::DryRun) {
            self.dry_run(&caller, &request)?;
        }
        self.world.submit_as(&caller, &request).map(drop)
    }

    fn dry_run(&mut self, caller: &Caller, request: &Request) -> Result<(), Rejection> {
        let (plan, _) = simulate_as(&self.world.state, caller, request, self.world.now, &|| false)?;
        let starts = plan
            .placements
            .iter()
            .filter(|slot| matches!(slot.change, SlotChange::Starts | SlotChange::Replaced));
        let placed = starts.filter(|slot| !slot.node_after.is_empty());
        let restarted = placed.filter_map(|slot| Some(slot.name.split_once('.')?.0.to_owned())).collect();
        self.world.events.push((self.world.now, Event::Planned { restarted }));
        Ok(())
    }
}

/// An error that the client finds.
fn invalid(error: impl ToString) -> Rejection {
    Rejection::Invalid(error.to_string())
}

fn required<T>(value: Option<T>, key: Key) -> Result<T, Rejection> {
    value.ok_or_else(|| invalid(format!("the command needs `{key}`")))
}
