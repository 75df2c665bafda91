//! ResourceQuotas and Pod Security Standards.

use super::*;

const HARDENED: &str = "securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}, \
    containers: [{name: app, image: app, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]";

fn with_quota(hard: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.write(api(&object("v1", "ResourceQuota", "all", &format!("spec: {{hard: {{{hard}}}}}"))));
    cluster
}

fn with_resources(name: &str, resources: &str) -> String {
    deployment(name, &format!("containers: [{{name: app, image: app, resources: {{{resources}}}}}]"))
}

fn labeled(label: &str) -> Write {
    api(&object("v1", "Namespace", &format!("default, labels: {{pod-security.kubernetes.io/{label}}}"), ""))
}

#[test]
fn quotas_on_requests_and_on_limits_are_separate() {
    for (name, small, large, total) in [("memory", "64Mi", "512Mi", "1Gi"), ("cpu", "100m", "500m", "1")] {
        let mut cluster = with_quota(&format!("requests.{name}: {large}, limits.{name}: '{total}'"));
        let requests = format!("requests: {{{name}: {small}}}");
        let resources = format!("{requests}, limits: {{{name}: {large}}}");
        cluster.assert_rejects(
            &Caller::root(),
            api(&with_resources("web", &requests)),
            &format!("no {name} limit"),
        );
        cluster.write(api(&with_resources("web", &resources)));
        assert!(cluster.column("ResourceQuota", "status.used").contains(&format!("limits.{name}:{total},")));
        cluster.assert_rejects(
            &Caller::root(),
            api(&with_resources("db", &resources)),
            &format!("{name}-limits quota"),
        );
    }
}

#[test]
fn a_quota_counts_what_manifests_declare() {
    let claim =
        "spec: {storageClassName: fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
    let set = deployment("NAME", PLAIN).replace("Deployment", "StatefulSet").replace(
        "replicas: 2",
        &format!("replicas: 2, volumeClaimTemplates: [{{metadata: {{name: data}}, {claim}}}]"),
    );
    let service = |kind: &str| {
        object("v1", "Service", "NAME", &format!("spec: {{type: {kind}, ports: [{{port: 80}}]}}"))
    };
    for (key, limit, yaml) in [
        ("configmaps", "1", object("v1", "ConfigMap", "NAME", "")),
        ("secrets", "1", object("v1", "Secret", "NAME", "stringData: {a: x, b: x}")),
        ("services", "1", service("ClusterIP")),
        ("services.nodeports", "1", service("NodePort")),
        ("services.loadbalancers", "1", service("LoadBalancer")),
        ("count/deployments.apps", "1", deployment("NAME", PLAIN)),
        ("requests.storage", "1Gi", object("v1", "PersistentVolumeClaim", "NAME", claim)),
        ("fast.storageclass.storage.k8s.io/requests.storage", "2Gi", set.clone()),
        ("persistentvolumeclaims", "2", set),
        ("limits.ephemeral-storage", "2Gi", with_resources("NAME", "limits: {ephemeral-storage: 1Gi}")),
    ] {
        let mut cluster = with_quota(&format!("{key}: '{limit}'"));
        cluster.write(api(&yaml.replace("NAME", "one")));
        assert_eq!(cluster.column("ResourceQuota", "status.used"), format!("{{{key}:{limit}}}"));
        cluster.assert_rejects(&Caller::root(), api(&yaml.replace("NAME", "two")), "exceeded quota: all");
        cluster.write(api(&object("v1", "ResourceQuota", "all", &format!("spec: {{hard: {{{key}: '0'}}}}"))));
        cluster.write(api(&yaml.replace("NAME", "one")));
    }
}

#[test]
fn a_quota_that_cannot_be_enforced_is_rejected() {
    for key in ["count/events", "limits.pods", "memroy", "fast.storageclass.storage.k8s.io/pods"] {
        let quota = object("v1", "ResourceQuota", "all", &format!("spec: {{hard: {{{key}: '1'}}}}"));
        Cluster::new().assert_rejects(&Caller::root(), api(&quota), "cannot enforce");
    }
}

#[test]
fn each_standard_rejects_the_fields_that_it_forbids() {
    let pod = |fields: &str| format!("{fields}, {HARDENED}");
    let container = |fields: &str| HARDENED.replace("image: app", &format!("image: app, {fields}"));
    let own = |fields: &str| HARDENED.replace("allowPriv", &format!("{fields}, allowPriv"));
    let adding = |name: &str| HARDENED.replace("drop:", &format!("add: [{name}], drop:"));
    let sysctl =
        HARDENED.replace("runAsNonRoot", "sysctls: [{name: net.core.somaxconn, value: '9'}], runAsNonRoot");
    let init = "initContainers: [{name: init, image: app, securityContext: {privileged: true}}]";
    for (spec, field, breaks_baseline) in [
        (pod("hostNetwork: true"), "hostNetwork", true),
        (pod("hostPID: true"), "hostPID", true),
        (pod("volumes: [{name: a, hostPath: {path: /}}]"), "hostPath", true),
        (pod(init), "privileged", true),
        (container("ports: [{containerPort: 80, hostPort: 8080}]"), "hostPort", true),
        (own("seccompProfile: {type: Unconfined}"), "seccompProfile.type", true),
        (own("appArmorProfile: {type: Unconfined}"), "appArmorProfile.type", true),
        (own("seLinuxOptions: {type: spc_t}"), "seLinuxOptions.type", true),
        (own("procMount: Unmasked"), "procMount", true),
        (adding("NET_RAW"), "add[0]", true),
        (sysctl, "sysctls[0].name", true),
        (adding("CHOWN"), "capabilities.add", false),
        (pod("volumes: [{name: a, nfs: {server: 127.0.0.1, path: /}}]"), "nfs", false),
        (own("runAsUser: 0"), "runAsUser", false),
        (own("runAsNonRoot: false"), "runAsNonRoot", false),
        (HARDENED.replace("runAsNonRoot: true, ", ""), "runAsNonRoot", false),
        (HARDENED.replace(", seccompProfile: {type: RuntimeDefault}", ""), "seccompProfile", false),
        (HARDENED.replace("allowPrivilegeEscalation: false, ", ""), "allowPrivilegeEscalation", false),
        (HARDENED.replace("[ALL]", "[KILL]"), "capabilities.drop", false),
    ] {
        for (level, is_rejected) in
            [("privileged", false), ("baseline", breaks_baseline), ("restricted", true)]
        {
            let mut cluster = Cluster::new();
            cluster.write(labeled(&format!("enforce: {level}")));
            cluster.write(api(&deployment("good", HARDENED)));
            let write = api(&deployment("web", &spec));
            if is_rejected {
                cluster.assert_rejects(
                    &Caller::root(),
                    write,
                    &format!("{field}: violates PodSecurity \"{level}"),
                );
            } else {
                assert!(!cluster.diagnostics(write).contains("PodSecurity"), "{level}: {spec}");
            }
        }
    }
}

#[test]
fn labels_select_the_mode_and_the_version() {
    let mut cluster = Cluster::new();
    let web = api(&deployment("web", &HARDENED.replace("[ALL]", "[KILL]")));
    for label in ["enforce: strict", "enforce-version: '1.30'", "enforced: baseline"] {
        cluster.assert_rejects(&Caller::root(), labeled(label), "pod-security.kubernetes.io/enforce");
    }
    cluster.write(labeled("enforce: restricted, pod-security.kubernetes.io/enforce-version: v1.21"));
    assert!(!cluster.diagnostics(web.clone()).contains("PodSecurity"));
    cluster.write(labeled("warn: restricted"));
    assert!(cluster.diagnostics(web.clone()).contains("would violate PodSecurity \"restricted:latest\""));
    cluster.write(web);
}

#[test]
fn a_new_label_stops_no_workload_but_lets_none_start_or_grow() {
    let mut cluster = Cluster::new();
    let web = deployment("web", PLAIN);
    cluster.write(api(&(web.clone() + &deployment("waiting", CONSUMER))));
    assert!(cluster.diagnostics(labeled("enforce: restricted")).contains("keeps running"));
    cluster.write(labeled("enforce: restricted"));
    cluster.write(api(&config_map("one")));
    assert_eq!(cluster.state.services().count(), 1);
    for (old, new) in [("replicas: 2", "replicas: 3"), ("image: app", "image: new")] {
        cluster.assert_rejects(&Caller::root(), api(&web.replace(old, new)), "violates");
    }
    cluster.write(api(&web.replace("replicas: 2", "replicas: 1")));
    assert_eq!(cluster.service("web").spec.mode.replicas(), Some(1));
    cluster.write(labeled("enforce: baseline"));
    assert_eq!(cluster.state.services().count(), 2);
}
