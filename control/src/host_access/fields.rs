//! Classifies every field of a spec. A new field does not compile until it is listed here, and a test finds new types.

/// Each entry lists the fields that are `checked` during authorization or have an entry of their own, and the `harmless` ones.
macro_rules! classify {
    ($($name:ident { checked: $($checked:ident)*; harmless: $($harmless:ident)*; })+) => {$(
        const _: fn(&crate::model::$name) = |crate::model::$name { $($checked: _,)* $($harmless: _,)* }| ();
    )+};
}

classify! {
    ServiceSpec {
        checked: labels task endpoint update scheduling;
        harmless: name mode rollback depends_on optional_dependencies spelling defaults;
    }
    TaskSpec { checked: containers placement; harmless: resources restart networks force on_node_loss addresses; }
    ContainerSpec {
        checked: labels workdir mounts health readiness options;
        harmless: name image image_digest command args hostname env user init stop_signal tty read_only stop_grace
            keeps_unhealthy uses_private_images;
    }
    // Validation accepts only namespaced sysctls. The host's user namespace is the default, and `hosts` only adds names.
    RuntimeOptions {
        checked: dns cap_add ulimits devices oom_score_adj seccomp new_privileges apparmor privileged host_pid host_ipc
            secrets configs log host_network api replaces_any_socket api_namespaces restricts_volumes;
        harmless: groups stdin hosts sysctls cap_drop shm_bytes userns domainname standalone awaits_listener;
    }
    DnsConfig { checked: servers; harmless: search options; }
    Ulimit { checked: hard; harmless: soft; }
    Device { checked: source; harmless: target access; }
    LogDriver { checked: name; harmless: options; }
    ContentFile { checked: payload target; harmless: content name version uid gid mode template on_change; }
    VolumeSpec { checked: options; harmless: labels; }
    Upload { checked: ; harmless: path digest bytes is_file on_conflict sequence; }
    EnvVar { checked: ; harmless: name value; }
    HealthSpec { checked: test; harmless: interval timeout start_period start_interval retries; }
    Readiness { checked: probe; harmless: interval timeout retries; }
    HttpProbe { checked: ; harmless: path port; }
    // Consumption is a matter of quotas. Nodes choose the devices that they offer as generic resources.
    TaskResources { checked: ; harmless: limits reservations generic bounds; }
    TaskDefaults { checked: ; harmless: limits reservations constraints timezone; }
    Scheduling { checked: priority; harmless: preempts max_disrupted; }
    Resources { checked: ; harmless: nano_cpus memory_bytes; }
    Bounds { checked: ; harmless: pids swap io_weight io huge_pages layer_bytes; }
    IoBound { checked: ; harmless: device read_bps write_bps; }
    RestartPolicy { checked: ; harmless: condition delay max_attempts window; }
    Placement { checked: tolerations; harmless: constraints preferences max_per_node platforms affinities strategy; }
    Platform { checked: ; harmless: os arch; }
    UpdateConfig {
        checked: failure_action;
        harmless: parallelism delay monitor max_failure_permille order progress_deadline healthy_time;
    }
    EndpointSpec { checked: ports http; harmless: mode client_affinity allow aliases; }
    PortSpec { checked: published; harmless: protocol target mode proxy_protocol host_ip; }
    Allow { checked: ; harmless: from port; }
    // Gateways connect only to tasks, also for forward authentication. Hostnames are a matter of quotas.
    HttpRoute { checked: options; harmless: address port; }
    // Differences are shown only where they are equivalent to the spec.
    Spelling {
        checked: ;
        harmless: omits_networks omits_digest omits_platforms omits_versions has_legacy_networks updates differences;
    }
    DeclaredSet {
        checked: contents services backups;
        harmless: owner origin networks prune compose keep ignores_dependencies recreates cron_jobs;
    }
    DeclaredService { checked: spec; harmless: fields networks; }
    Joined { checked: ; harmless: network aliases address; }
    // Paths are created only for bind mounts.
    ComposeProject { checked: ; harmless: node create_paths anonymous_generation; }
    NetworkSpec { checked: ; harmless: name labels subnet prefix gateway mtu attachable internal isolated ip_range; }
    ContentSpec { checked: name labels payload; harmless: kind template; }
    CronSpec { checked: ; harmless: schedule overlap catch_up spread keep_successful keep_failed at_most_once; }
    Schedule { checked: ; harmless: expressions timezone; }
    // Hooks run in a service that uses the volume.
    BackupSpec {
        checked: destinations credentials before after service;
        harmless: schedule consistency freeze_max hook_timeout retention images;
    }
    Retention { checked: ; harmless: last hourly daily weekly monthly yearly; }
}
