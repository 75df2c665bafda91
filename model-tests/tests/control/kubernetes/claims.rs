//! Claims: their bindings, and their deletion alone or with their namespace.

use super::*;
use rswarm_control::model::{Mount, VolumeCopy};
use rswarm_control::reconcile::volumes::{list_volumes, record_reported_copies};

const CLAIM: &str = "PersistentVolumeClaim";
const VOLUME: &str = "PersistentVolume";

const REQUEST: &str = "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}";
const WRITER: &str = "containers: [{name: app, image: app, volumeMounts: [{name: data, mountPath: /data}]}]";

fn claim(fields: &str) -> String {
    object("v1", CLAIM, "data", &format!("spec: {{{REQUEST}, {fields}}}"))
}

fn volume(name: &str, size: &str) -> String {
    let spec = format!(
        "accessModes: [ReadWriteOnce], capacity: {{storage: {size}}}, hostPath: {{path: /srv/{name}}}"
    );
    object("v1", VOLUME, name, &format!("spec: {{{spec}}}"))
}

fn database() -> String {
    deployment(
        "db",
        &format!("{WRITER}, volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]"),
    )
}

fn stateful_set() -> String {
    let templates = format!(
        "volumeClaimTemplates: [{{metadata: {{name: data, labels: {{tier: x}}}}, spec: {{{REQUEST}}}}}]"
    );
    deployment("db", WRITER)
        .replace("Deployment", "StatefulSet")
        .replace("replicas: 2", &format!("replicas: 1, serviceName: db, {templates}"))
}

fn in_team(yaml: &str) -> Write {
    Write { namespace: "team".into(), ..api(&(object("v1", "Namespace", "team", "spec: {}") + yaml)) }
}

fn deletion(kind: &str, name: &str) -> Write {
    let key = ObjectKey { kind: kind.into(), name: name.into(), ..ObjectKey::default() };
    Write {
        deletions: vec![(key, None)],
        deletes_volumes: true,
        namespace: "default".into(),
        ..Write::default()
    }
}

impl Cluster {
    fn with_data(write: Write, volumes: &[&str]) -> Self {
        let mut cluster = Self::new();
        cluster.write(write);
        cluster.report_copies(volumes);
        cluster
    }

    fn report_copies(&mut self, names: &[&str]) {
        let copies =
            names.iter().map(|it| VolumeCopy { name: (*it).into(), generation: 1, ..VolumeCopy::default() });
        let node = self.state.nodes().next().unwrap().id;
        self.commit(Vec::from_iter(record_reported_copies(&self.state, node, copies.collect())));
    }

    /// The names of the claims, and of the volumes that are not deleted.
    fn storage(&self) -> [String; 2] {
        let kept = list_volumes(&self.state).into_iter().filter(|it| !it.is_deleted());
        [self.column(CLAIM, "metadata.name"), Vec::from_iter(kept.map(|it| it.name)).join(" ")]
    }

    fn mount_source(&self) -> String {
        match &self.service("db").spec.task.containers[0].mounts[0] {
            Mount::Bind { source, .. } | Mount::Volume { source, .. } => source.clone(),
            Mount::Tmpfs { .. } => String::new(),
        }
    }
}

#[test]
fn a_claim_and_its_workload_are_deleted_in_either_order() {
    for order in [[(CLAIM, "data"), ("Deployment", "db")], [("Deployment", "db"), (CLAIM, "data")]] {
        let mut cluster = Cluster::with_data(api(&(claim("") + &database())), &["data"]);
        for ((kind, name), left) in order.into_iter().zip(["data", ""]) {
            cluster.write_as(&user(AccessRole::Editor), deletion(kind, name)).unwrap();
            cluster.follow_up(1);
            assert_eq!(cluster.storage(), [left; 2]);
        }
    }
}

#[test]
fn a_pending_deletion_is_visible_and_ends_with_a_write_or_a_timeout() {
    for rewrites in [false, true] {
        let mut cluster = Cluster::with_data(api(&(claim("") + &database())), &["data"]);
        cluster.write(deletion(CLAIM, "data"));
        assert_ne!(cluster.column(CLAIM, "metadata.deletionTimestamp"), "null");
        let problems = rswarm_control::report::problems::collect_problems(&cluster.state, NOW);
        assert!(problems.iter().any(|it| it.message.contains("is deleted as soon as")));
        if rewrites {
            cluster.write(api(&claim("")));
        } else {
            cluster.follow_up(300);
        }
        cluster.write(deletion("Deployment", "db"));
        assert!(!has_follow_ups(&cluster.state));
        assert_eq!(cluster.storage(), ["data"; 2]);
    }
}

#[test]
fn a_stack_keeps_the_data_of_its_claims_and_a_new_claim_is_warned() {
    let mut cluster = Cluster::with_data(stack(&claim("")), &["data"]);
    cluster.write(Write { prune: true, ..stack(&config_map("one")) });
    assert_eq!(cluster.storage(), ["", "data"]);
    let mut write = stack(&claim(""));
    write.authorize(&Caller::root()).unwrap();
    let warnings =
        plan(&cluster.state, &Caller::root(), &write, NOW, WallTime(NOW.0)).unwrap().diagnostics.to_string();
    assert!(
        warnings.contains("existing data of volume data") && warnings.contains("nor enforced"),
        "{warnings}"
    );
}

#[test]
fn slot_claims_outlive_their_pods_and_their_stateful_set() {
    let mut cluster = Cluster::with_data(api(&stateful_set()), &["data-db-0", "data-db-1"]);
    assert_eq!(cluster.storage(), ["data-db-0 data-db-1"; 2]);
    cluster.write(deletion(CLAIM, "data-db-1"));
    cluster.write(deletion("StatefulSet", "db"));
    assert_eq!(cluster.storage(), ["data-db-0"; 2]);
    assert_eq!(
        ["app", "tier"].map(|it| cluster.column(CLAIM, &format!("metadata.labels.{it}"))),
        ["db", "x"]
    );
    cluster.write(api(&stateful_set()));
    for (kind, name, left) in [(CLAIM, "data-db-0", "data-db-0"), ("StatefulSet", "db", "")] {
        cluster.write(deletion(kind, name));
        cluster.follow_up(1);
        assert_eq!(cluster.storage(), [left; 2]);
    }
}

#[test]
fn a_namespace_is_deleted_only_after_its_claims_and_stays_until_the_nodes_have_erased_them() {
    let volumes = ["team/data", "team/data-db-0", "team/native"];
    let mut cluster =
        Cluster::with_data(in_team(&(claim("") + &stateful_set() + &config_map("one"))), &volumes);
    cluster.assert_rejects(&Caller::root(), deletion("Namespace", "team"), "has volume team/native, which");
    cluster.report_copies(&volumes[..2]);
    for (claim, kept) in [("data-db-0", "with data: data, data-db-0;"), ("data", "with data: data;")] {
        cluster.assert_rejects(&Caller::root(), deletion("Namespace", "team"), kept);
        cluster.write(Write { namespace: "team".into(), ..deletion(CLAIM, claim) });
    }
    assert!(cluster.diagnostics(deletion("Namespace", "team")).contains("can no longer be recovered"));
    cluster.write(deletion("Namespace", "team"));
    cluster.assert_rejects(
        &Caller::root(),
        Write { namespace: "team".into(), ..api(&claim("")) },
        "being deleted",
    );
    cluster.assert_rejects(
        &Caller::root(),
        Write { namespace: "team".into(), ..api(&secret("new", "one")) },
        "being deleted",
    );
    for (seconds, left) in [(1, "team/data-db-0"), (5, ""), (900, "")] {
        cluster.follow_up(seconds);
        assert_eq!(cluster.storage()[1], left);
        assert!(cluster.column("Namespace", "status.phase").ends_with("Terminating"));
    }
    assert!(
        !cluster.write(Write { is_follow_up: true, ..deletion("Namespace", "team") }),
        "waiting writes nothing"
    );
    cluster.report_copies(&[]);
    cluster.commit(rswarm_control::tick(&cluster.state, &Heartbeats::new(NOW), NOW).changes);
    cluster.follow_up(900);
    assert!(!cluster.state.has_namespace("team") && !has_follow_ups(&cluster.state));
}

#[test]
fn claims_without_data_do_not_keep_their_namespace() {
    let mut cluster = Cluster::with_data(in_team(&claim("")), &[]);
    cluster.write(deletion("Namespace", "team"));
    (0..2).for_each(|_| cluster.follow_up(5));
    assert!(!cluster.state.has_namespace("team"));
}

#[test]
fn a_claim_keeps_the_smallest_volume_that_satisfied_it() {
    for (sizes, expected) in
        [(["1Mi", "2Mi"], "data"), (["5Gi", "2Gi"], "/srv/b"), (["2Gi", "2Gi"], "/srv/a")]
    {
        let write = stack(&[database(), claim(""), volume("a", sizes[0]), volume("b", sizes[1])].concat());
        let mut cluster = Cluster::with_data(write.clone(), &[]);
        cluster.write(api(&volume("later", "1Gi")));
        assert!(!cluster.write(write));
        assert_eq!(cluster.mount_source(), expected);
        cluster.assert_rejects(&Caller::root(), api(&claim("volumeName: later")), "cannot change its volume");
    }
}

#[test]
fn a_claim_binds_only_a_volume_of_its_class_with_its_labels_and_access_modes() {
    let is_bound = |claim: String, volume: String| {
        let cluster = Cluster::with_data(api(&(volume + &claim)), &[]);
        cluster.column(CLAIM, "spec.volumeName") == "a"
    };
    let plain = || volume("a", "1Gi");
    assert!(is_bound(claim(""), plain()));
    assert!(!is_bound(claim("storageClassName: fast"), plain()));
    assert!(is_bound(
        claim("storageClassName: fast"),
        plain().replace("capacity", "storageClassName: fast, capacity")
    ));
    let selective = || claim("selector: {matchLabels: {disk: fast}}");
    assert!(!is_bound(selective(), plain()));
    assert!(is_bound(selective(), plain().replace("name: a", "name: a, labels: {disk: fast}")));

    let modes = ["ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"];
    for (wanted, offered) in modes.into_iter().flat_map(|wanted| modes.map(|offered| (wanted, offered))) {
        let bound = is_bound(claim("").replace(modes[0], wanted), plain().replace(modes[0], offered));
        assert_eq!(bound, wanted == offered, "{wanted}, {offered}");
    }
}

#[test]
fn a_new_volume_is_bound_only_if_the_next_pod_would_mount_it() {
    for (is_paused, expected) in [(false, "/srv/a"), (true, "data")] {
        let idle = database().replace("replicas: 2", "replicas: 0");
        let mut cluster = Cluster::with_data(api(&(claim("") + &idle)), &[]);
        cluster.write(api(&idle.replace("replicas: 0", &format!("replicas: 0, paused: {is_paused}"))));
        cluster.write(api(&volume("a", "1Gi")));
        assert_eq!(cluster.mount_source(), expected);
    }
}

#[test]
fn a_persistent_volume_has_one_claim_until_an_admin_frees_it() {
    let named = claim("volumeName: a");
    let editor = user(AccessRole::Editor);
    let mut cluster = Cluster::with_data(api(&volume("a", "1Gi")), &[]);
    let phases = |cluster: &Cluster| [VOLUME, CLAIM].map(|kind| cluster.column(kind, "status.phase"));
    cluster.write_as(&editor, api(&named)).unwrap();
    cluster.write(in_team(&(named + &database())));
    assert_eq!(phases(&cluster), ["Bound", "Bound Pending"]);
    cluster.write_as(&editor, deletion(CLAIM, "data")).unwrap();
    cluster.write(in_team(""));
    assert_eq!(phases(&cluster), ["Released", "Pending"]);
    assert_eq!(cluster.state.services().count(), 0);
    cluster.write(api(&volume("a", "1Gi")));
    assert_eq!(phases(&cluster), ["Bound", "Bound"]);
    assert_eq!(cluster.state.services().count(), 1);
}

#[test]
fn a_persistent_volume_is_deleted_only_after_its_claim() {
    let mut cluster = Cluster::with_data(api(&[volume("a", "1Gi"), claim(""), database()].concat()), &[]);
    cluster.assert_rejects(
        &Caller::root(),
        Write { deletes_volumes: false, ..deletion(VOLUME, "a") },
        "is bound",
    );
    for (kind, name) in [(VOLUME, "a"), (CLAIM, "data"), ("Deployment", "db")] {
        assert_eq!(cluster.mount_source(), "/srv/a");
        cluster.write(deletion(kind, name));
        cluster.follow_up(1);
    }
    cluster.follow_up(1);
    assert_eq!([VOLUME, CLAIM].map(|kind| cluster.column(kind, "kind")), ["", ""]);
}

#[test]
fn deleting_a_claim_keeps_the_data_of_a_stopped_native_service() {
    use rswarm_control::model::{ContainerSpec, ServiceSpec};
    let mut cluster = Cluster::with_data(api(&(claim("") + &database())), &["data"]);
    cluster.write(deletion(CLAIM, "data"));
    let mounts = cluster.service("db").spec.task.containers[0].mounts.clone();
    let spec = ServiceSpec::new("native", 0, ContainerSpec { mounts, ..ContainerSpec::new("app") });
    cluster.submit(&Request::CreateService { spec, networks: Vec::new() });
    cluster.write(deletion("Deployment", "db"));
    cluster.follow_up(1);
    cluster.assert_rejects(&Caller::root(), deletion(CLAIM, "data"), "holds the data of native");
    assert_eq!(cluster.storage(), ["data"; 2]);
    cluster.submit(&Request::RemoveService { service: "native".into() });
    cluster.write(deletion(CLAIM, "data"));
    assert_eq!(cluster.storage(), [""; 2]);
}

#[test]
fn deleting_a_replicas_claim_and_then_its_pod_starts_it_empty() {
    let mounted_twice = stateful_set().replace("/data}", "/data}, {name: data, mountPath: /again}");
    let mut running = super::workloads::Running::new(&mounted_twice);
    running.cluster.report_copies(&["data-db-0"]);
    running.pass(1);
    let generation = |cluster: &Cluster| cluster.state.volume("data-db-0").unwrap().generation;
    let first = generation(&running.cluster);

    running.delete_pod(&running.live()[0]);
    assert_eq!(generation(&running.cluster), first);

    running.cluster.write(deletion(CLAIM, "data-db-0"));
    running.delete_pod(&running.live()[0]);
    assert!(generation(&running.cluster) > first);
    assert_eq!(running.cluster.column(CLAIM, "metadata.deletionTimestamp"), "null");
}

#[test]
fn a_claim_has_a_volume_whose_reclaim_policy_can_retain_the_data() {
    let mut cluster = Cluster::with_data(api(&claim("")), &["data"]);
    let name = cluster.column(CLAIM, "spec.volumeName");
    assert_eq!(cluster.column(VOLUME, "metadata.name"), name);
    cluster.write(cluster.edit_request(CLAIM, "data", |claim| claim["metadata"]["labels"]["a"] = "b".into()));
    cluster.assert_rejects(&Caller::root(), deletion(VOLUME, &name), "ends with its claim");

    let retain = cluster.edit_request(VOLUME, &name, |volume| {
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into()
    });
    cluster.assert_rejects(&user(AccessRole::Editor), retain.clone(), "may not");
    cluster.write(retain);
    cluster.write(api(&claim("")));
    assert_eq!(cluster.column(VOLUME, "spec.persistentVolumeReclaimPolicy"), "Retain");
    for _ in 0..2 {
        cluster.write(deletion(CLAIM, "data"));
        assert_eq!(cluster.storage(), ["", "data"]);
        cluster.write(api(&claim("")));
        assert_eq!(cluster.column(VOLUME, "spec.persistentVolumeReclaimPolicy"), "Retain");
    }

    cluster.write(cluster.edit_request(VOLUME, &name, |volume| {
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into()
    }));
    cluster.write(deletion(CLAIM, "data"));
    assert_eq!(cluster.storage(), ["", ""]);
}

#[test]
fn a_patch_is_not_warned_about_the_fields_that_it_leaves_alone() {
    let mut cluster = Cluster::new();
    assert!(cluster.diagnostics(api(&stateful_set())).contains("neither reserved nor enforced"));
    cluster.write(api(&stateful_set()));
    let patch = cluster.edit_request("StatefulSet", "db", |set| set["metadata"]["labels"]["a"] = "b".into());
    assert_eq!(cluster.diagnostics(patch), "");
}

#[test]
fn a_stateful_set_is_rejected_if_its_pod_would_not_get_the_volume_of_its_claim() {
    let named_claim = claim("volumeName: a").replace("name: data", "name: data-db-0");
    let reserved =
        volume("a", "1Gi").replace("capacity", "claimRef: {namespace: default, name: data-db-0}, capacity");
    for (first, second) in [
        (volume("a", "1Gi") + &named_claim, stateful_set()),
        (volume("a", "1Gi") + &stateful_set(), named_claim.clone()),
        (reserved.clone(), stateful_set()),
        (stateful_set(), reserved),
    ] {
        let mut cluster = Cluster::with_data(api(&first), &[]);
        cluster.assert_rejects(
            &Caller::root(),
            api(&second),
            "would get an empty volume for its claim data-db-0",
        );
    }
}

#[test]
fn a_volume_that_comes_after_the_pods_of_its_claim_is_reported_as_unused() {
    let cluster = Cluster::with_data(api(&(claim("") + &database())), &["data"]);
    assert!(cluster.diagnostics(api(&volume("a", "1Gi"))).contains("stays unbound"));
    assert_eq!(cluster.diagnostics(api(&volume("a", "1Mi"))), "");
}

#[test]
fn a_storage_class_can_retain_the_data_of_its_claims() {
    for (policy, kept) in [("Retain", "data"), ("Delete", "")] {
        let class = object(
            "storage.k8s.io/v1",
            "StorageClass",
            "safe",
            &format!("provisioner: a, reclaimPolicy: {policy}"),
        );
        let mut cluster = Cluster::with_data(api(&class), &[]);
        cluster.write(api(&claim("storageClassName: safe")));
        cluster.report_copies(&["data"]);
        assert_eq!(cluster.column(VOLUME, "spec.persistentVolumeReclaimPolicy"), policy);

        cluster.write(deletion("StorageClass", "safe"));
        cluster.write(deletion(CLAIM, "data"));
        assert_eq!(cluster.storage(), ["", kept]);
    }
}
