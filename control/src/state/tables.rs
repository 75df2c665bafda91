//! The kinds of objects in the state, one per row. Each row generates the kind's table, its iterator, its part of a
//! snapshot in memory and on disk, and its values in property tests.

/// Lists the kinds for the macro `$use`, in the order in which a snapshot is written and restored.
///
/// Each row has the table's name, its key type, its [declared](crate::each_declared) object type, and annotations:
///
/// - `record`: its `oneof` variant of `Record` in `store.proto`, unless it has a custom encoding;
/// - either `key`, the field that is the object's key, or `put`, the method that stores and indexes an object.
#[macro_export]
macro_rules! each_table {
    ($use:ident) => {
        $use! {
            /// All nodes, by id.
            nodes: NodeId => Node [record Node] [key id],
            /// All networks, by id.
            networks: NetworkId => Network [record Network] [put put_network],
            /// The payloads of all secrets, configs and credentials, and those that are not referenced yet, by id.
            payloads: PayloadId => Payload [record Payload] [key id],
            /// All secrets, configs and credentials, by id.
            contents: ContentId => Content [record Content] [put put_content],
            /// The TLS certificates that the cluster has ordered through ACME, by hostname.
            certificates: String => HostCertificate [record Certificate] [key host],
            /// All Git syncs, by name.
            syncs: String => GitSync [record GitSync] [key name],
            /// The retained releases of stacks (apply sets), by owner and release number.
            releases: (String, u64) => Release [record Release] [put put_release],
            /// The volumes that have a record in the cluster, by name.
            cluster_volumes: String => Volume [record ClusterVolume] [key name],
            /// The copies of volumes that each node has reported.
            volume_reports: NodeId => VolumeReport [record VolumeReport] [key node],
            /// A recent disk counter of each node that has one.
            disk_counters: NodeId => DiskCounter [record DiskCounter] [key node],
            /// All Kubernetes objects, by namespace, kind and name.
            manifests: (String, String, String) => Manifest [record Manifest] [put put_manifest],
            /// All cron jobs, by name.
            cron_jobs: String => CronJob [record CronJob] [key name],
            /// The backup policies, by volume name. The cluster's own policy is stored under the empty name.
            backup_policies: String => BackupPolicy [record BackupPolicy] [key volume],
            /// The namespaces, by name. The `default` namespace is only stored once it has been modified.
            namespaces: String => Namespace [record Namespace] [key name],
            /// The receivers of alerts, by name.
            alert_receivers: String => AlertReceiver [record AlertReceiver] [key name],
            /// The silences of alerts, by id. Some may have expired.
            alert_silences: String => AlertSilence [record AlertSilence] [key id],
            /// All users, groups and API tokens, by key.
            accounts: String => Account [record Account] [key key],
            /// The latest records of the audit log: first the allowed requests, then the denied ones.
            audit_records: (bool, u64) => AuditRecord [record AuditRecord] [put put_audit_record],
            /// All services, by id.
            services: ServiceId => Service [record Service] [put put_service],
            /// All tasks, by id.
            tasks: TaskId => Task [put restore_task],
        }
    };
}
