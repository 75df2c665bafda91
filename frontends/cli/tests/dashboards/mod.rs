//! Queries from public Docker Swarm dashboards and alerts, with the GitHub repositories that use them. The queries are
//! rewritten: they have the same metrics, labels and joins, without the dashboards' variables.

/// Queries that return results in every cluster.
pub const FILLED: [(&str, &[&str]); 7] = [
    (
        "stefanprodan/swarmprom, services",
        &[
            r#"count(count by (@node) (container_tasks_state{@node=~".+"}))"#,
            r#"count(count by (@stack) (container_tasks_state{@stack=~".+"}))"#,
            r#"count(count by (@service) (container_tasks_state{@service=~".+"}))"#,
            r#"count(rate(container_last_seen{@node=~".+"}[5m]))"#,
            r#"sum by (@service) (rate(container_last_seen{@node=~".+"}[5m]))"#,
            r#"100 * sum by (@service) (irate(container_cpu_usage_seconds_total{id=~"/docker/.*"}[1m]))"#,
            r#"topk(10, sum by (name) (irate(container_cpu_usage_seconds_total{id=~"/docker/.*"}[1m])))"#,
            r#"sum by (@service) (container_memory_usage_bytes{@node=~".+", id=~"/docker/.*"})"#,
            r#"sum by (@service) (container_memory_cache{@node=~".+", id=~"/docker/.*"})"#,
            r#"topk(10, avg_over_time(container_memory_usage_bytes{id=~"/docker/.*"}[1m]))"#,
            r#"sum by (@service) (rate(container_network_receive_bytes_total{@node=~".+"}[1m]))"#,
            r#"sum by (id) (rate(container_network_transmit_bytes_total{id="/"}[1m]))"#,
            "sum(irate(container_fs_reads_total[1m])) + sum(irate(container_fs_writes_total[1m]))",
            "sum by (kernel, os, graphdriver, version, node_id)
                (engine_daemon_engine_info * on (instance) group_left (node_id) swarm_node_info)",
        ],
    ),
    (
        "stefanprodan/swarmprom, nodes",
        &[
            "topk(1, sum by (node_name) ((node_time_seconds - node_boot_time_seconds) @named))",
            "count(node_meta @named)",
            r#"count(node_cpu_seconds_total{mode="idle"} @named)"#,
            "node_load5 @named",
            r#"100 - avg by (node_name) (irate(node_cpu_seconds_total{mode="idle"}[1m]) @named * 100)"#,
            r#"avg by (node_name) (irate(node_cpu_seconds_total{mode="iowait"}[1m]) @named)"#,
            "sum(node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes @named) / count(node_meta)",
            "sum by (node_name) ((node_memory_SwapTotal_bytes - node_memory_SwapFree_bytes) @named)",
            "sum by (node_name) ((node_memory_MemTotal_bytes - node_memory_MemFree_bytes
                - node_memory_Cached_bytes - node_memory_Buffers_bytes - node_memory_Slab_bytes) @named)",
            r#"sum(node_filesystem_size_bytes{mountpoint="/rootfs"} @named)"#,
            r#"node_filesystem_free_bytes{mountpoint="/rootfs"} / node_filesystem_size_bytes @named"#,
            "sum by (node_name) (irate(node_disk_read_bytes_total[1m]) @named)",
            "sum by (node_name) (irate(node_disk_written_bytes_total[1m]) @named)",
            "sum by (node_name) (irate(node_disk_reads_completed_total[1m]) @named)",
            "sum by (node_name) (irate(node_disk_writes_completed_total[1m]) @named)",
            "sum by (node_name) (rate(container_network_receive_bytes_total[1m])
                * on (@node) group_left (node_name) node_meta)",
            "sum by (node_id, node_name, instance) (node_meta)",
        ],
    ),
    (
        "stefanprodan/swarmprom, alerts",
        &[
            r#"100 * sum by (@task, @node) (rate(container_cpu_usage_seconds_total{@task=~".+"}[1m]))"#,
            r#"sum by (@node) (container_memory_rss{@task=~".+"})"#,
        ],
    ),
    (
        "stefanprodan/dockprom, containers",
        &[
            r#"sum(rate(container_cpu_user_seconds_total{image!=""}[1m]))
                / count(node_cpu_seconds_total{mode="user"})"#,
            "machine_cpu_cores",
            r#"sum(container_memory_usage_bytes{image!=""})"#,
            r#"count(container_memory_usage_bytes{image!=""}) > 0"#,
            "sum(container_fs_usage_bytes)",
            r#"sum by (name) (container_memory_cache{image!="", container_label_org_label_schema_group=""})"#,
        ],
    ),
    (
        "stefanprodan/dockprom, host",
        &[
            r#"sum by (mode) (rate(node_cpu_seconds_total[1m]))
                / scalar(count(node_cpu_seconds_total{mode="user"}))"#,
            "node_load1",
            "node_procs_running",
            "node_procs_blocked",
            "irate(node_intr_total[5m])",
            "sum(irate(node_disk_io_time_seconds_total[1m]))",
            r#"irate(node_network_receive_bytes_total{device!="lo"}[1m])"#,
            r#"irate(node_network_transmit_bytes_total{device!="lo"}[1m])"#,
        ],
    ),
    (
        "vegasbrianc/prometheus, Docker",
        &[
            "sum(container_fs_limit_bytes - container_fs_usage_bytes) / sum(container_fs_limit_bytes)",
            r#"sort_desc(sum by (name) (rate(container_cpu_user_seconds_total{image!=""}[1m])))"#,
            r#"sort_desc(sum by (name) (container_memory_usage_bytes{image!=""}))"#,
            r#"sort_desc(sum by (name) (rate(container_network_transmit_bytes_total{image!=""}[1m])))"#,
        ],
    ),
    (
        "samber/awesome-prometheus-alerts, containers",
        &[
            "time() - container_last_seen",
            r#"sum by (instance, name) (container_memory_working_set_bytes{name!=""})
                / sum by (instance, name) (container_spec_memory_limit_bytes > 0)"#,
            r#"sum by (instance, name) (rate(container_cpu_usage_seconds_total{name!=""}[1m]))"#,
        ],
    ),
];

/// Queries that return no results, and why.
pub const EMPTY: [(&str, &str, &str); 9] = [
    (
        "stefanprodan/swarmprom, services",
        "sum(increase(engine_daemon_health_checks_total[1m]))",
        "health checks are not counted; `rswarm_problems` has the services that fail them",
    ),
    (
        "stefanprodan/swarmprom, services",
        "sum by (action) (engine_daemon_container_actions_seconds_count)",
        "actions are not counted; `rswarm events` lists them",
    ),
    (
        "stefanprodan/swarmprom, services",
        "sum by (action) (engine_daemon_network_actions_seconds_count)",
        "networks are made without actions of an engine",
    ),
    (
        "stefanprodan/swarmprom, nodes",
        "sum by (node_name) (node_memory_Cached @named)",
        "node_exporter has given up names without a unit",
    ),
    (
        "vegasbrianc/prometheus, system",
        "node_memory_MemFree + node_memory_SwapFree",
        "node_exporter has given up names without a unit",
    ),
    (
        "vegasbrianc/prometheus, system",
        "process_virtual_memory_bytes",
        "it is the memory of the exporters, which are not needed",
    ),
    (
        "stefanprodan/dockprom, host",
        r#"sum(node_filesystem_free_bytes{fstype="aufs"})"#,
        "only old versions of Docker have this file system",
    ),
    (
        "samber/awesome-prometheus-alerts, containers",
        r#"sum by (instance) (container_fs_inodes_free{name!=""})"#,
        "the files of containers are not counted",
    ),
    (
        "samber/awesome-prometheus-alerts, containers",
        r#"sum by (pod, container) (rate(container_cpu_usage_seconds_total{container!=""}[5m]))"#,
        "the label is one of Kubernetes",
    ),
];

/// Expands the abbreviated label names in a query from these lists.
pub fn full(query: &str) -> String {
    let query = query.replace("@named", r#"* on (instance) group_left (node_name) node_meta{node_id=~".+"}"#);
    let names = [
        ("@node", "container_label_com_docker_swarm_node_id"),
        ("@service", "container_label_com_docker_swarm_service_name"),
        ("@stack", "container_label_com_docker_stack_namespace"),
        ("@task", "container_label_com_docker_swarm_task_name"),
    ];
    names.iter().fold(query, |query, (short, name)| query.replace(short, name))
}
