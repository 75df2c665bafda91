//! Renders a service's spec with Compose file keys. Settings that Compose lacks use rswarm's `x-` keys or flag names.
//!
//! Structs are destructured without `..`, so a new field does not compile until plans show it.

use crate::hidden::{HIDDEN, is_secret};
use crate::model::*;
use crate::scheduler::{Bytes, Cpus};
use crate::state::State;
use std::fmt::{Debug, Display};
use std::time::Duration;

/// Shorter secrets are too likely to appear in other strings by chance.
const SECRET_CHARS_MIN: usize = 4;

/// One value, or one item of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) text: String,
    /// The part that is compared but not shown.
    detail: String,
    is_item: bool,
}

impl Entry {
    pub(super) fn new(key: &str, value: impl Display) -> Self {
        Self { key: key.to_owned(), text: value.to_string(), detail: String::new(), is_item: false }
    }

    /// The key by which an old and a new entry are matched.
    pub(super) fn identity(&self) -> (&str, &str) {
        (&self.key, if self.is_item { &self.text } else { "" })
    }
}

/// The values of variables that look like secrets, longest first. They are hidden wherever else they appear.
pub(super) fn secrets<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> Vec<&'a str> {
    let variables = specs.flat_map(|spec| &spec.task.containers).flat_map(|container| &container.env);
    let secret = variables.filter(|it| is_secret(&it.name, &it.value) && it.value.len() >= SECRET_CHARS_MIN);
    let plain = ["true", "false", "none", "default", "postgres", "password"];
    let mut values: Vec<&str> = secret.map(|it| it.value.as_str()).filter(|it| !plain.contains(it)).collect();
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values.truncate(64);
    values
}

/// The labels that the user has written.
pub(super) fn labels(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(name, _)| !name.starts_with("com.docker.stack."))
}

/// All settings of a service of the set `owner`.
pub(super) fn entries(state: &State, spec: &ServiceSpec, owner: &str, secrets: &[&str]) -> Vec<Entry> {
    let mut out = Entries { all: Vec::new(), secrets };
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
        spelling: _,
    } = spec;
    let short = |name: &'_ str| {
        name.strip_prefix(owner).and_then(|it| it.strip_prefix('_')).unwrap_or(name).to_owned()
    };
    out.variables("deploy.labels", labels(own));
    out.set("deploy.mode", mode.name());
    out.maybe("deploy.replicas", mode.replicas());
    if let Mode::ReplicatedJob { max_concurrent: limit @ 1.., .. } = mode {
        out.set("max-concurrent", limit);
    }
    out.time("deadline", Some(mode.deadline()).filter(|it| !it.is_zero()));
    out.update("deploy.update_config", update);
    out.update("deploy.rollback_config", rollback);
    for (other, condition) in depends_on {
        out.set(&format!("depends_on.{}", short(other)), condition);
        if optional_dependencies.contains(other) {
            out.set(&format!("depends_on.{}.required", short(other)), "false");
        }
    }
    let EndpointSpec { mode, ports, client_affinity, allow, aliases, http } = endpoint;
    out.set("deploy.endpoint_mode", dashed(mode));
    out.items("ports", ports.iter().map(port));
    out.set("client-affinity", client_affinity);
    out.items("allow-from", allow);
    out.items("x-http", http);
    let TaskSpec { containers, resources, restart, placement, networks, force, on_node_loss, addresses } =
        &**task;
    for network in networks.iter().filter_map(|id| state.network(*id)) {
        let key = short(&network.name);
        out.items("networks", (key != "default" || networks.len() > 1).then_some(&key));
        let names = aliases.get(&network.id).into_iter().flatten().filter(|alias| **alias != short(name));
        out.items(&format!("networks.{key}.aliases"), names);
        out.maybe(&format!("networks.{key}.ipv4_address"), addresses.get(&network.id));
    }
    out.resources(resources);
    out.placement(placement);
    let RestartPolicy { condition, delay, max_attempts, window } = restart;
    out.set(
        "restart",
        match condition {
            RestartCondition::Any => "always",
            RestartCondition::OnFailure => "on-failure",
            RestartCondition::None => "no",
        },
    );
    out.time("deploy.restart_policy.delay", Some(*delay));
    out.maybe("deploy.restart_policy.max_attempts", *max_attempts);
    out.time("deploy.restart_policy.window", Some(*window));
    out.set("restarts by request", force);
    out.maybe("x-on-node-loss", on_node_loss.as_ref().map(dashed));
    containers.iter().for_each(|container| out.container(container, &placement.platforms));
    out.all
}

struct Entries<'a> {
    all: Vec<Entry>,
    secrets: &'a [&'a str],
}

impl Entries<'_> {
    fn set(&mut self, key: &str, value: impl Display) {
        self.all.push(Entry::new(key, value));
    }

    fn maybe(&mut self, key: &str, value: Option<impl Display>) {
        self.all.extend(value.map(|value| Entry::new(key, value)));
    }

    fn time(&mut self, key: &str, value: Option<Duration>) {
        self.maybe(key, value.map(|time| format!("{}s", time.as_secs_f64())));
    }

    fn items(&mut self, key: &str, items: impl IntoIterator<Item = impl Display>) {
        self.all.extend(items.into_iter().map(|item| Entry { is_item: true, ..Entry::new(key, item) }));
    }

    /// Adds a text that may contain secrets.
    fn private(&mut self, key: &str, redacted: &str, full: &str) {
        let text = self.secrets.iter().fold(redacted.to_owned(), |text, secret| text.replace(secret, HIDDEN));
        self.all.push(Entry { detail: full.to_owned(), ..Entry::new(key, text) });
    }

    fn variables<'v>(&mut self, key: &str, all: impl Iterator<Item = (&'v String, &'v String)>) {
        for (name, value) in all {
            let text = if is_secret(name, value) { HIDDEN.to_owned() } else { without_passwords(value) };
            self.private(&format!("{key}.{name}"), &text, value);
        }
    }

    fn command(&mut self, key: &str, args: &[String]) {
        if !args.is_empty() {
            self.private(key, &without_passwords(&args.join(" ")), &format!("{args:?}"));
        }
    }

    fn update(&mut self, key: &str, config: &UpdateConfig) {
        let UpdateConfig {
            parallelism,
            delay,
            failure_action,
            monitor,
            max_failure_permille,
            order,
            progress_deadline,
            healthy_time,
        } = config;
        self.set(&format!("{key}.parallelism"), parallelism);
        self.set(&format!("{key}.failure_action"), dashed(failure_action));
        self.set(&format!("{key}.max_failure_ratio"), f64::from(*max_failure_permille) / 1000.0);
        self.set(&format!("{key}.order"), dashed(order));
        let times = [("delay", delay), ("monitor", monitor), ("progress_deadline", progress_deadline)];
        for (name, time) in times.into_iter().chain([("healthy_time", healthy_time)]) {
            self.time(&format!("{key}.{name}"), Some(*time));
        }
    }

    fn resources(&mut self, TaskResources { limits, reservations, generic, bounds }: &TaskResources) {
        for (key, Resources { nano_cpus, memory_bytes }) in
            [("limits", limits), ("reservations", reservations)]
        {
            self.maybe(
                &format!("deploy.resources.{key}.cpus"),
                (*nano_cpus != 0).then_some(Cpus(*nano_cpus)),
            );
            self.maybe(
                &format!("deploy.resources.{key}.memory"),
                (*memory_bytes != 0).then_some(Bytes(*memory_bytes)),
            );
        }
        let generic = generic.iter().map(|(kind, count)| format!("{kind}={count}"));
        self.items("deploy.resources.reservations.generic_resources", generic);
        let Bounds { pids, swap, io_weight, io, huge_pages, layer_bytes } = bounds;
        self.maybe("pids_limit", *pids);
        self.set(
            "swap",
            match swap {
                Swap::Bytes(bytes) => Bytes(*bytes).to_string(),
                other => dashed(other),
            },
        );
        self.set("blkio_config.weight", io_weight);
        for IoBound { device, read_bps, write_bps } in io {
            let rate = |bytes: u64| (bytes != 0).then(|| format!("{device}:{}", Bytes(bytes)));
            self.items("blkio_config.device_read_bps", rate(*read_bps));
            self.items("blkio_config.device_write_bps", rate(*write_bps));
        }
        self.items(
            "huge-pages",
            huge_pages.iter().map(|(size, bytes)| format!("{}={}", Bytes(*size), Bytes(*bytes))),
        );
        self.maybe("storage_opt.size", layer_bytes.map(Bytes));
    }

    fn placement(&mut self, placement: &Placement) {
        // The platforms are a part of the image.
        let Placement {
            constraints,
            preferences,
            max_per_node,
            platforms: _,
            affinities,
            tolerations,
            strategy,
        } = placement;
        self.items("deploy.placement.constraints", constraints);
        self.items("deploy.placement.preferences", preferences);
        self.set("deploy.placement.max_replicas_per_node", max_per_node);
        self.items("affinities", affinities.iter().map(|it| format!("{} {it}", dashed(&it.rule))));
        self.items("tolerations", tolerations);
        self.maybe("filling", strategy.as_ref().map(dashed));
    }

    fn container(&mut self, container: &ContainerSpec, platforms: &[Platform]) {
        let ContainerSpec {
            name: _,
            image,
            image_digest,
            labels: own,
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
        self.all
            .push(Entry { detail: format!("{image_digest:?} {platforms:?}"), ..Entry::new("image", image) });
        self.variables("labels", labels(own));
        self.command("entrypoint", command);
        self.command("command", args);
        self.variables("environment", env.iter().map(|it| (&it.name, &it.value)));
        let texts =
            [("hostname", hostname), ("working_dir", workdir), ("user", user), ("stop_signal", stop_signal)];
        texts.into_iter().for_each(|(key, text)| self.maybe(key, text.as_ref()));
        [("init", init), ("tty", tty), ("read_only", read_only)]
            .into_iter()
            .for_each(|(key, is)| self.set(key, is));
        self.all.extend(mounts.iter().map(mount));
        self.time("stop_grace_period", Some(*stop_grace));
        let HealthSpec { test, interval, timeout, start_period, start_interval, retries } = health;
        match test {
            HealthTest::Image => {}
            HealthTest::None => self.set("healthcheck.disable", true),
            HealthTest::Probe(Probe::Command(message)) => self.command("healthcheck.test", message),
            HealthTest::Probe(probe) => self.command("healthcheck.test", &[probe.to_string()]),
        }
        let times = [("interval", interval), ("timeout", timeout), ("start_period", start_period)];
        for (key, time) in times.into_iter().chain([("start_interval", start_interval)]) {
            self.time(&format!("healthcheck.{key}"), *time);
        }
        self.maybe("healthcheck.retries", *retries);
        self.set("x-on-unhealthy", if *keeps_unhealthy { "keep" } else { "replace" });
        if let Some(readiness) = readiness {
            self.private(
                "readiness",
                &without_passwords(&readiness.probe.to_string()),
                &format!("{readiness:?}"),
            );
        }
        self.options(profile);
    }

    fn options(&mut self, profile: &RuntimeOptions) {
        // The API socket role is shown as the label that requests it.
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
        } = profile;
        let lists = [
            ("group_add", groups),
            ("cap_add", cap_add),
            ("cap_drop", cap_drop),
            ("dns_search", &dns.search),
        ];
        lists.into_iter().chain([("dns_opt", &dns.options)]).for_each(|(key, list)| self.items(key, list));
        self.items("dns", &dns.servers);
        let address = |at: &std::net::IpAddr| {
            if *at == HOST_GATEWAY_ADDR { "host-gateway".into() } else { at.to_string() }
        };
        self.items("extra_hosts", hosts.iter().map(|(name, at)| format!("{name}={}", address(at))));
        sysctls.iter().for_each(|(name, value)| self.set(&format!("sysctls.{name}"), value));
        let limit = |value: u64| if value == Ulimit::UNLIMITED { "-1".into() } else { value.to_string() };
        for (name, Ulimit { soft, hard }) in ulimits {
            self.set(&format!("ulimits.{name}"), format!("{}:{}", limit(*soft), limit(*hard)));
        }
        let device = |it: &Device| [&it.source, &it.target, &it.access].map(String::as_str).join(":");
        self.items("devices", devices.iter().map(|it| device(it).trim_end_matches(':').to_owned()));
        self.maybe("shm_size", shm_bytes.map(Bytes));
        self.set("oom_score_adj", oom_score_adj);
        self.set("userns_mode", dashed(userns));
        self.set("stdin_open", stdin);
        self.set("privileged", privileged);
        self.maybe("domainname", Some(domainname).filter(|name| !name.is_empty()));
        for (key, is_shared) in [("network_mode", host_network), ("pid", host_pid), ("ipc", host_ipc)] {
            self.maybe(key, is_shared.then_some("host"));
        }
        match seccomp {
            Seccomp::Default => {}
            Seccomp::Unconfined => self.set("security_opt.seccomp", "unconfined"),
            Seccomp::Custom(text) => self.private("security_opt.seccomp", "custom", text),
        }
        self.set("security_opt.no-new-privileges", !new_privileges);
        self.maybe("security_opt.apparmor", Some(apparmor).filter(|name| !name.is_empty()));
        self.all.extend(
            secrets.iter().map(|it| file("secrets", it)).chain(configs.iter().map(|it| file("configs", it))),
        );
        self.maybe("logging.driver", log.name.as_ref());
        log.options.iter().for_each(|(name, value)| self.set(&format!("logging.options.{name}"), value));
    }
}

/// `[HOST_IP:][PUBLISHED:]TARGET[/udp]`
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

/// `[SOURCE:]TARGET[:ro]`; other options are only compared.
fn mount(mount: &Mount) -> Entry {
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
    Entry { detail: format!("{mount:?}"), is_item: true, ..Entry::new(key, text) }
}

fn file(key: &str, file: &ContentFile) -> Entry {
    let text =
        if file.target.is_empty() { file.name.clone() } else { format!("{}:{}", file.name, file.target) };
    let detail = format!("{:?}", (file.version, file.uid, file.gid, file.mode, &file.on_change));
    Entry { detail, is_item: true, ..Entry::new(key, text) }
}

/// The name of a variant as users write it: `stop-first`.
fn dashed(variant: &impl Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        name.extend((letter.is_uppercase() && !name.is_empty()).then_some('-'));
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// A command line without the values of options and assignments that look like secrets.
fn without_passwords(line: &str) -> String {
    let mut follows_option = false;
    let word = |word: &str| {
        let is_value = std::mem::replace(
            &mut follows_option,
            word.starts_with("--") && !word.contains('=') && is_secret(word, ""),
        );
        match word.split_once('=') {
            _ if is_value && !word.starts_with("--") => HIDDEN.to_owned(),
            Some((name, _)) if is_secret("", name) => HIDDEN.to_owned(),
            Some((name, value)) if is_secret(name, value) => format!("{name}={HIDDEN}"),
            _ if is_secret("", word) => HIDDEN.to_owned(),
            _ => word.to_owned(),
        }
    };
    line.split(' ').map(word).collect::<Vec<_>>().join(" ")
}
