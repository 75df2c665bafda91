//! The supported fields of pods, and of the objects that they refer to.

use crate::support::{Support, applied, rejected, warned, whole};

const DRIVERS: &str = "awsElasticBlockStore azureDisk azureFile cephfs cinder csi fc flexVolume flocker \
    gcePersistentDisk glusterfs iscsi photonPersistentDisk portworxVolume quobyte rbd scaleIO storageos vsphereVolume";
const NO_DRIVERS: &str =
    "rswarm has no storage drivers; use a plain claim, `nfs`, or a `hostPath` where the storage is mounted";

pub(crate) const FIELDS: &[Support] = &[
    applied("PodSpec", "containers initContainers volumes securityContext terminationGracePeriodSeconds"),
    applied("PodSpec", "hostNetwork hostPID hostIPC hostUsers shareProcessNamespace enableServiceLinks"),
    applied("PodSpec", "hostname hostnameOverride subdomain setHostnameAsFQDN dnsPolicy"),
    applied("PodSpec", "serviceAccount serviceAccountName automountServiceAccountToken"),
    whole("PodSpec", "dnsConfig hostAliases imagePullSecrets os"),
    warned("PodSpec", "readinessGates", "only the containers' probes decide readiness"),
    warned("PodSpec", "overhead", "only the containers' requests are reserved"),
    rejected("PodSpec", "runtimeClassName", "each node's configuration sets its runtime; use a nodeSelector"),
    rejected("PodSpec", "resources", "limits apply to containers; set them there"),
    rejected("PodSpec", "ephemeralContainers", "containers cannot join a running pod; use `kubectl exec`"),
    applied(
        "Container",
        "name image imagePullPolicy command args workingDir env resources restartPolicy stdin tty",
    ),
    applied("Container", "volumeMounts securityContext livenessProbe readinessProbe startupProbe"),
    applied("Container", "terminationMessagePath terminationMessagePolicy"),
    whole("Container", "ports envFrom lifecycle"),
    warned("Container", "stdinOnce", "standard input stays open for later clients"),
    warned("Container", "resizePolicy", "changed resources replace the pod"),
    rejected("Container", "volumeDevices", "volumes are file systems; use volumeMounts"),
    applied("EnvVar", "name value valueFrom"),
    whole("EnvVarSource", "fieldRef resourceFieldRef configMapKeyRef secretKeyRef"),
    whole("ResourceRequirements", "limits requests"),
    whole("Probe", "exec httpGet tcpSocket grpc"),
    applied("Probe", "initialDelaySeconds periodSeconds timeoutSeconds successThreshold failureThreshold"),
    warned("Probe", "terminationGracePeriodSeconds", "the pod's grace period applies"),
    applied("PodSecurityContext", "runAsUser runAsGroup runAsNonRoot fsGroup fsGroupChangePolicy"),
    applied("PodSecurityContext", "supplementalGroups supplementalGroupsPolicy"),
    whole("PodSecurityContext", "sysctls seccompProfile appArmorProfile seLinuxOptions"),
    warned("PodSecurityContext", "windowsOptions", "has no effect on Linux"),
    warned("PodSecurityContext", "seLinuxChangePolicy", "volumes are never relabeled"),
    applied("SecurityContext", "runAsUser runAsGroup runAsNonRoot privileged allowPrivilegeEscalation"),
    applied("SecurityContext", "readOnlyRootFilesystem procMount"),
    whole("SecurityContext", "capabilities seccompProfile appArmorProfile seLinuxOptions"),
    warned("SecurityContext", "windowsOptions", "has no effect on Linux"),
    applied("VolumeMount", "name mountPath readOnly recursiveReadOnly subPath subPathExpr mountPropagation"),
    applied("Volume", "name projected ephemeral"),
    whole("Volume", "emptyDir hostPath nfs persistentVolumeClaim configMap secret downwardAPI"),
    rejected("Volume", DRIVERS, NO_DRIVERS),
    rejected("Volume", "gitRepo image", "copy the files into an emptyDir with an init container instead"),
    applied("ProjectedVolumeSource", "sources defaultMode"),
    whole("VolumeProjection", "configMap secret downwardAPI"),
    warned("VolumeProjection", "serviceAccountToken", "pods get no token, so the file is missing"),
    applied("EphemeralVolumeSource", "volumeClaimTemplate"),
    applied("PersistentVolumeClaimTemplate", "metadata spec"),
    applied("PersistentVolumeClaim", "apiVersion kind metadata spec status"),
    whole("PersistentVolumeClaimSpec", "accessModes selector storageClassName volumeMode volumeName"),
    warned(
        "PersistentVolumeClaimSpec",
        "resources",
        "the size is neither reserved nor enforced; the volume can fill its disk",
    ),
    warned("PersistentVolumeClaimSpec", "volumeAttributesClassName", "volumes have no attribute classes"),
    rejected(
        "PersistentVolumeClaimSpec",
        "dataSource dataSourceRef",
        "fill the volume with `rswarm volume restore` instead",
    ),
    whole(
        "PersistentVolumeSpec",
        "hostPath local nfs mountOptions nodeAffinity claimRef capacity accessModes",
    ),
    applied("PersistentVolumeSpec", "storageClassName volumeMode persistentVolumeReclaimPolicy"),
    rejected("PersistentVolumeSpec", DRIVERS, NO_DRIVERS),
    whole("ConfigMap", "data binaryData immutable"),
    whole("Secret", "data stringData type immutable"),
    whole("ServiceAccount", "imagePullSecrets automountServiceAccountToken"),
    warned("ServiceAccount", "secrets", "pods get no token"),
];
