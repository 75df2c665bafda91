//! Deployment from git, with commits that exist only in memory.

mod access;
mod canaries;
mod canary_data;
mod commits;
mod manifests;
mod manual;
mod moves;

use rswarm_control::admission::{Request, SyncAction};
use rswarm_control::leader::sync::{self, Commit, StackSource};
use rswarm_control::model::*;
use rswarm_model_tests::world::{World, capacity, spec};
use std::time::Duration;

/// A cluster with the sync `ops`, and the newest commit of its repository.
struct Ops {
    world: World,
    head: Commit,
}

/// A stack of services with two replicas, written as `web=IMAGE db=IMAGE`.
fn set(name: &str, services: &str) -> DeclaredSet {
    let services =
        services.split(' ').filter_map(|it| it.split_once('=')).map(|(service, image)| DeclaredService {
            spec: spec(&format!("{name}_{service}"), 2, image),
            fields: ["replicas".to_owned()].into(),
            networks: Vec::new(),
        });
    DeclaredSet { owner: name.into(), services: services.collect(), ..DeclaredSet::default() }
}

fn stack(name: &str, services: &str) -> StackSource {
    StackSource::new(name, set(name, services))
}

/// The stack `shop` with an edited service `web`.
fn shop_with(image: &str, edit: impl FnOnce(&mut ServiceSpec)) -> StackSource {
    let mut set = set("shop", &format!("web={image}"));
    set.services[0].fields = rswarm_control::admission::field_names().map(str::to_owned).collect();
    edit(&mut set.services[0].spec);
    StackSource::new("shop", set)
}

/// Like [`stack`] for `shop`, whose first service has a canary that is promoted manually.
fn canary_shop(services: &str, edit: impl FnOnce(&mut DeclaredSet)) -> [StackSource; 1] {
    let mut set = set("shop", services);
    for service in &mut set.services {
        service.fields = rswarm_control::admission::field_names().map(str::to_owned).collect();
    }
    set_canary(&mut set, CanaryConfig { weight: 10, ..CanaryConfig::default() });
    edit(&mut set);
    [StackSource::new("shop", set)]
}

fn set_canary(set: &mut DeclaredSet, canary: CanaryConfig) {
    set.services[0].spec.strategy = Some(RolloutStrategy { canary: Some(canary), ..Default::default() });
}

const BLUE_GREEN: CanaryConfig =
    CanaryConfig { weight: 0, duration: Duration::ZERO, replicas: 0, blue_green: true };

fn add(name: &str) -> Request {
    let spec = Box::new(SyncSpec::new(format!("https://git.test/{name}.git")));
    let secrets = SyncSecrets { token: Some(SecretString("hunter2".into())), webhook: None };
    Request::ChangeSync {
        name: name.into(),
        action: SyncAction::Add { spec, secrets, confirmed_commit: String::new() },
    }
}

impl Ops {
    fn empty() -> Self {
        let mut world = World::new();
        world.join("n1", Role::Worker, capacity(8)).unwrap();
        world.settle();
        world.submit(&add("ops")).unwrap();
        Self { world, head: Commit::default() }
    }

    fn new(stacks: &[StackSource]) -> Self {
        let mut ops = Self::empty();
        ops.push(stacks).run(10);
        ops
    }

    fn push(&mut self, stacks: &[StackSource]) -> &mut Self {
        self.head = Commit {
            id: format!("{:08}", self.world.state.applied_index()),
            stacks: stacks.to_vec(),
            ..Commit::default()
        };
        self.poll()
    }

    fn poll(&mut self) -> &mut Self {
        let is_needed = sync::needs_commit(self.sync(), &self.head.id);
        for _ in 0..20 {
            let mut changes = self.world.evaluate_sync("ops");
            if changes.is_empty() && is_needed {
                changes = self.world.deploy_commit("ops", &self.head);
            }
            if changes.is_empty() {
                return self;
            }
            self.world.commit(changes).unwrap();
        }
        panic!("the sync keeps writing: {:#?}", self.sync());
    }

    fn run(&mut self, seconds: u32) -> &mut Self {
        for _ in 0..seconds {
            self.world.run_coarsely(Duration::from_secs(1));
            self.poll();
        }
        self
    }

    fn submit(&mut self, request: &Request) -> &mut Self {
        self.world.submit(request).unwrap();
        self
    }

    fn act(&mut self, action: SyncAction) -> &mut Self {
        self.submit(&Request::ChangeSync { name: "ops".into(), action })
    }

    fn promote(&mut self) -> &mut Self {
        self.submit(&Request::PromoteCanary { service: "shop_web".into() })
    }

    fn roll_back_web(&mut self) -> &mut Self {
        self.submit(&Request::RollbackService { service: "shop_web".into(), version: None, to: None })
    }

    fn roll_back(&mut self) -> &mut Self {
        self.act(SyncAction::Rollback { to: String::new() })
    }

    /// Makes a running task of `web` exit: one of the canary, or a stable one.
    fn crash(&mut self, is_canary: bool) -> &mut Self {
        let web = self.web();
        let task = self
            .world
            .state
            .tasks_of(web.id)
            .find(|it| {
                it.is_serving() && it.is_wanted() && (it.spec_version == web.spec_version) == is_canary
            })
            .unwrap()
            .id;
        self.world.exit(task, 1);
        self
    }

    fn sync(&self) -> &GitSync {
        self.world.state.sync("ops").unwrap()
    }

    fn web(&self) -> &Service {
        self.world.state.service_by_name("shop_web").unwrap()
    }

    fn releases(&self) -> u64 {
        self.world.state.releases_of("shop").last().unwrap().number
    }

    /// Checks the status of `shop`, the image of its `web`, and a part of its message.
    #[track_caller]
    fn assert(&mut self, status: &str, image: &str, message: &str) -> &mut Self {
        let shop = &self.sync().stacks["shop"];
        assert_eq!(
            (self.sync().status_of(shop), &*self.web().spec.task.containers[0].image),
            (status, image),
            "{shop:#?}"
        );
        assert!(shop.message.contains(message), "{shop:#?}");
        self
    }
}
