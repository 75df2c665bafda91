//! Image garbage collection: removes unused images when the disk fills up. An image is removed only if it can be pulled
//! again and no service or rollback needs it. If no manager can list the needed images, nothing is removed.
//! The logs of removed tasks go first and the build cache next, which needs no manager.

use super::Member;
use anyhow::{Context as _, Result};
use futures_util::future::join;
use rswarm_agent::image_lease_holder;
use rswarm_agent::log_archive::LogArchive;
use rswarm_base::background::spawn_blocking;
use rswarm_base::doctor::disk;
use rswarm_base::rpc::dial::Purpose;
use rswarm_base::timer::sleep_coalesced;
use rswarm_containers::executor::State;
use rswarm_containers::image::{EvictableImage, Reference, Store};
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::dispatcher_client::DispatcherClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often the disk is measured.
const INTERVAL: Duration = Duration::from_secs(5);
/// The backoff after a pass that could not free enough space, to limit requests to managers and registries.
const BACKOFF: Duration = Duration::from_secs(25);
/// How often the logs of removed tasks are checked against their limits.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum time to retain an image that a user has pulled, since a service may be about to use it.
const USER_IMAGE_AGE_MIN: Duration = Duration::from_secs(120);
/// How long a node reports a full disk after an image did not fit. It then receives tasks again and retries.
const DISK_FULL_REPORT_PERIOD: Duration = Duration::from_secs(60);
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Garbage collects images until the member stops.
pub async fn run(member: Arc<Member>) {
    let watch = async {
        let mut next_pass = Instant::now();
        let mut reported = None;
        let mut freed_at = None;
        let mut next_log_pass = Instant::now();
        loop {
            sleep_coalesced(INTERVAL).await;
            if Instant::now() >= next_log_pass
                || member.conditions().iter().any(|condition| condition.kind() == Kind::Disk)
            {
                prune_logs(&member, false).await;
                next_log_pass = Instant::now() + LOG_INTERVAL;
            }
            let failure = finish_deferred_sweep(&member.host_services().images).await;
            member.set_conditions("image cleanup", failure.into_iter().collect());
            let disk_full_pull = member.host_services().images.take_disk_full_pull();
            if reported.take_if(|at: &mut Instant| at.elapsed() >= DISK_FULL_REPORT_PERIOD).is_some() {
                member.set_conditions("images", Vec::new());
            }
            if disk_full_pull.is_none() && (Instant::now() < next_pass || !needs_gc(&member, false).await) {
                continue;
            }
            let deleted_logs = prune_logs(&member, disk_full_pull.is_some()).await;
            let pruned = prune_build_cache(&member, disk_full_pull.is_some()).await;
            let removed = collect(&member, disk_full_pull.is_some()).await.unwrap_or_else(|error| {
                tracing::warn!("cannot remove unused images: {error:#}");
                0
            });
            if deleted_logs + pruned + removed > 0 {
                freed_at = Some(Instant::now().into_std());
            }
            match disk_full_pull {
                // An image that is removed during a pull keeps its files until the pull ends, so the next pull may fit.
                Some(pull) if freed_at.is_some_and(|at| at >= pull.started_at) => {
                    tracing::info!(
                        image = pull.image,
                        "a pull ran out of space, but some has been freed since"
                    );
                }
                Some(pull) => {
                    member.set_conditions("images", vec![disk::image_disk_full_condition(&pull.image)]);
                    reported = Some(Instant::now());
                }
                None => {}
            }
            if needs_gc(&member, false).await {
                next_pass = Instant::now() + BACKOFF;
            }
        }
    };
    member.stop_token().run_until_cancelled(join(watch, watch_namespaces(&member))).await;
}

/// Deletes the files of images that were removed while another image was being added. Returns the failure, if any.
async fn finish_deferred_sweep(images: &Store) -> Option<NodeCondition> {
    if !images.is_sweep_deferred() {
        return None;
    }
    let images = images.clone();
    let error = spawn_blocking(move || images.sweep_unreferenced()).await.ok()?.err()?;
    let message = format!("cannot delete the files of removed images: {error}");
    Some(NodeCondition::new(Kind::Host, message, "check the disk; the node keeps trying"))
}

/// On a manager, deletes the images and build caches of removed namespaces, which a new namespace with the same name
/// would otherwise inherit.
async fn watch_namespaces(member: &Member) {
    let mut checked = None;
    loop {
        let Some(view) = member.manager().map(|manager| manager.cluster().view().clone()) else {
            sleep_coalesced(INTERVAL).await;
            continue;
        };
        let mut changes = view.watch();
        changes.borrow_and_update();
        let names = Some(view.state().namespaces().map(|it| it.name.clone()).collect::<Vec<_>>());
        drop(view);
        if names != checked {
            match remove_orphaned_images(member).await {
                Ok(()) => checked = names,
                Err(error) => {
                    tracing::info!("cannot check for images of removed namespaces yet: {error:#}");
                    sleep_coalesced(INTERVAL).await;
                    continue;
                }
            }
        }
        if changes.changed().await.is_err() {
            sleep_coalesced(INTERVAL).await;
        }
    }
}

async fn remove_orphaned_images(member: &Member) -> Result<()> {
    let host = member.host_services().clone();
    let lister = member.host_services().clone();
    let (stores, mut stored) =
        spawn_blocking(move || (lister.images.partitions(), lister.builder.cached_namespaces())).await?;
    stored.extend(stores?.iter().filter_map(Store::namespace).map(str::to_owned));
    if stored.is_empty() {
        return Ok(());
    }
    // Use a linearizable read, because a manager that is still replaying its Raft log does not know all namespaces yet.
    let manager = member.manager().context("this node is no longer a manager")?;
    let state = timeout(LEADER_TIMEOUT, manager.cluster().read_linearizable()).await??;
    stored.retain(|namespace| !state.has_namespace(namespace));
    spawn_blocking(move || {
        stored.iter().try_for_each(|namespace| {
            host.builder.for_namespace(Some(namespace))?.prune_cache(&Default::default());
            Ok(host.images.remove_private_images(namespace)?)
        })
    })
    .await?
}

async fn needs_gc(member: &Member, is_collecting: bool) -> bool {
    let host = member.host_services();
    let directory = host.images.directory().to_owned();
    let usage = spawn_blocking(move || disk::disk_usage(&directory)).await.ok().flatten();
    usage.is_some_and(|usage| host.config.disk_thresholds.needs_gc(usage, is_collecting))
}

/// Deletes the logs of removed tasks that exceed their limits, or whose space is needed. Returns how many.
async fn prune_logs(member: &Member, is_out_of_space: bool) -> usize {
    let config = member.host_services().config.clone();
    let prune = move || {
        let thresholds = config.disk_thresholds;
        let is_full =
            |usage| thresholds.needs_gc(usage, false) || thresholds.detect_pressure(usage, true).is_some();
        LogArchive::new(&config)
            .prune(|| is_out_of_space || disk::disk_usage(&config.state_dir).is_some_and(is_full))
    };
    let deleted = spawn_blocking(prune).await.map_err(std::io::Error::other).flatten();
    let failure = deleted.as_ref().err().map(|error| {
        NodeCondition::new(
            Kind::Host,
            format!("cannot delete old logs: {error}"),
            "check the state directory's disk",
        )
    });
    member.set_conditions("log cleanup", failure.into_iter().collect());
    deleted.unwrap_or(0)
}

/// Halves the build cache until disk usage is below the threshold, or clears it if a pull has run out of space.
/// Returns how many records were removed.
async fn prune_build_cache(member: &Member, is_out_of_space: bool) -> usize {
    let host = member.host_services();
    let mut removed = 0;
    while host.config.disk_thresholds.has_gc() && (is_out_of_space || needs_gc(member, true).await) {
        let builder = host.builder.clone();
        let halve = move || {
            let keep_bytes = builder.list_cache().records.iter().map(|it| it.size_bytes).sum::<u64>() / 2;
            builder
                .prune_cache(&pb::PruneBuildCacheRequest { keep_bytes, ..Default::default() })
                .records
                .len()
        };
        let Ok(records @ 1..) = spawn_blocking(halve).await else { break };
        tracing::info!(records, "pruned the build cache to free disk space");
        removed += records;
    }
    removed
}

/// Removes images until disk usage is below the threshold, or all unused images if a pull has run out of space.
/// Returns how many were removed.
async fn collect(member: &Member, is_out_of_space: bool) -> Result<usize> {
    if !member.host_services().config.disk_thresholds.has_gc() {
        return Ok(0);
    }
    let mut removed = 0;
    let needed =
        timeout(LEADER_TIMEOUT, needed_images(member)).await.context("the leader did not respond")??;
    let images = member.host_services().images.clone();
    let containers = member.host_services().executor.list();
    let assignment = member.agent().assignment();
    let may_restart = move |container: &rswarm_containers::executor::Container| {
        let id = container.id.parse::<rswarm_control::ids::ContainerId>().ok();
        rswarm_agent::is_in_group(container)
            && id.and_then(|id| assignment.tasks.get(&id.task)).is_none_or(|task| !task.is_terminal)
    };
    let find = move || {
        // Release the image leases of exited containers. They are kept for their logs, but must not pin the images of
        // old revisions.
        for exited in containers.iter().filter(|it| matches!(it.state, State::Exited(_)) && !may_restart(it))
        {
            images.release(&image_lease_holder(&exited.id))?;
        }
        let mut candidates = Vec::new();
        for store in images.partitions()? {
            candidates
                .extend(store.evictable_images(&needed)?.into_iter().map(|image| (store.clone(), image)));
        }
        candidates.sort_by_key(|(_, image)| image.added_at);
        anyhow::Ok(candidates)
    };
    for (store, candidate) in spawn_blocking(find).await?? {
        if !is_out_of_space && !needs_gc(member, true).await {
            break;
        }
        if !can_be_pulled_again(member, &store, &candidate).await {
            continue;
        }
        let image = candidate.image;
        let name = image.references.iter().chain(&image.repo_digests).next().map(Reference::familiar_string);
        let (is_removed, swept) = spawn_blocking(move || store.evict(&image)).await??;
        if is_removed {
            removed += 1;
            tracing::info!(
                image = name,
                freed_bytes = swept.bytes,
                "removed an unused image to free disk space"
            );
        }
        // Stop for now if file deletion was deferred by a running pull, because disk usage cannot show yet whether
        // enough was freed.
        if swept.is_deferred && !is_out_of_space {
            break;
        }
    }
    Ok(removed)
}

async fn needed_images(member: &Member) -> Result<Vec<Reference>> {
    let leader = member.agent().leader().context("no leader is known")?;
    let channel = member.dialer().channel(&leader.node, &leader.addr, Purpose::Calls)?;
    let mut client = DispatcherClient::new(channel).max_decoding_message_size(64 << 20);
    let images = client.list_needed_images(pb::ListNeededImagesRequest {}).await?.into_inner().images;
    let reference = |image: pb::list_needed_images_response::Image| {
        let name: Reference = image.name.parse().ok()?;
        Some(image.digest.parse().map_or_else(|_| name.clone(), |digest| name.pinned_to(digest)))
    };
    Ok(images.into_iter().filter_map(reference).collect())
}

/// Whether an image could be pulled again after removal. Always true for an image fetched for a service. For an image
/// that a user pulled or tagged, the registry must still have the same digest.
async fn can_be_pulled_again(member: &Member, store: &Store, candidate: &EvictableImage) -> bool {
    let host = member.host_services();
    if !candidate.user_names.is_empty()
        && candidate.added_at.elapsed().is_ok_and(|age| age < USER_IMAGE_AGE_MIN)
    {
        return false;
    }
    let registries = rswarm_base::registry_credentials::for_namespace(&host.registries, store.namespace());
    for name in &candidate.user_names {
        // For a namespace's private image, query only a repository that it has a digest from: anyone can tag an image
        // with a registry that the namespace may not contact.
        if store.namespace().is_some()
            && candidate.image.repo_digests.iter().all(|it| it.name() != name.name())
        {
            return false;
        }
        let Ok(resolved) = host.images.resolve_remote(name, &registries).await else { return false };
        if !candidate.image.repo_digests.iter().any(|pinned| pinned.digest() == Some(&resolved.digest)) {
            return false;
        }
    }
    true
}
