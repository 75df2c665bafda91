//! The kinds of objects in the state, one per row. Each row generates the kind's table, its iterator, its part of a
//! snapshot in memory and on disk, and its values in property tests.

/// Lists the kinds for the macro `$use`, in the order in which a snapshot is written and restored.
///
/// Each row has the table's name, its key type, its [declared](crate::each_declared) object type, and annotations:
///
/// - `record`: its `oneof` variant of `Record` in `store.proto`, unless it has a custom encoding;
/// - either `key`, the field that is the object's key, or `put`, the method that stores and indexes an object;
/// - `restore`: what a restore from a backup does with the objects (`admission/restore.rs`).
#[macro_export]
macro_rules! each_table {
    ($use:ident) => {
        $use! {
            /// All nodes, by id.
            nodes: NodeId => Node [record Node] [key id] [restore Reset(mark_former_nodes_suspect)],
            /// All networks, by id.
            networks: NetworkId => Network [record Network] [put put_network] [restore Keep],
            /// The payloads of all secrets, configs and credentials, and those that are not referenced yet, by id.
            payloads: PayloadId => Payload [record Payload] [key id] [restore Keep],
            /// All secrets, configs and credentials, by id.
            file_objects: FileObjectId => FileObject [record FileObject] [put put_file_object] [restore Keep],
            /// The TLS certificates that the cluster has ordered through ACME, by hostname.
            certificates: String => HostCertificate [record Certificate] [key host]
                [restore Hold(Certificates)],
            /// All Git syncs, by name.
            syncs: String => GitSync [record GitSync] [key name] [restore Hold(Syncs)],
            /// The retained releases of stacks (apply sets), by owner and release number.
            releases: (String, u64) => Release [record Release] [put put_release] [restore Keep],
            /// The volumes that have a record in the cluster, by name.
            cluster_volumes: String => Volume [record ClusterVolume] [put put_volume]
                [restore Hold(Deletions)],
            /// The copies of volumes that each node has reported.
            volume_reports: NodeId => VolumeReport [record VolumeReport] [put put_volume_report]
                [restore Keep],
            /// A recent disk counter of each node that has one.
            disk_counters: NodeId => DiskCounter [record DiskCounter] [key node] [restore Keep],
            /// All Kubernetes objects, by namespace, kind and name.
            manifests: (String, String, String) => Manifest [record Manifest] [put put_manifest]
                [restore Hold(Deletions)],
            /// All cron jobs, by name.
            cron_jobs: String => CronJob [record CronJob] [put put_cron_job]
                [restore Reset(end_cron_runs), Hold(CronJobs)],
            /// The backup policies, by volume name. The cluster's own policy is stored under the empty name.
            backup_policies: String => BackupPolicy [record BackupPolicy] [key volume]
                [restore Reset(suspend_backups), Hold(Backups)],
            /// The namespaces, by name. The `default` namespace is only stored once it has been modified.
            namespaces: String => Namespace [record Namespace] [key name] [restore Keep],
            /// The receivers of alerts, by name.
            alert_receivers: String => AlertReceiver [record AlertReceiver] [key name] [restore Hold(Alerts)],
            /// The silences of alerts, by id. Some may have expired.
            alert_silences: String => AlertSilence [record AlertSilence] [key id] [restore Keep],
            /// All users, groups and API tokens, by key.
            accounts: String => Account [record Account] [key key] [restore Keep],
            /// The latest records of the audit log: first the allowed requests, then the denied ones.
            audit_records: (bool, u64) => AuditRecord [record AuditRecord] [put put_audit_record]
                [restore Keep],
            /// All services, by id.
            services: ServiceId => Service [record Service] [put put_service]
                [restore Reset(remove_waiting_one_offs), Hold(OneShots)],
            /// All tasks, by id.
            tasks: TaskId => Task [put restore_task] [restore Keep],
        }
    };
}
