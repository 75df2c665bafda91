//! Renders a service's spec with Compose file keys. Settings that Compose lacks use rswarm's `x-` keys or flag names.
//!
//! Structs are destructured without `..`, so a new field does not compile until plans show it.

use super::detail::Detail;
use crate::model::*;
use crate::reconcile::scheduler::{DisplayBytes, DisplayCpus};
use crate::rules::hidden::{REDACTED, is_secret};
use crate::state::State;
use std::fmt::Display;
use std::time::Duration;

/// The minimum length of a secret to redact. Shorter secrets are too likely to appear in other strings by chance.
const SECRET_CHARS_MIN: usize = 4;

/// One setting as a plan displays it: a scalar value, or one item of a list.
#[derive(Clone, PartialEq)]
pub(super) struct SettingEntry {
    pub(super) key: String,
    pub(super) text: String,
    /// Extra detail that is compared to detect a change, but never displayed.
    hidden_detail: Detail,
    is_item: bool,
}

impl SettingEntry {
    pub(super) fn new(key: &str, value: impl Display) -> Self {
        Self {
            key: key.to_owned(),
            text: value.to_string(),
            hidden_detail: Detail::default(),
            is_item: false,
        }
    }

    /// The key by which an old and a new entry are matched.
    pub(super) fn match_key(&self) -> (&str, &str) {
        (&self.key, if self.is_item { &self.text } else { "" })
    }
}

/// The values of variables that look like secrets, longest first. They are hidden wherever else they appear.
pub(super) fn secret_values<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> Vec<&'a str> {
    let variables = specs.flat_map(|spec| &spec.task.containers).flat_map(|container| &container.env);
    let secret = variables.filter(|it| is_secret(&it.name, &it.value) && it.value.len() >= SECRET_CHARS_MIN);
    let common_values = ["true", "false", "none", "default", "postgres", "password"];
    let mut values: Vec<&str> =
        secret.map(|it| it.value.as_str()).filter(|it| !common_values.contains(it)).collect();
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values.truncate(64);
    values
}

/// The labels that the user has written.
pub(super) fn labels(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(name, _)| !name.starts_with("com.docker.stack."))
}

/// All settings of a service in the stack (apply set) named `owner`.
pub(super) fn service_entries(
    state: &State,
    spec: &ServiceSpec,
    owner: &str,
    secrets: &[&str],
) -> Vec<SettingEntry> {
    let mut out = EntryBuilder { entries: Vec::new(), secrets };
    let ServiceSpec {
        name,
        labels: own,
        task,
        mode,
        update,
        rollback,
        endpoint,
        depends_on,
        optional_dependencies,
        scheduling,
        strategy,
        spelling: _,
        defaults: _,
    } = spec;
    let short = |name: &'_ str| {
        name.strip_prefix(owner).and_then(|it| it.strip_prefix('_')).unwrap_or(name).to_owned()
    };
    out.add_variables("deploy.labels", labels(own));
    out.set("deploy.mode", mode.name());
    out.add_optional("deploy.replicas", mode.replicas());
    if let Mode::ReplicatedJob { max_concurrent: limit @ 1.., .. } = mode {
        out.set("max-concurrent", limit);
    }
    out.add_duration("deadline", Some(mode.deadline()).filter(|it| !it.is_zero()));
    if let Some(scheduling) = scheduling {
        out.set("x-priority", scheduling.priority);
        out.add_optional("x-preempt", (!scheduling.preempts).then_some("false"));
        out.add_optional("x-max-disrupted", Some(scheduling.max_disrupted).filter(|max| *max != 0));
    }
    if let Some(canary) = strategy.and_then(|it| it.canary) {
        out.set("x-canary.weight", format!("{}%", canary.weight));
        out.add_duration("x-canary.duration", Some(canary.duration).filter(|it| !it.is_zero()));
        out.add_optional("x-canary.replicas", Some(canary.replicas).filter(|count| *count != 0));
        out.add_optional("x-canary.replicas", canary.blue_green.then_some("all"));
    }
    if let Some(ordering) = strategy.and_then(|it| it.ordering) {
        out.set("x-order.mode", if ordering.parallel { "parallel" } else { "slots" });
        out.set("x-order.slots_from", ordering.first_slot);
        out.add_optional(
            "x-order.update_from_slot",
            Some(ordering.update_from_slot).filter(|slot| *slot != 0),
        );
    }
    out.add_update_config("deploy.update_config", update);
    out.add_update_config("deploy.rollback_config", rollback);
    for (other, condition) in depends_on {
        out.set(&format!("depends_on.{}", short(other)), condition);
        if optional_dependencies.contains(other) {
            out.set(&format!("depends_on.{}.required", short(other)), "false");
        }
    }
    let EndpointSpec { mode, ports, client_affinity, allow, aliases, http, named, subsets } = endpoint;
    out.set("deploy.endpoint_mode", mode);
    out.add_items("ports", ports.iter().map(port));
    out.set("client-affinity", client_affinity);
    out.add_items("allow-from", allow);
    out.add_items("x-http", http);
    out.add_items("x-endpoints", named);
    for subset in subsets {
        let key = format!("tasks[{}]", subset.tasks);
        out.add_items(&format!("{key}.allow-from"), &subset.allow);
        out.add_items(&format!("{key}.x-endpoints"), &subset.named);
        out.add_items(&format!("{key}.port-targets"), &subset.port_targets);
        out.add_items(&format!("{key}.route-targets"), &subset.route_targets);
    }
    let TaskSpec { containers, resources, restart, placement, networks, force, on_node_loss, addresses } =
        &**task;
    for network in networks.iter().filter_map(|id| state.network(*id)) {
        let key = short(&network.name);
        out.add_items("networks", (key != "default" || networks.len() > 1).then_some(&key));
        let names = aliases.get(&network.id).into_iter().flatten().filter(|alias| **alias != short(name));
        out.add_items(&format!("networks.{key}.aliases"), names);
        out.add_optional(&format!("networks.{key}.ipv4_address"), addresses.get(&network.id));
    }
    out.add_resources(resources);
    out.add_placement(placement);
    let RestartPolicy { condition, delay, max_attempts, window, in_place, shares_attempts } = restart;
    out.add_optional("shared attempts", shares_attempts.then_some("true"));
    out.set("x-restart-in-place", in_place);
    out.set(
        "restart",
        match condition {
            RestartCondition::Any => "always",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::None => "no",
        },
    );
    out.add_duration("deploy.restart_policy.delay", Some(*delay));
    out.add_optional("deploy.restart_policy.max_attempts", *max_attempts);
    out.add_duration("deploy.restart_policy.window", Some(*window));
    out.set("forced restarts", force);
    out.add_optional("x-on-node-loss", on_node_loss.as_ref());
    for (index, container) in containers.iter().enumerate() {
        let first_entry = out.entries.len();
        out.add_container(container, &placement.platforms);
        if index > 0 {
            let (limits, reservations) = task.container_resources(index);
            out.add_resources(&crate::model::TaskResources { limits, reservations, ..Default::default() });
            out.set("x-role", container.role);
            out.set("position", index);
            out.set("awaits healthy", container.awaits_healthy);
            let own = out.entries[first_entry..].iter_mut();
            own.for_each(|entry| entry.key = format!("containers.{}.{}", container.name, entry.key));
        }
    }
    out.entries
}

/// The settings of `x-cron`.
pub(super) fn cron_entries(spec: &CronSpec) -> Vec<SettingEntry> {
    let CronSpec { schedule, overlap, catch_up, spread, keep_successful, keep_failed, at_most_once } = spec;
    let mut out = EntryBuilder { entries: Vec::new(), secrets: &[] };
    out.add_schedule("x-cron.", schedule);
    out.set("x-cron.overlap", overlap);
    out.add_duration("x-cron.catch_up", Some(*catch_up));
    out.add_duration("x-cron.spread", Some(*spread));
    out.set("x-cron.keep_successful", keep_successful);
    out.set("x-cron.keep_failed", keep_failed);
    out.set("x-cron.at_most_once", at_most_once);
    out.entries
}

/// The settings of `x-backup`.
pub(super) fn backup_entries(spec: &BackupSpec, secrets: &[&str]) -> Vec<SettingEntry> {
    // Skip `images`, which only the cluster's backup policy uses.
    let BackupSpec {
        schedule,
        destinations,
        credentials,
        consistency,
        freeze_max,
        before,
        after,
        hook_timeout,
        service,
        retention,
        images: _,
    } = spec;
    let mut out = EntryBuilder { entries: Vec::new(), secrets };
    out.add_schedule("", schedule);
    out.add_items("to", destinations);
    out.add_optional("credentials", Some(credentials).filter(|it| !it.is_empty()));
    out.set("consistency", consistency);
    out.add_duration("max_freeze", Some(*freeze_max).filter(|it| !it.is_zero()));
    out.add_command("before", before);
    out.add_command("after", after);
    out.add_duration("hook_timeout", Some(*hook_timeout).filter(|it| !it.is_zero()));
    out.add_optional("service", Some(service).filter(|it| !it.is_empty()));
    let Retention { last, hourly, daily, weekly, monthly, yearly } = retention.unwrap_or_default();
    let keys = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
    for (key, count) in keys.into_iter().zip([last, hourly, daily, weekly, monthly, yearly]) {
        out.add_optional(&format!("keep.{key}"), (count > 0).then_some(count));
    }
    out.entries
}

struct EntryBuilder<'a> {
    entries: Vec<SettingEntry>,
    secrets: &'a [&'a str],
}

impl EntryBuilder<'_> {
    fn set(&mut self, key: &str, value: impl Display) {
        self.entries.push(SettingEntry::new(key, value));
    }

    fn add_optional(&mut self, key: &str, value: Option<impl Display>) {
        self.entries.extend(value.map(|value| SettingEntry::new(key, value)));
    }

    fn add_duration(&mut self, key: &str, value: Option<Duration>) {
        self.add_optional(key, value.map(|time| format!("{}s", time.as_secs_f64())));
    }

    fn add_items(&mut self, key: &str, items: impl IntoIterator<Item = impl Display>) {
        self.entries.extend(
            items.into_iter().map(|item| SettingEntry { is_item: true, ..SettingEntry::new(key, item) }),
        );
    }

    fn add_schedule(&mut self, prefix: &str, Schedule { expressions, timezone }: &Schedule) {
        self.add_items(&format!("{prefix}schedule"), expressions);
        self.add_optional(&format!("{prefix}timezone"), Some(timezone).filter(|it| !it.is_empty()));
    }

    /// Adds a value that may contain secrets.
    fn add_redacted(&mut self, key: &str, redacted: &str, full: impl PartialEq + 'static) {
        let text =
            self.secrets.iter().fold(redacted.to_owned(), |text, secret| text.replace(secret, REDACTED));
        self.entries.push(SettingEntry { hidden_detail: Detail::new(full), ..SettingEntry::new(key, text) });
    }

    fn add_variables<'v>(&mut self, key: &str, variables: impl Iterator<Item = (&'v String, &'v String)>) {
        for (name, value) in variables {
            let text = if is_secret(name, value) { REDACTED.to_owned() } else { redact_passwords(value) };
            self.add_redacted(&format!("{key}.{name}"), &text, value.clone());
        }
    }

    fn add_command(&mut self, key: &str, args: &[String]) {
        if !args.is_empty() {
            self.add_redacted(key, &redact_passwords(&args.join(" ")), args.to_vec());
        }
    }

    fn add_update_config(&mut self, key: &str, config: &UpdateConfig) {
        let UpdateConfig {
            parallelism,
            delay,
            failure_action,
            monitor,
            max_failure_permille,
            order,
            progress_deadline,
            healthy_time,
            on_delete,
            paused,
        } = config;
        self.add_optional(&format!("{key}.paused"), paused.then_some("true"));
        self.add_optional(&format!("{key}.on_delete"), on_delete.then_some("true"));
        self.set(&format!("{key}.parallelism"), parallelism);
        self.set(&format!("{key}.failure_action"), failure_action);
        self.set(&format!("{key}.max_failure_ratio"), f64::from(*max_failure_permille) / 1000.0);
        self.set(&format!("{key}.order"), order);
        let times = [("delay", delay), ("monitor", monitor), ("progress_deadline", progress_deadline)];
        for (name, time) in times.into_iter().chain([("healthy_time", healthy_time)]) {
            self.add_duration(&format!("{key}.{name}"), Some(*time));
        }
    }

    fn add_resources(&mut self, TaskResources { limits, reservations, generic, bounds }: &TaskResources) {
        for (key, Resources { nano_cpus, memory_bytes }) in
            [("limits", limits), ("reservations", reservations)]
        {
            self.add_optional(
                &format!("deploy.resources.{key}.cpus"),
                (*nano_cpus != 0).then_some(DisplayCpus(*nano_cpus)),
            );
            self.add_optional(
                &format!("deploy.resources.{key}.memory"),
                (*memory_bytes != 0).then_some(DisplayBytes(*memory_bytes)),
            );
        }
        let generic = generic.iter().map(|(kind, count)| format!("{kind}={count}"));
        self.add_items("deploy.resources.reservations.generic_resources", generic);
        let Bounds { pids, swap, io_weight, io, huge_pages, layer_bytes } = bounds;
        self.add_optional("pids_limit", *pids);
        self.set(
            "swap",
            match swap {
                Swap::Bytes(bytes) => DisplayBytes(*bytes).to_string(),
                Swap::None => "none".into(),
                Swap::Unlimited => "unlimited".into(),
            },
        );
        self.set("blkio_config.weight", io_weight);
        for IoBound { device, read_bps, write_bps } in io {
            let rate = |bytes: u64| (bytes != 0).then(|| format!("{device}:{}", DisplayBytes(bytes)));
            self.add_items("blkio_config.device_read_bps", rate(*read_bps));
            self.add_items("blkio_config.device_write_bps", rate(*write_bps));
        }
        self.add_items(
            "huge-pages",
            huge_pages
                .iter()
                .map(|(size, bytes)| format!("{}={}", DisplayBytes(*size), DisplayBytes(*bytes))),
        );
        self.add_optional("storage_opt.size", layer_bytes.map(DisplayBytes));
    }

    fn add_placement(&mut self, placement: &Placement) {
        // Skip `platforms`, which is compared as part of the `image` entry.
        let Placement {
            constraints,
            preferences,
            max_per_node,
            platforms: _,
            affinities,
            tolerations,
            strategy,
            skew_limits,
        } = placement;
        self.add_items(
            "max skew",
            skew_limits.iter().map(|it| format!("{}={}", it.topology_key, it.max_skew)),
        );
        self.add_items("deploy.placement.constraints", constraints);
        self.add_items("deploy.placement.preferences", preferences);
        self.set("deploy.placement.max_replicas_per_node", max_per_node);
        self.add_items("affinities", affinities.iter().map(|it| format!("{} {it}", it.rule)));
        self.add_items("tolerations", tolerations);
        self.add_optional("filling", strategy.as_ref());
    }

    fn add_container(&mut self, container: &ContainerSpec, platforms: &[Platform]) {
        let ContainerSpec {
            name: _,
            image,
            image_digest,
            uses_private_images: _,
            role: _,
            awaits_healthy: _,
            resources: _,
            labels: container_labels,
            command,
            args,
            hostname,
            env,
            workdir,
            user,
            init,
            stop_signal,
            tty,
            read_only,
            mounts,
            stop_grace,
            health,
            keeps_unhealthy,
            readiness,
            options: profile,
        } = container;
        self.entries.push(SettingEntry {
            hidden_detail: Detail::new((image_digest.clone(), platforms.to_vec())),
            ..SettingEntry::new("image", image)
        });
        self.add_variables("labels", labels(container_labels));
        self.add_command("entrypoint", command);
        self.add_command("command", args);
        self.add_variables("environment", env.iter().map(|it| (&it.name, &it.value)));
        let texts =
            [("hostname", hostname), ("working_dir", workdir), ("user", user), ("stop_signal", stop_signal)];
        texts.into_iter().for_each(|(key, text)| self.add_optional(key, text.as_ref()));
        [("init", init), ("tty", tty), ("read_only", read_only)]
            .into_iter()
            .for_each(|(key, is)| self.set(key, is));
        self.entries.extend(mounts.iter().map(mount));
        self.add_duration("stop_grace_period", Some(*stop_grace));
        let HealthSpec { test, interval, timeout, start_period, start_interval, retries } = health;
        match test {
            HealthTest::Image => {}
            HealthTest::None => self.set("healthcheck.disable", true),
            HealthTest::Probe(Probe::Command(message)) => self.add_command("healthcheck.test", message),
            HealthTest::Probe(probe) => {
                let text = redact_passwords(&probe.to_string());
                self.add_redacted("healthcheck.test", &text, probe.clone());
            }
        }
        let times = [("interval", interval), ("timeout", timeout), ("start_period", start_period)];
        for (key, time) in times.into_iter().chain([("start_interval", start_interval)]) {
            self.add_duration(&format!("healthcheck.{key}"), *time);
        }
        self.add_optional("healthcheck.retries", *retries);
        self.set("x-on-unhealthy", if *keeps_unhealthy { "keep" } else { "replace" });
        if let Some(readiness) = readiness {
            self.add_redacted(
                "readiness",
                &redact_passwords(&readiness.probe.to_string()),
                readiness.clone(),
            );
        }
        self.add_runtime_options(profile);
    }

    fn add_runtime_options(&mut self, profile: &RuntimeOptions) {
        // Skip `api`: the API socket role already appears as the label that requests it.
        let RuntimeOptions {
            replaces_any_socket: _,
            groups,
            stdin,
            hosts,
            dns,
            sysctls,
            cap_add,
            cap_drop,
            ulimits,
            devices,
            shm_bytes,
            oom_score_adj,
            userns,
            domainname,
            seccomp,
            new_privileges,
            apparmor,
            privileged,
            host_pid,
            host_ipc,
            secrets,
            configs,
            log,
            standalone: _,
            awaits_listener: _,
            host_network,
            api: _,
            api_namespaces: _,
            restricts_volumes: _,
            scratch,
            subpaths,
            content_directories,
            field_env,
            field_files,
            expands_variables,
            post_start,
            pre_stop,
            startup_probe,
            liveness_only,
            fs_group,
            run_as_group,
            run_as_non_root,
            ready_delay,
            ephemeral_bytes,
            created_sources,
            one_address,
            loopback_ports,
            service_links,
            follows_tag,
            opens_empty_volumes,
        } = profile;
        let lists = [
            ("group_add", groups),
            ("cap_add", cap_add),
            ("cap_drop", cap_drop),
            ("dns_search", &dns.search),
        ];
        lists
            .into_iter()
            .chain([("dns_opt", &dns.options)])
            .for_each(|(key, list)| self.add_items(key, list));
        self.add_items("dns", &dns.servers);
        for mount in scratch {
            self.add_redacted(&format!("x-scratch.{}", mount.target), &mount.name, mount.clone());
        }
        subpaths.iter().for_each(|(target, path)| self.set(&format!("volumes.{target}.subpath"), path));
        self.add_items("content-dir", content_directories);
        field_env.iter().for_each(|(name, field)| self.set(&format!("env-field.{name}"), field));
        for file in field_files {
            let source = file.field.map_or("text", TaskField::word);
            self.add_redacted(&format!("field-file.{}", file.target), source, file.clone());
        }
        for (key, hooks) in [("post_start", post_start), ("pre_stop", pre_stop)] {
            for (index, hook) in hooks.iter().enumerate() {
                let text = redact_passwords(&hook.to_string());
                self.add_redacted(&format!("{key}.{index}"), &text, hook.clone());
            }
        }
        if let Some(startup) = startup_probe {
            let text = redact_passwords(&startup.probe.to_string());
            self.add_redacted("startup-probe", &text, startup.clone());
        }
        self.add_optional("expand-env", expands_variables.then_some(true));
        self.add_optional("liveness-only", liveness_only.then_some(true));
        self.add_duration("ready-delay", Some(*ready_delay).filter(|it| !it.is_zero()));
        self.add_optional("ephemeral-storage", ephemeral_bytes.map(DisplayBytes));
        self.add_items("create_host_path", created_sources);
        self.add_optional("one-address", one_address.then_some(true));
        self.add_items("loopback-ports", loopback_ports);
        self.add_optional("service-links", service_links.then_some(true));
        self.add_optional("follow-tag", follows_tag.then_some(true));
        self.add_optional("open-empty-volumes", opens_empty_volumes.then_some(true));
        self.add_optional("fs-group", *fs_group);
        self.add_optional("run-as-group", *run_as_group);
        self.add_optional("run-as-non-root", run_as_non_root.then_some(true));
        let address = |at: &std::net::IpAddr| {
            if *at == HOST_GATEWAY_ADDR { "host-gateway".into() } else { at.to_string() }
        };
        self.add_items("extra_hosts", hosts.iter().map(|(name, at)| format!("{name}={}", address(at))));
        sysctls.iter().for_each(|(name, value)| self.set(&format!("sysctls.{name}"), value));
        let limit = |value: u64| if value == Ulimit::UNLIMITED { "-1".into() } else { value.to_string() };
        for (name, Ulimit { soft, hard }) in ulimits {
            self.set(&format!("ulimits.{name}"), format!("{}:{}", limit(*soft), limit(*hard)));
        }
        let device = |it: &Device| [&it.source, &it.target, &it.access].map(String::as_str).join(":");
        self.add_items("devices", devices.iter().map(|it| device(it).trim_end_matches(':').to_owned()));
        self.add_optional("shm_size", shm_bytes.map(DisplayBytes));
        self.set("oom_score_adj", oom_score_adj);
        self.set("userns_mode", userns);
        self.set("stdin_open", stdin);
        self.set("privileged", privileged);
        self.add_optional("domainname", Some(domainname).filter(|name| !name.is_empty()));
        for (key, is_shared) in [("network_mode", host_network), ("pid", host_pid), ("ipc", host_ipc)] {
            self.add_optional(key, is_shared.then_some("host"));
        }
        match seccomp {
            Seccomp::Default => {}
            Seccomp::Unconfined => self.set("security_opt.seccomp", "unconfined"),
            Seccomp::Custom(text) => self.add_redacted("security_opt.seccomp", "custom", text.clone()),
        }
        self.set("security_opt.no-new-privileges", !new_privileges);
        self.add_optional("security_opt.apparmor", Some(apparmor).filter(|name| !name.is_empty()));
        self.entries.extend(
            secrets
                .iter()
                .map(|it| file_entry("secrets", it))
                .chain(configs.iter().map(|it| file_entry("configs", it))),
        );
        self.add_optional("logging.driver", log.name.as_ref());
        log.options.iter().for_each(|(name, value)| self.set(&format!("logging.options.{name}"), value));
    }
}

/// Formats a port as `[HOST_IP:][PUBLISHED:]TARGET[/udp]`.
fn port(PortSpec { protocol, target, published, mode, proxy_protocol, host_ip }: &PortSpec) -> String {
    let published = published.map(|port| format!("{port}:")).unwrap_or_default();
    let from = match host_ip {
        Some(address) if address.is_ipv6() => format!("[{address}]:{published:1}"),
        Some(address) => format!("{address}:{published:1}"),
        None => published,
    };
    let options = [
        (*protocol == Protocol::Udp, "/udp"),
        (*mode == PortMode::Host, " (mode host)"),
        (*proxy_protocol, " (PROXY protocol)"),
    ];
    let options: String = options.into_iter().filter(|(is_set, _)| *is_set).map(|(_, text)| text).collect();
    format!("{}{target}{options}", from.replace(' ', ":"))
}

/// Shows a mount as `[SOURCE:]TARGET[:ro]`. Its other options are compared but not shown.
fn mount(mount: &Mount) -> SettingEntry {
    let (key, source, read_only) = match mount {
        Mount::Volume { upload: Some(upload), read_only, .. } => {
            ("volumes", upload.path.as_str(), *read_only)
        }
        Mount::Volume { source, read_only, .. } | Mount::Bind { source, read_only, .. } => {
            ("volumes", &**source, *read_only)
        }
        Mount::Tmpfs { .. } => ("tmpfs", "", false),
    };
    let parts = [source, mount.target(), if read_only { "ro" } else { "" }];
    let text = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(":");
    SettingEntry { hidden_detail: Detail::new(mount.clone()), is_item: true, ..SettingEntry::new(key, text) }
}

fn file_entry(key: &str, file: &FileReference) -> SettingEntry {
    let text =
        if file.target.is_empty() { file.name.clone() } else { format!("{}:{}", file.name, file.target) };
    let detail =
        Detail::new((file.version, file.uid, file.gid, file.mode, file.on_change.clone(), file.as_env));
    SettingEntry { hidden_detail: detail, is_item: true, ..SettingEntry::new(key, text) }
}

/// A command line without the values of options and assignments that look like secrets.
fn redact_passwords(line: &str) -> String {
    let mut follows_option = false;
    let word = |word: &str| {
        let is_value = std::mem::replace(
            &mut follows_option,
            word.starts_with("--") && !word.contains('=') && is_secret(word, ""),
        );
        match word.split_once('=') {
            _ if is_value && !word.starts_with("--") => REDACTED.to_owned(),
            Some((name, _)) if is_secret("", name) => REDACTED.to_owned(),
            Some((name, value)) if is_secret(name, value) => format!("{name}={REDACTED}"),
            _ if is_secret("", word) => REDACTED.to_owned(),
            _ => word.to_owned(),
        }
    };
    line.split(' ').map(word).collect::<Vec<_>>().join(" ")
}
