//! The kinds of objects that rswarm knows.

use KindSupport::{Applied, Derived, Ignored, Rejected};

/// A kind of object, with its names in the API.
#[derive(Debug, PartialEq, Eq)]
pub struct Resource {
    /// The API group and version in which objects of this kind are stored.
    pub api_version: &'static str,
    /// The kind.
    pub kind: &'static str,
    /// The plural name used in URLs, such as `deployments`.
    pub plural: &'static str,
    /// The short name for kubectl, such as `deploy`; empty if there is none.
    pub short_name: &'static str,
    /// Whether objects of this kind belong to a namespace.
    pub is_namespaced: bool,
    /// Whether submitted objects of this kind are applied, ignored or rejected.
    pub handling: KindSupport,
}

/// Whether rswarm applies, ignores or rejects the submitted objects of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindSupport {
    /// The object is stored and translated to rswarm's model.
    Applied,
    /// The object is stored but has no effect, and the client gets this warning.
    Ignored(&'static str),
    /// The kind is read-only: its objects are derived from the cluster state and cannot be submitted.
    Derived,
    /// The object is rejected with this reason.
    Rejected(&'static str),
}

impl Resource {
    /// Looks up a resource by its kind.
    pub fn for_kind(kind: &str) -> Option<&'static Self> {
        ALL.iter().find(|resource| resource.kind == kind)
    }

    /// The API group; empty for the core group.
    pub fn group(&self) -> &'static str {
        group_of(self.api_version)
    }
}

/// The group in an `apiVersion`.
pub fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

type Text = &'static str;

const fn namespaced(
    api_version: Text,
    kind: Text,
    plural: Text,
    short_name: Text,
    handling: KindSupport,
) -> Resource {
    Resource { api_version, kind, plural, short_name, is_namespaced: true, handling }
}

const fn cluster_wide(
    api_version: Text,
    kind: Text,
    plural: Text,
    short_name: Text,
    handling: KindSupport,
) -> Resource {
    Resource { api_version, kind, plural, short_name, is_namespaced: false, handling }
}

const ADMISSION: &str = "admissionregistration.k8s.io/v1";
const CERT_MANAGER: &str = "cert-manager.io/v1";
const GATEWAY: &str = "gateway.networking.k8s.io/v1";
const MONITORING: &str = "monitoring.coreos.com/v1";
const NETWORKING: &str = "networking.k8s.io/v1";
const RBAC: &str = "rbac.authorization.k8s.io/v1";

const CERT_MANAGER_WARNING: &str =
    "the cluster orders the certificates of its routes itself; see `rswarm http update --help`";
const MONITORING_WARNING: &str = "rswarm runs no Prometheus operator; use its service discovery instead";
const RBAC_WARNING: &str = "only a RoleBinding to `view`, `edit` or `admin` grants access";
const GATEWAY_WARNING: &str = "the built-in gateway serves all routes";
const STORAGE_CLASS_WARNING: &str = "claims become volumes on a node's disk; only `reclaimPolicy` applies";
pub(crate) const NO_OPERATORS: &str = "rswarm does not support custom resources or operators";
const NO_WEBHOOKS: &str = "rswarm does not support admission webhooks";

/// Every Kubernetes resource that rswarm recognizes.
#[rustfmt::skip]
pub const ALL: &[Resource] = &[
    namespaced("v1", "Pod", "pods", "po", Applied),
    namespaced("v1", "Service", "services", "svc", Applied),
    namespaced("v1", "ConfigMap", "configmaps", "cm", Applied),
    namespaced("v1", "Secret", "secrets", "", Applied),
    namespaced("v1", "PersistentVolumeClaim", "persistentvolumeclaims", "pvc", Applied),
    cluster_wide("v1", "PersistentVolume", "persistentvolumes", "pv", Applied),
    cluster_wide("v1", "Namespace", "namespaces", "ns", Applied),
    namespaced("v1", "ResourceQuota", "resourcequotas", "quota", Applied),
    namespaced("v1", "LimitRange", "limitranges", "limits", Applied),
    namespaced("v1", "ServiceAccount", "serviceaccounts", "sa", Applied),
    namespaced("v1", "ReplicationController", "replicationcontrollers", "rc", Applied),
    cluster_wide("v1", "Node", "nodes", "no", Derived),
    namespaced("v1", "Event", "events", "ev", Derived),
    namespaced("v1", "Endpoints", "endpoints", "ep", Applied),
    namespaced("apps/v1", "Deployment", "deployments", "deploy", Applied),
    namespaced("apps/v1", "StatefulSet", "statefulsets", "sts", Applied),
    namespaced("apps/v1", "DaemonSet", "daemonsets", "ds", Applied),
    namespaced("apps/v1", "ReplicaSet", "replicasets", "rs", Applied),
    namespaced("apps/v1", "ControllerRevision", "controllerrevisions", "", Derived),
    namespaced("batch/v1", "Job", "jobs", "", Applied),
    namespaced("batch/v1", "CronJob", "cronjobs", "cj", Applied),
    namespaced("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", "hpa", Applied),
    namespaced("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", "pdb", Applied),
    namespaced("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", "", Applied),
    namespaced("coordination.k8s.io/v1", "Lease", "leases", "", Applied),
    namespaced(NETWORKING, "Ingress", "ingresses", "ing", Applied),
    namespaced(NETWORKING, "NetworkPolicy", "networkpolicies", "netpol", Applied),
    cluster_wide(NETWORKING, "IngressClass", "ingressclasses", "", Ignored(GATEWAY_WARNING)),
    namespaced(GATEWAY, "HTTPRoute", "httproutes", "", Applied),
    namespaced(GATEWAY, "Gateway", "gateways", "gtw", Ignored(GATEWAY_WARNING)),
    cluster_wide(GATEWAY, "GatewayClass", "gatewayclasses", "gc", Ignored(GATEWAY_WARNING)),
    namespaced(RBAC, "Role", "roles", "", Ignored(RBAC_WARNING)),
    namespaced(RBAC, "RoleBinding", "rolebindings", "", Applied),
    cluster_wide(RBAC, "ClusterRole", "clusterroles", "", Ignored(RBAC_WARNING)),
    cluster_wide(RBAC, "ClusterRoleBinding", "clusterrolebindings", "", Ignored(RBAC_WARNING)),
    cluster_wide("storage.k8s.io/v1", "StorageClass", "storageclasses", "sc", Ignored(STORAGE_CLASS_WARNING)),
    cluster_wide("scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", "pc", Applied),
    namespaced(MONITORING, "ServiceMonitor", "servicemonitors", "", Ignored(MONITORING_WARNING)),
    namespaced(MONITORING, "PodMonitor", "podmonitors", "", Ignored(MONITORING_WARNING)),
    namespaced(MONITORING, "PrometheusRule", "prometheusrules", "", Ignored(MONITORING_WARNING)),
    namespaced(CERT_MANAGER, "Certificate", "certificates", "cert", Ignored(CERT_MANAGER_WARNING)),
    namespaced(CERT_MANAGER, "Issuer", "issuers", "", Ignored(CERT_MANAGER_WARNING)),
    cluster_wide(CERT_MANAGER, "ClusterIssuer", "clusterissuers", "", Ignored(CERT_MANAGER_WARNING)),
    cluster_wide("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions", "crd", Rejected(NO_OPERATORS)),
    cluster_wide(ADMISSION, "MutatingWebhookConfiguration", "mutatingwebhookconfigurations", "", Rejected(NO_WEBHOOKS)),
    cluster_wide(ADMISSION, "ValidatingWebhookConfiguration", "validatingwebhookconfigurations", "", Rejected(NO_WEBHOOKS)),
];
