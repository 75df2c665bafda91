//! Removes unused images when the disk fills up. Only images that can be fetched again are removed, and none that a
//! service or a rollback needs. Without a manager to name those, nothing is removed.

use super::Member;
use crate::background::spawn_blocking;
use crate::doctor::disk;
use crate::rpc::dial::Purpose;
use anyhow::{Context as _, Result};
use rswarm_containers::image::{Evictable, Reference};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::dispatcher_client::DispatcherClient;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often the disk is measured.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a pass that could not free enough, so that managers and registries are not asked all the time.
const BACKOFF: Duration = Duration::from_secs(25);
/// An image that a user has pulled stays at least this long, since a service for it may be about to follow.
const USER_IMAGE_AGE_MIN: Duration = Duration::from_secs(120);
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let watch = async {
        loop {
            sleep(INTERVAL).await;
            if !needs_gc(&member, false).await {
                continue;
            }
            if let Err(error) = collect(&member).await {
                tracing::warn!("cannot remove unused images: {error:#}");
            }
            if needs_gc(&member, false).await {
                sleep(BACKOFF).await;
            }
        }
    };
    member.stopping().run_until_cancelled(watch).await;
}

async fn needs_gc(member: &Member, is_collecting: bool) -> bool {
    let host = member.host_services();
    let directory = host.images.directory().to_owned();
    let usage = spawn_blocking(move || disk::usage(&directory)).await.ok().flatten();
    usage.is_some_and(|usage| host.config.disk_thresholds.needs_gc(usage, is_collecting))
}

async fn collect(member: &Member) -> Result<()> {
    let store = member.host_services().images.clone();
    let needed =
        timeout(LEADER_TIMEOUT, needed_images(member)).await.context("the leader does not respond")??;
    let images = store.clone();
    for candidate in spawn_blocking(move || images.evictable(&needed)).await?? {
        if !needs_gc(member, true).await {
            break;
        }
        if !can_be_pulled_again(member, &candidate).await {
            continue;
        }
        let image = candidate.image;
        let name = image.references.iter().chain(&image.repo_digests).next().map(Reference::familiar);
        let store = store.clone();
        let (is_removed, swept) = spawn_blocking(move || store.evict(&image)).await??;
        if is_removed {
            tracing::info!(
                image = name,
                freed_bytes = swept.bytes,
                "removed an unused image to free disk space"
            );
        }
        // During a pull no files are deleted, so the usage does not show whether this was enough.
        if swept.deferred {
            break;
        }
    }
    Ok(())
}

async fn needed_images(member: &Member) -> Result<Vec<Reference>> {
    let leader = member.agent().leader().context("no leader is known")?;
    let channel = member.dialer().channel(&leader.node, &leader.addr, Purpose::Calls)?;
    let mut client = DispatcherClient::new(channel).max_decoding_message_size(64 << 20);
    let images = client.list_needed_images(pb::ListNeededImagesRequest {}).await?.into_inner().images;
    let reference = |image: pb::list_needed_images_response::Image| {
        let name: Reference = image.name.parse().ok()?;
        Some(image.digest.parse().map_or_else(|_| name.clone(), |digest| name.pinned(digest)))
    };
    Ok(images.into_iter().filter_map(reference).collect())
}

/// A copy that was fetched for a service can be fetched again from where it came. A name that a user gave is only given
/// up if the registry confirms it.
async fn can_be_pulled_again(member: &Member, candidate: &Evictable) -> bool {
    let host = member.host_services();
    if !candidate.user_names.is_empty() && candidate.added.elapsed().is_ok_and(|age| age < USER_IMAGE_AGE_MIN)
    {
        return false;
    }
    for name in &candidate.user_names {
        let Ok(found) = host.images.look_up(name, &host.registries).await else { return false };
        if !candidate.image.repo_digests.iter().any(|pinned| pinned.digest() == Some(&found.digest)) {
            return false;
        }
    }
    true
}
