//! RUN: runs a command in a container, and keeps the container's writable layer.

mod agent;
mod cache_mounts;
mod container;
mod mounts;
mod output;
mod shell;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rswarm_containers::executor::{ContainerRequest, ExitRecord, LogDriver, describe_exit};
use rswarm_control::model::{Ulimit, Userns};
use rswarm_dockerfile::{Network, Run};
use rswarm_system::tree_usage::measure_tree;
use rswarm_system::wall_clock::now_ms;

use crate::cache::{Key, Lease, TempPath};
use crate::step::StepRun;
use crate::{StepNetwork, lock};
use container::Container;
use mounts::Mounts;
use output::OutputFilter;

/// The hostname of every build container. It is fixed because commands may write it into files.
const HOSTNAME: &str = "builder";
const PIDS_MAX: u64 = 8192;
/// The cgroup CPU weight of a build step. It is lower than the weight of services, which is 100.
const CPU_WEIGHT: u16 = 20;
/// Makes the OOM killer choose build steps before services.
const OOM_SCORE_ADJ: i32 = 1000;
/// The cache index is saved right after a step that took longer than this, in case the daemon stops before the build
/// finishes.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_secs(1);

/// Executes a RUN step, unless it is cached. Returns its layer and the cache key of all its inputs.
pub fn run<'a>(step: &StepRun<'_, 'a>, run: &Run) -> Result<(Lease<'a>, Key)> {
    let build = step.build;
    let settings = &step.build.settings;
    let mounted = mounts::input_keys(build, run)?;
    let key = Key::of(&(
        &step.rootfs.inputs_key,
        &step.definition,
        &mounted,
        &settings.hosts,
        settings.network_of(run),
    ));
    let step_lock = step.lock(&key)?;
    let max_age_ms = settings.request.max_age_ms;
    step.progress.start(match build.cache.find(&key).filter(|_| !step.no_cache) {
        Some(layer) if max_age_ms == 0 || now_ms().saturating_sub(layer.record().ran_ms) <= max_age_ms => {
            return Ok((layer, key));
        }
        Some(_) => "older than --max-age",
        None => step.miss_reason(!mounted.is_empty()),
    });

    let started = Instant::now();
    let mut request = container_request(step, run);
    let mounts = Mounts::prepare(step, run, &mut request)?;
    let slot = build.builder.step_slots.try_acquire().or_else(|_| {
        step.progress.report_waiting("waiting for other steps on this node");
        anyhow::Ok(build.session.wait(build.builder.step_slots.acquire())??)
    })?;
    let network = attach_network(step, run, &mut request)?;
    let mut output = OutputFilter::new(&mounts.secrets);
    let container = Container::create(build, request.clone())?;
    let exit = container.run(step.progress, &mut output, &mounts.agents)?;
    drop(slot);
    if exit.code != 0 {
        drop(step_lock);
        let error = describe_failure(&exit, &request);
        if let Some(failure) = step.progress.fail(&error, Some(exit.code), output.last_lines())
            && let Some(options) = &settings.request.shell
        {
            request.args = vec![run.shell.clone()];
            shell::open(build, container, request, &mounts.agents, options, failure);
        }
        return Err(error);
    }
    let layer = store_layer(step, &container.into_layer()?)?;
    layer.add_keys(&[key.clone(), step.position_key()]);
    if let Some((egress, network)) = network {
        lock(&build.idle_networks).entry(egress).or_default().push(network);
    }
    if started.elapsed() > SLOW_STEP_THRESHOLD {
        build.cache.save();
    }
    Ok((layer, key))
}

/// Adds a layer to the cache. If the step produced the same files last time, the old layer is used instead, so that the
/// image keeps its digest.
fn store_layer<'a>(step: &StepRun<'_, 'a>, layer: &TempPath) -> Result<Lease<'a>> {
    let cache = step.build.cache;
    let images = &step.build.builder.images;
    if let Some(previous) = cache.find(&step.position_key())
        // Compare the sizes with a tolerance, because identical files can occupy slightly different numbers of blocks.
        && previous.record().bytes.abs_diff(measure_tree(&layer.0)?.bytes) < 1 << 20
        && let (Ok(old), Ok(new)) = (images.content_id(&previous.directory()), images.content_id(&layer.0))
        && old == new
    {
        previous.update(|record| record.ran_ms = now_ms());
        return Ok(previous);
    }
    cache.insert(layer, step.title, &step.definition)
}

fn container_request(step: &StepRun, run: &Run) -> ContainerRequest {
    let build = step.build;
    let options = step.build.settings.request;
    let non_zero = |value: u64| (value != 0).then_some(value);
    let mut request = ContainerRequest::new("", step.rootfs.lower_dirs(build.cache), run.args.clone());
    request.env = [&run.proxy_env[..], &run.env].concat();
    request.user.clone_from(&run.user);
    request.workdir.clone_from(&run.workdir);
    request.hostname = HOSTNAME.into();
    request.self_contained_layer = true;
    request.limits.pids = Some(PIDS_MAX);
    request.limits.cpu_weight = Some(CPU_WEIGHT);
    request.limits.nano_cpus = non_zero(options.nano_cpus);
    request.limits.memory_bytes = non_zero(options.memory_bytes).or(non_zero(build.builder.memory_bytes));
    // Send the output only to the client, not to a log. As with a pipe, the command blocks if its output is not read.
    request.log_options.driver = LogDriver::None;
    request.options.awaits_listener = true;
    // Do not set `no_new_privs`, because Dockerfiles use sudo.
    request.options.new_privileges = true;
    request.options.oom_score_adj = OOM_SCORE_ADJ;
    request.options.userns = if options.user_namespace { Userns::Auto } else { Userns::Host };
    request.options.shm_bytes = non_zero(options.shm_bytes);
    request.options.hosts.clone_from(&build.settings.hosts);
    let ulimits = options
        .ulimits
        .iter()
        .map(|(name, limit)| (name.clone(), Ulimit { soft: limit.soft, hard: limit.hard }));
    request.options.ulimits = ulimits.collect();
    request
}

/// Assigns a network namespace to the step. Returns whether it has egress and the namespace itself, or `None` for the
/// host network.
fn attach_network(
    step: &StepRun,
    run: &Run,
    request: &mut ContainerRequest,
) -> Result<Option<(bool, StepNetwork)>> {
    let build = step.build;
    let mode = step.build.settings.network_of(run);
    let egress = mode == Network::Default;
    if !egress {
        request.options.hosts.push((HOSTNAME.into(), std::net::Ipv4Addr::LOCALHOST.into()));
    }
    if mode == Network::Host {
        request.options.host_network = true;
        return Ok(None);
    }
    let idle = lock(&build.idle_networks).get_mut(&egress).and_then(Vec::pop);
    let network = match idle {
        Some(network) => network,
        None => build.session.runtime.block_on(build.node.create_network(egress))?,
    };
    request.netns = Some(network.namespace.clone());
    request.addresses.clone_from(&network.addresses);
    request.options.dns = network.dns.clone();
    Ok(Some((egress, network)))
}

fn describe_failure(exit: &ExitRecord, request: &ContainerRequest) -> anyhow::Error {
    let detail = match (request.limits.memory_bytes, exit.pid_limit_hit) {
        (Some(bytes), _) if exit.oom_killed => {
            format!(
                "it ran out of memory (its limit is {} MiB; see --memory and the node's `build-memory`)",
                bytes >> 20
            )
        }
        (_, Some(limit)) => format!("it hit the limit of {limit} processes and threads"),
        _ => describe_exit(exit),
    };
    anyhow!(
        "the command failed with exit code {}{}{detail}",
        exit.code,
        if detail.is_empty() { "" } else { ": " }
    )
}
