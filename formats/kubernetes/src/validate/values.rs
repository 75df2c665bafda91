//! Validation rules for individual fields.

use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use crate::quantity::number_or_percentage;

const LABEL_HELP: &str =
    "use at most 63 lowercase letters, digits and `-`, with a letter or digit at each end";
const SUBDOMAIN_HELP: &str =
    "use at most 253 lowercase letters, digits, `-` and `.`, with a letter or digit at each end";
const VALUE_HELP: &str =
    "use at most 63 letters, digits, `-`, `_` and `.`, with a letter or digit at each end";
const ANNOTATION_BYTES_MAX: usize = 256 << 10;

pub(super) fn check_name(object: &Object, diagnostics: &mut Diagnostics) {
    let name = object.name();
    let (is_valid, help) = match object.kind() {
        _ if name.is_empty() => (false, "a name is required"),
        "Role" | "RoleBinding" | "ClusterRole" | "ClusterRoleBinding" => {
            let is_valid =
                name.len() <= 253 && name.bytes().all(|c| c.is_ascii_graphic() && !b"/%".contains(&c));
            (is_valid, "use at most 253 printable characters other than `/` and `%`")
        }
        "CronJob" if name.len() > 52 => (false, "use at most 52 characters"),
        "Service" | "Namespace" | "StatefulSet" => (is_dns_label(name), LABEL_HELP),
        _ => (is_subdomain(name), SUBDOMAIN_HELP),
    };
    if !is_valid {
        diagnostics.error(&object.at("metadata.name"), format!("invalid name: {help}"));
    }
}

pub(super) fn check(type_name: &str, name: &str, field: &Field<'_>, diagnostics: &mut Diagnostics) {
    if let Some(choices) = allowed_values(type_name, name) {
        let values = if field.is_array() { field.list() } else { vec![field.clone()] };
        for value in
            values.iter().filter(|it| !it.text().is_empty() && choices.split(' ').all(|c| c != it.text()))
        {
            diagnostics.error(
                value,
                format!(
                    "unsupported value `{}`; expected one of {}",
                    value.text(),
                    choices.replace(' ', ", ")
                ),
            );
        }
    }
    if let Some((number, (min, max))) = field.as_i64().zip(allowed_range(name))
        && !(min..=max).contains(&number)
    {
        diagnostics.error(field, format!("must be between {min} and {max}"));
    }
    let text = field.text();
    let problem = match (type_name, name) {
        ("ObjectMeta", "labels" | "annotations")
        | (_, "matchLabels" | "nodeSelector")
        | ("ServiceSpec", "selector") => {
            return check_labels(field, name == "annotations", diagnostics);
        }
        ("ConfigMap" | "Secret", "data" | "binaryData") => return check_keys(field, diagnostics),
        ("Container" | "Volume" | "ServicePort", "name")
        | ("ObjectMeta", "namespace")
        | ("PodSpec", "hostname" | "subdomain")
            if !is_dns_label(text) =>
        {
            LABEL_HELP
        }
        ("ContainerPort", "name") if text.len() > 15 || !is_dns_label(text) => {
            "use at most 15 lowercase letters, digits and `-`"
        }
        ("IngressRule", "host") if !is_subdomain(text.strip_prefix("*.").unwrap_or(text)) => SUBDOMAIN_HELP,
        ("EnvVar", "name") if text.is_empty() || text.contains('=') => "must not be empty or contain `=`",
        ("VolumeMount", "subPath" | "subPathExpr") | ("KeyToPath" | "DownwardAPIVolumeFile", "path")
            if text.starts_with('/') || text.split('/').any(|part| part == "..") =>
        {
            "must be a relative path without `..`"
        }
        (_, "maxSurge" | "maxUnavailable" | "minAvailable")
            if number_or_percentage(field, 1, true).is_none() =>
        {
            "expected a number or a percentage such as 25%"
        }
        _ => return,
    };
    diagnostics.error(field, format!("invalid value: {problem}"));
}

pub(crate) fn allowed_values(type_name: &str, field: &str) -> Option<&'static str> {
    Some(match (type_name, field) {
        (_, "imagePullPolicy") => "Always IfNotPresent Never",
        (_, "restartPolicy") if type_name != "ContainerResizePolicy" => "Always OnFailure Never",
        (_, "dnsPolicy") => "ClusterFirst ClusterFirstWithHostNet Default None",
        (_, "preemptionPolicy") => "PreemptLowerPriority Never",
        (_, "terminationMessagePolicy") => "File FallbackToLogsOnError",
        (_, "accessModes") => "ReadWriteOnce ReadOnlyMany ReadWriteMany ReadWriteOncePod",
        (_, "concurrencyPolicy") => "Allow Forbid Replace",
        (_, "completionMode") => "NonIndexed Indexed",
        (_, "podManagementPolicy") => "OrderedReady Parallel",
        (_, "pathType") => "Exact Prefix ImplementationSpecific",
        (_, "policyTypes") => "Ingress Egress",
        (_, "sessionAffinity") => "None ClientIP",
        (_, "externalTrafficPolicy" | "internalTrafficPolicy") => "Cluster Local",
        (_, "whenUnsatisfiable") => "DoNotSchedule ScheduleAnyway",
        (_, "podReplacementPolicy") => "TerminatingOrFailed Failed",
        (_, "fsGroupChangePolicy") => "OnRootMismatch Always",
        (_, "supplementalGroupsPolicy") => "Merge Strict",
        (_, "procMount") => "Default Unmasked",
        (_, "mountPropagation") => "None HostToContainer Bidirectional",
        (_, "recursiveReadOnly") => "Disabled IfPossible Enabled",
        (_, "volumeMode") => "Filesystem Block",
        (_, "persistentVolumeReclaimPolicy") => "Retain Delete Recycle",
        (_, "selectPolicy") => "Max Min Disabled",
        (_, "ipFamilies") => "IPv4 IPv6",
        (_, "ipFamilyPolicy") => "SingleStack PreferDualStack RequireDualStack",
        (_, "addressType") => "IPv4 IPv6 FQDN",
        (_, "whenDeleted" | "whenScaled") => "Retain Delete",
        ("ContainerPort" | "ServicePort" | "NetworkPolicyPort", "protocol") => "TCP UDP SCTP",
        ("HostPathVolumeSource", "type") => {
            "DirectoryOrCreate Directory FileOrCreate File Socket CharDevice BlockDevice"
        }
        ("SeccompProfile" | "AppArmorProfile", "type") => "RuntimeDefault Unconfined Localhost",
        ("MetricSpec", "type") => "Resource ContainerResource Pods Object External",
        ("MetricTarget", "type") => "Utilization AverageValue Value",
        ("HTTPPathMatch", "type") => "PathPrefix Exact RegularExpression",
        ("HTTPPathModifier", "type") => "ReplacePrefixMatch ReplaceFullPath",
        ("HTTPGetAction", "scheme") => "HTTP HTTPS",
        ("ServiceSpec", "type") => "ClusterIP NodePort LoadBalancer ExternalName",
        ("DeploymentStrategy", "type") => "RollingUpdate Recreate",
        ("DaemonSetUpdateStrategy" | "StatefulSetUpdateStrategy", "type") => "RollingUpdate OnDelete",
        ("LabelSelectorRequirement", "operator") => "In NotIn Exists DoesNotExist",
        ("NodeSelectorRequirement", "operator") => "In NotIn Exists DoesNotExist Gt Lt",
        ("Toleration", "operator") => "Equal Exists",
        ("Toleration", "effect") => "NoSchedule PreferNoSchedule NoExecute",
        ("Subject", "kind") => "User Group ServiceAccount",
        ("RoleRef", "kind") => "Role ClusterRole",
        _ => return None,
    })
}

fn allowed_range(field: &str) -> Option<(i64, i64)> {
    const MAX: i64 = i32::MAX as i64;
    Some(match field {
        "port" | "containerPort" | "hostPort" | "targetPort" | "endPort" | "number" => (1, 65_535),
        "nodePort" => (30_000, 32_767),
        "mode" | "defaultMode" => (0, 0o777),
        "minReplicas" | "maxReplicas" | "averageUtilization" | "maxSkew" | "activeDeadlineSeconds" => {
            (1, MAX)
        }
        "replicas" | "completions" | "parallelism" | "partition" | "runAsUser" | "runAsGroup" | "fsGroup" => {
            (0, MAX)
        }
        _ if ["Seconds", "Threshold", "Limit"].iter().any(|suffix| field.ends_with(suffix))
            && field != "sizeLimit" =>
        {
            (0, MAX)
        }
        _ => return None,
    })
}

fn check_labels(labels: &Field<'_>, are_annotations: bool, diagnostics: &mut Diagnostics) {
    for (key, value) in labels.map() {
        let (prefix, name) = key.split_once('/').unwrap_or(("none", key));
        if !is_subdomain(&prefix.to_ascii_lowercase()) || !is_label_value(name) {
            diagnostics.error(&value, format!("invalid key: after an optional `DOMAIN/`, {VALUE_HELP}"));
        } else if !are_annotations && !value.text().is_empty() && !is_label_value(value.text()) {
            diagnostics.error(&value, format!("invalid value: {VALUE_HELP}"));
        }
    }
    if labels.entries().map(|(key, value)| key.len() + value.text().len()).sum::<usize>()
        > ANNOTATION_BYTES_MAX
    {
        diagnostics.error(labels, format!("must not exceed {ANNOTATION_BYTES_MAX} bytes"));
    }
}

fn check_keys(data: &Field<'_>, diagnostics: &mut Diagnostics) {
    for (key, value) in data.map() {
        if !(1..=253).contains(&key.len())
            || !key.chars().all(is_key_character)
            || key == "."
            || key.starts_with("..")
        {
            diagnostics.error(&value, "invalid key: use at most 253 letters, digits, `-`, `_` and `.`");
        }
    }
}

fn is_key_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

fn is_valid_token(text: &str, is_allowed: impl Fn(char) -> bool) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_edge) && text.ends_with(is_edge) && text.chars().all(is_allowed)
}

fn is_label_value(text: &str) -> bool {
    text.len() <= 63 && is_valid_token(text, is_key_character)
}

fn is_subdomain(text: &str) -> bool {
    text.len() <= 253
        && text.split('.').all(|part| is_valid_token(part, |c| matches!(c, 'a'..='z' | '0'..='9' | '-')))
}

fn is_dns_label(text: &str) -> bool {
    text.len() <= 63 && !text.contains('.') && is_subdomain(text)
}
