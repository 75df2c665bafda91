//! Classifies every spec field as checked for host access or harmless. A new field does not compile until it is listed
//! here, and a test detects unlisted types.

/// Each entry lists the fields that are `checked` during authorization or have an entry of their own, and the `harmless` ones.
macro_rules! classify {
    ($($name:ident { checked: $($checked:ident)*; harmless: $($harmless:ident)*; })+) => {$(
        const _: fn(&crate::model::$name) = |crate::model::$name { $($checked: _,)* $($harmless: _,)* }| ();
    )+};
}

classify! {
    ServiceSpec {
        checked: labels task endpoint update scheduling strategy;
        harmless: name mode rollback depends_on optional_dependencies spelling defaults;
    }
    TaskSpec { checked: containers placement; harmless: resources restart networks force on_node_loss addresses; }
    ContainerSpec {
        checked: labels workdir mounts health readiness options;
        harmless: name image image_digest command args hostname env user init stop_signal tty read_only stop_grace
            keeps_unhealthy role awaits_healthy resources uses_private_images;
    }
    // `sysctls` is harmless because validation accepts only namespaced sysctls, `userns` because the host's user
    // namespace is already the default, and `hosts` because it only adds names.
    RuntimeOptions {
        checked: dns cap_add ulimits devices oom_score_adj seccomp new_privileges apparmor privileged host_pid host_ipc
            secrets configs log host_network api replaces_any_socket api_namespaces restricts_volumes
            created_sources scratch subpaths content_directories field_files post_start pre_stop startup_probe;
        harmless: groups stdin hosts sysctls cap_drop shm_bytes userns domainname standalone awaits_listener
            field_env expands_variables liveness_only fs_group run_as_group run_as_non_root ready_delay ephemeral_bytes
            one_address loopback_ports service_links follows_tag opens_empty_volumes;
    }
    DnsConfig { checked: servers; harmless: search options; }
    Ulimit { checked: hard; harmless: soft; }
    Device { checked: source; harmless: target access; }
    LogDriver { checked: name; harmless: options; }
    FileReference { checked: payload target; harmless: file_object name version uid gid mode template on_change as_env; }
    VolumeSpec { checked: options; harmless: labels; }
    Upload { checked: ; harmless: path digest bytes is_file on_conflict sequence; }
    EnvVar { checked: ; harmless: name value; }
    HealthSpec { checked: test; harmless: interval timeout start_period start_interval retries; }
    Readiness { checked: probe; harmless: interval timeout retries; }
    HttpProbe { checked: ; harmless: path port tls headers; }
    GrpcProbe { checked: ; harmless: port service; }
    ScratchMount { checked: target; harmless: name read_only in_memory size_bytes; }
    FieldFile { checked: target; harmless: text field mode; }
    LifecycleHook { checked: action workdir; harmless: sleep user env; }
    // Harmless: quotas limit resource usage, and each node chooses which devices it offers as generic resources.
    TaskResources { checked: ; harmless: limits reservations generic bounds; }
    ContainerResources { checked: ; harmless: limits reservations default_limits default_reservations; }
    TaskDefaults { checked: ; harmless: limits reservations constraints timezone; }
    RolloutStrategy { checked: canary once; harmless: ordering; }
    UpdateOptions { checked: canary resets_volumes; harmless: skips_canary; }
    CanaryConfig { checked: ; harmless: weight duration replicas blue_green; }
    SlotOrdering { checked: ; harmless: first_slot parallel update_from_slot; }
    Scheduling { checked: priority; harmless: preempts max_disrupted; }
    Resources { checked: ; harmless: nano_cpus memory_bytes; }
    Bounds { checked: ; harmless: pids swap io_weight io huge_pages layer_bytes; }
    IoBound { checked: ; harmless: device read_bps write_bps; }
    RestartPolicy { checked: ; harmless: condition delay max_attempts window in_place shares_attempts; }
    Placement {
        checked: tolerations;
        harmless: constraints preferences max_per_node platforms affinities strategy skew_limits;
    }
    SkewLimit { checked: ; harmless: topology_key max_skew; }
    Platform { checked: ; harmless: os arch; }
    UpdateConfig {
        checked: failure_action;
        harmless: parallelism delay monitor max_failure_permille order progress_deadline healthy_time on_delete paused;
    }
    EndpointSpec { checked: ports http; harmless: mode client_affinity allow aliases named subsets; }
    TaskSubset { checked: ; harmless: tasks allow named port_targets route_targets; }
    PortSpec { checked: published; harmless: protocol target mode proxy_protocol host_ip; }
    Allow { checked: ; harmless: from port tasks; }
    // The address and port are harmless: gateways connect only to tasks, even for forward auth, and quotas restrict
    // hostnames.
    HttpRoute { checked: options; harmless: address port; }
    // `differences` is harmless: it is shown to clients only where it is equivalent to the stored spec.
    Spelling {
        checked: ;
        harmless: omits_networks omits_digest omits_platforms omits_versions has_legacy_networks updates differences;
    }
    DeclaredSet {
        checked: autoscale file_objects services backups;
        harmless: owner origin networks prune compose keep ignores_dependencies recreates cron_jobs source edited_release
            awaited;
    }
    DeclaredService { checked: spec; harmless: fields networks; }
    Joined { checked: ; harmless: network aliases address; }
    // `create_paths` is harmless: it applies only to bind mounts, which are checked separately.
    ComposeProject { checked: ; harmless: node create_paths anonymous_generation; }
    NetworkSpec { checked: ; harmless: name labels subnet prefix gateway mtu attachable internal isolated ip_range; }
    FileObjectSpec { checked: name labels payload; harmless: kind template; }
    CronSpec { checked: ; harmless: schedule overlap catch_up spread keep_successful keep_failed at_most_once; }
    // `max` is checked because the priority check takes the maximum replica count into account.
    AutoscalePolicy {
        checked: max;
        harmless: min cpu_percent memory_bytes rps warmup scale_down_delay idle_timeout wake_timeout schedules;
    }
    Schedule { checked: ; harmless: expressions timezone; }
    // The hook fields are checked because hooks run commands in a service that uses the volume.
    BackupSpec {
        checked: destinations credentials before after service;
        harmless: schedule consistency freeze_max hook_timeout retention images;
    }
    Retention { checked: ; harmless: last hourly daily weekly monthly yearly; }
}
