//! An editor cannot become root, and no write exceeds its caller's role.

mod escapes;
mod fields;
mod indirect;
mod roles;

use rswarm_control::admission::{
    BackupAction, CronAction, Rejection, Request, RequestResult, admit_as, field_names,
};
use rswarm_control::model::*;
use rswarm_control::reconcile::namespaces::NamespaceAction;
use rswarm_control::rules::access::Caller;
use rswarm_control::{PayloadId, WallTime};
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;

const NOW: WallTime = WallTime(1_000_000);

/// A cluster with the namespaces `shop` and `blog`.
fn cluster() -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).unwrap();
    for name in ["shop", "blog"] {
        let action = NamespaceAction::Create(Box::default());
        world.submit(&Request::ChangeNamespace { name: name.into(), action }).unwrap();
    }
    world.settle();
    world
}

fn change_shop(world: &mut World, edit: impl FnOnce(&mut Namespace)) {
    let mut shop = Namespace::clone(world.state.namespace("shop").unwrap());
    edit(&mut shop);
    world
        .submit(&Request::ChangeNamespace {
            name: "shop".into(),
            action: NamespaceAction::Update(shop.into()),
        })
        .unwrap();
}

fn editor() -> Caller {
    Caller::user("ann", AccessRole::Editor, "shop")
}

fn submit(world: &mut World, caller: &Caller, request: &Request) -> Result<RequestResult, Rejection> {
    let (changes, response) = admit_as(&world.state, caller, None, request, world.now)?;
    world.commit(changes).unwrap();
    Ok(response)
}

#[track_caller]
fn assert_denied(world: &World, caller: &Caller, request: &Request, expected: &str) {
    let result = admit_as(&world.state, caller, None, request, world.now).map(drop);
    assert!(
        matches!(&result, Err(Rejection::Denied(why)) if why.contains(expected)),
        "{expected}: {result:?} for {request:?}"
    );
}

/// Applies settings of the form `KEY=VALUE`, separated by spaces.
fn with(mut spec: ServiceSpec, settings: &str) -> ServiceSpec {
    for setting in settings.split_whitespace() {
        let (key, value) = setting.split_once('=').unwrap_or((setting, ""));
        let (first, rest) = value.split_once('=').unwrap_or((value, ""));
        let task = Arc::make_mut(&mut spec.task);
        let container = &mut task.containers[0];
        let options = &mut container.options;
        let target = format!("/mnt/{}", container.mounts.len());
        match key {
            "bind" | "bind-ro" => container.mounts.push(Mount::Bind {
                source: first.into(),
                target,
                read_only: key == "bind-ro",
                propagation: Propagation::from_name(rest).unwrap_or_default(),
                scope: VolumeScope::Auto,
            }),
            // NAME;TYPE;DEVICE;OPTIONS
            "volume" => {
                let mut mount = Mount::anonymous(&target);
                let mut parts = value.split(';').map(String::from);
                if let Mount::Volume { source, spec, .. } = &mut mount {
                    *source = parts.next().unwrap();
                    spec.options = ["type", "device", "o"].map(String::from).into_iter().zip(parts).collect();
                }
                container.mounts.push(mount);
            }
            "target" => container.mounts.push(Mount::anonymous(value)),
            "workdir" => container.workdir = Some(value.into()),
            "image" => container.image = value.into(),
            "cap-add" => options.cap_add.push(value.into()),
            "cap-drop" => options.cap_drop.push(value.into()),
            "device" => options.devices.push(Device { source: value.into(), target, access: "rwm".into() }),
            "cdi" => options.devices.push(Device::from_cdi_name(value)),
            "gpu" => drop(task.resources.generic.insert("gpu".into(), 1)),
            "privileged" => options.privileged = true,
            "host-network" => options.host_network = true,
            "host-pid" => options.host_pid = true,
            "host-ipc" => options.host_ipc = true,
            "new-privileges" => options.new_privileges = true,
            "seccomp" if value == "unconfined" => options.seccomp = Seccomp::Unconfined,
            "seccomp" => options.seccomp = Seccomp::Custom(value.into()),
            "apparmor" => options.apparmor = value.into(),
            "sysctl" => drop(options.sysctls.insert(first.into(), rest.into())),
            "ulimit" => drop(options.ulimits.insert(value.into(), Ulimit { soft: 0, hard: 40 })),
            "oom" => options.oom_score_adj = value.parse().unwrap(),
            "log" => options.log.name = Some(value.into()),
            "dns" => options.dns.servers.push(value.parse().unwrap()),
            "secret" => {
                options.secrets.push(FileReference { name: value.into(), ..FileReference::default() })
            }
            "container-label" => drop(container.labels.insert(first.into(), rest.into())),
            "label" => drop(spec.labels.insert(first.into(), rest.into())),
            "tolerate" => task.placement.tolerations.push(value.parse().unwrap()),
            "force" => task.force += 1,
            "replicas" => drop(spec.mode.resize(value.parse().unwrap())),
            "priority" => spec.scheduling.get_or_insert_default().priority = value.parse().unwrap(),
            "auto-rollback" => spec.update.failure_action = FailureAction::Rollback,
            "port" => spec.endpoint.ports.push(PortSpec {
                protocol: Protocol::Tcp,
                target: 80,
                published: value.parse().ok(),
                mode: PortMode::Ingress,
                proxy_protocol: false,
                host_ip: None,
            }),
            _ => panic!("unknown setting {setting}"),
        }
    }
    spec
}

fn service(name: &str, settings: &str) -> ServiceSpec {
    with(spec(name, 1, "demo"), settings)
}

fn create(name: &str, settings: &str) -> Request {
    Request::CreateService { spec: service(name, settings), networks: Vec::new() }
}

fn update(name: &str, settings: &str) -> Request {
    Request::UpdateService {
        service: name.into(),
        version: None,
        spec: service(name, settings),
        networks: Vec::new(),
    }
}

/// The stack `shop/app`, with one service.
fn stack(settings: &str) -> DeclaredSet {
    let fields = field_names().map(String::from).collect();
    let services =
        vec![DeclaredService { spec: service("shop/app_web", settings), fields, networks: Vec::new() }];
    DeclaredSet { owner: "shop/app".into(), services, ..DeclaredSet::default() }
}

fn cron(name: &str, settings: &str) -> Request {
    let schedule = Schedule { expressions: vec!["30 2 * * *".into()], ..Schedule::default() };
    let spec = CronSpec { schedule, ..CronSpec::default() };
    let job = service(name, settings).into();
    Request::ChangeCronJob {
        name: name.into(),
        action: CronAction::Create { spec, job, networks: Vec::new() },
        now: NOW,
    }
}

/// A policy for `shop/data` with a hook.
fn backup(destination: &str, credentials: &str) -> Request {
    let destinations = vec![destination.into()];
    let before = vec!["id".into()];
    let spec = BackupSpec { destinations, before, credentials: credentials.into(), ..BackupSpec::default() };
    Request::ChangeBackup { volume: "shop/data".into(), action: BackupAction::Set(spec.into()), now: NOW }
}

fn payload(world: &mut World, caller: &Caller, text: &str) -> PayloadId {
    let added = submit(world, caller, &Request::AddPayload(RedactedBytes(text.as_bytes().into())));
    let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
    payload
}

fn secret(name: &str, label: &str, payload: PayloadId) -> Request {
    let labels = [(label.to_owned(), String::new())].into();
    Request::CreateFileObject(FileObjectSpec {
        kind: FileObjectKind::Secret,
        name: name.into(),
        labels,
        template: false,
        payload,
    })
}

#[test]
fn a_backup_directory_needs_the_permission_for_bind_mounts() {
    let mut world = cluster();
    let backup = BackupSpec { destinations: vec!["node:n1:/mnt/nas".into()], ..BackupSpec::default() };
    let backups = [("shop/data".to_owned(), backup)].into();
    let request = Request::ApplySet(DeclaredSet { owner: "shop/app".into(), backups, ..Default::default() });
    assert_denied(&world, &editor(), &request, "the backup directory `/mnt/nas`");

    let kind = rswarm_control::admission::host_access::HostAccess::BindMount.to_string();
    change_shop(&mut world, |shop| shop.host_access = [kind].into());
    submit(&mut world, &editor(), &request).unwrap();
}
