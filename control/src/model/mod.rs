//! The cluster's objects. They are plain data, and their methods never look up other objects.

mod access;
mod account;
mod alert;
mod api_socket;
mod audit;
mod autoscale;
mod backup;
mod certificate;
mod cluster;
mod cluster_volume;
mod constraint;
mod container;
mod container_group;
mod cron;
mod declaration;
mod dependency;
mod endpoint;
mod file_object;
mod generic;
mod health;
pub(crate) mod history;
mod holds;
mod http;
mod identity;
mod image_volumes;
pub mod legacy;
mod manifest;
pub(crate) mod matching;
mod name;
mod named_endpoint;
mod namespace;
mod network;
mod node;
mod object_ref;
mod placement;
mod pod_options;
pub(crate) mod problem_kind;
mod profile;
mod rollout;
mod schedule;
mod scheduling;
mod service;
mod set;
mod signal;
mod source;
mod spelling;
mod stop;
mod stop_grace;
mod strategy;
mod strategy_update;
mod subnet;
mod subset;
mod sync;
mod task;
mod task_reason;
mod transition;
mod update;
mod upload;
mod volume;

pub use access::{Allow, ParseAllowError};
pub use account::*;
pub use alert::*;
pub use api_socket::*;
pub use audit::AuditRecord;
pub use autoscale::{Autoscale, AutoscalePolicy, ScaleDecision};
pub use backup::{
    BackupPolicy, BackupRepository, BackupResult, BackupRun, BackupSpec, BackupVerification, Consistency,
    Retention, StoredSnapshot,
};
pub use certificate::{ACME_LABEL, Acme, CertificateOrder, ChallengeResponse, HostCertificate, OrderFailure};
pub use cluster::{Cluster, JoinTokens, Rotation, SecretString, Settings};
pub use cluster_volume::{
    CopyLocation, DiskCounter, MoveStage, StaleCopy, Volume, VolumeCopy, VolumeKind, VolumeMove,
    VolumeOrigin, VolumeReport, VolumeScope, VolumeState,
};
pub use constraint::{Constraint, ConstraintKey, ConstraintOp, ParseConstraintError};
pub use container::{
    Bounds, ContainerSpec, EnvVar, IoBound, Mount, Propagation, Resources, RestartCondition, Swap,
};
pub use container::{OnNodeLoss, RestartPolicy, TaskResources, TaskSpec};
pub use container_group::*;
pub use cron::{CronJob, CronRun, CronRunState, CronSpec, Overlap};
pub use declaration::{
    ComposeProject, Declaration, ONE_OFF_SERVICE_LABEL, ONE_OFF_STACK_LABEL, STACK_LABEL, stack_label,
};
pub use dependency::{Condition, Dependencies, dependency_order, find_cycle_through};
pub use endpoint::{Endpoint, EndpointMode, EndpointSpec, PortMode, PortSpec, Protocol, PublishedPort};
pub use file_object::{
    CERTIFICATE_LABEL, FileObject, FileObjectKind, FileObjectVersion, FileReference, OnChange, Payload,
    RedactedBytes,
};
pub use generic::{
    GenericResource, GenericResourceRequest, GenericResources, ParseGenericResourceError, ResourceClaims,
    format_generic_resources, parse_node_resources,
};
pub use health::{GrpcProbe, Health, HealthCheck, HealthSpec, HealthTest, HttpProbe, Probe, Readiness};
pub use history::{Reversal, RevisionCause, RevisionOutcome, RevisionRecord};
pub use holds::{Activity, RestoreHolds};
pub use http::{
    EXPOSE_LABEL, HttpReference, HttpRoute, HttpSettings, InternalCa, ParseHttpRouteError, auth_host,
};
pub use identity::{AccessRole, Grant, Identity, IdentityKind};
pub use image_volumes::{image_volume_paths, is_generated_volume_name};
pub use manifest::{Manifest, TemplateRevision};
pub use name::*;
pub use named_endpoint::{EndpointKind, InvalidEndpoint, NamedEndpoint, PoolRole};
pub use namespace::*;
pub use network::{CLUSTER_NETWORK, HOST_NETWORK, Network};
pub use node::{Availability, Description, HTTP_LABEL, Node, NodeCondition, NodeStatus, Role};
pub use object_ref::{Done, ObjectKind, ObjectRef};
pub(crate) use placement::canonical_arch;
pub use placement::{
    Affinity, AffinityRule, Effect, ParsePlacementError, Placement, PlacementPreference, PlacementStrategy,
    Platform,
};
pub use placement::{SkewLimit, Taint, Toleration, WEIGHT_MAX};
pub use pod_options::{FieldFile, LifecycleHook, ScratchMount, TaskField, is_subpath};
pub use profile::{
    Device, DnsConfig, HOST_GATEWAY_ADDR, LOG_DRIVERS, LogDriver, RuntimeOptions, Seccomp, Ulimit, Userns,
    is_namespaced, parse_cdi_name,
};
pub use rollout::{PendingSpec, ReleaseOutcome, Rollout};
pub use rswarm_routes::{AddressBlock, GatewaySettings, LabelSettings};
pub use schedule::Schedule;
pub use scheduling::{PRIORITY_CRITICAL, PRIORITY_DEFAULT, PRIORITY_MAX, Scheduling};
pub use service::{Mode, Rebalance, Revision, Service, ServiceSpec};
pub use set::{DeclaredService, DeclaredSet, FileObjectSpec, Joined, NetworkSpec, Release};
pub use signal::signal_number;
pub use source::Source;
pub use spelling::Spelling;
pub use stop::Stop;
pub use strategy::*;
pub use subnet::{ParseSubnetError, Subnet};
pub use subset::{InvalidSelector, SlotSelector, TEMPLATE_HASH_LABEL, TaskSelector, TaskSubset};
pub use sync::*;
pub use task::{Desired, Observed, Slot, Task, TaskStatus};
pub use task_reason::{PendingReason, TaskReason};
pub use transition::{Actor, Step, Transition};
pub use update::{FailureAction, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus};
pub use upload::{OnConflict, Upload};
pub use volume::{FileSystem, VOLUMES_MAX, VolumeSpec, is_volume_name};

use crate::time::Timestamp;
use std::collections::BTreeMap;

/// Calls the macro `$use` with the declaration of each stored type, see `declare.rs`.
#[macro_export]
macro_rules! each_declared {
    ($use:ident) => {
        $crate::each_declared! { $use:
            Acme Actor AffinityRule Allow RequestResult ApiSocket Availability Bounds CertificateOrder
            ChallengeResponse Change Cluster Condition ContainerSpec FileObject FileReference FileObjectKind FileObjectSpec
            FileObjectVersion Declaration DeclaredService DeclaredSet Description Desired Device DnsConfig
            Endpoint EndpointMode EndpointSpec EnvVar FailureAction PlacementStrategy Health HealthCheck HealthSpec
            HealthTest HostCertificate HttpProbe HttpRoute IoBound JoinTokens Joined LogDriver Meta Mode Mount
            Network NetworkSpec NewTask Node NodeCondition NodeStatus Observed OnChange OnNodeLoss OrderFailure Payload
            Placement Platform PortMode PortSpec Probe RuntimeOptions Propagation Protocol PublishedPort Readiness
            Rebalance Release Report Resources RestartCondition RestartPolicy Revision Role Rollback Rotation
            Scheduling Seccomp Service ServiceSpec Settings Slot Step Swap Task TaskResources TaskSpec TaskStatus
            Transition Ulimit UpdateConfig UpdateOrder UpdateState UpdateStatus Userns VolumeSpec
            OnConflict Upload PendingSpec ReleaseOutcome Rollout Stop HttpSettings InternalCa Spelling
            ComposeProject CopyLocation MoveStage StaleCopy Volume VolumeCopy VolumeKind VolumeMove VolumeOrigin
            Reversal RevisionCause RevisionOutcome RevisionRecord RestoreHolds
            DiskCounter VolumeReport VolumeScope VolumeState PendingReason TaskReason
            Canary CanaryConfig CanaryPhase RolloutStrategy SkewLimit SlotOrdering StableRevision UpdateOptions
            Schedule CronJob CronRun CronRunState CronSpec Overlap
            FieldFile GrpcProbe LifecycleHook ScratchMount TaskField
            Manifest TaskSubset TemplateRevision
            Autoscale AutoscalePolicy ScaleDecision
            BackupPolicy BackupRepository
            BackupResult BackupRun BackupSpec BackupVerification Consistency Retention StoredSnapshot
            ContainerResources ContainerRole ContainerState ContainerStatus
            AccessRole Grant Identity IdentityKind AuditRecord
            Account AccessSettings HashedToken LoginSession OidcClient OidcSettings
            GitSync SyncSpec SyncSecrets SyncCommit SyncedStack SyncDeadline SyncState
            AlertEvent AlertOutbox AlertReceiver AlertSilence ReceiverSpec Severity WebhookFormat
            Namespace AdmissionPolicy TaskDefaults
        }
    };
    ($use:ident: $($type:ident)+) => { $($crate::$type!($use);)+ };
}

// Protobuf stores most of these types as a single string, which a daemon either parses fully or rejects.
values!(Affinity, Constraint, PlacementPreference, SecretString, GenericResource, Subnet, Taint, Toleration);
values!(with default: GatewaySettings);
values!(LabelSettings);

/// Labels, as users write them.
pub type Labels = BTreeMap<String, String>;

declare! {
    /// The metadata of every object.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Meta [level 1] [wire Meta, or default] [json "Meta"] {
        /// The object's number in the order of creation.
        pub number: u64 [json elsewhere],
        /// Index of the log entry that last changed the object.
        pub version: u64 [json always "Version" by version],
        /// When the object was created.
        pub created_at: Timestamp [wire created_at_ms] [json always "CreatedAt"],
        /// When the object last changed.
        pub updated_at: Timestamp [wire updated_at_ms] [json always "UpdatedAt"],
    }
}
