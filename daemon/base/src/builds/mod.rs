//! Integrates the image builder with the daemon: startup and shutdown, the networks of build steps, and committing
//! containers to images.

mod commit;
mod network;

pub use commit::commit;
pub use network::{create_egress_network, create_loopback_network};

use crate::activity::EventLog;
use crate::config::Config;
use anyhow::Result;
use futures_util::future::join_all;
use rswarm_builder::{Builder, is_builder_owned};
use rswarm_containers::executor::Executor;
use rswarm_containers::image::Store;
use rswarm_proto::v1 as pb;

/// Opens the builder, and cleans up after the builds and commits that an earlier daemon did not finish.
pub async fn open(config: &Config, executor: &Executor, images: &Store) -> Result<Builder> {
    commit::unpause_marked_task(executor, &config.run_dir).await;
    network::remove_leftovers(&config.run_dir).await;
    let settings = rswarm_builder::Config {
        directory: config.state_dir.join("builds"),
        cache_bytes_max: config.build_cache_bytes_max,
        memory_bytes: config.build_memory_bytes,
    };
    Builder::open(settings, executor.clone(), images.clone()).await
}

/// Removes the containers of running build steps at shutdown. Unlike tasks, they are of no use without the daemon.
pub async fn stop(config: &Config, executor: &Executor) {
    commit::unpause_marked_task(executor, &config.run_dir).await;
    let containers = executor.list();
    // Ignore errors: the lease of a leftover build step expires, and the next daemon process removes its container.
    join_all(containers.iter().filter(|it| is_builder_owned(&it.id)).map(|step| executor.remove(&step.id)))
        .await;
    network::remove_leftovers(&config.run_dir).await;
}

/// Records an event for each tag of a new image.
pub fn record_tags(activity: &EventLog, namespace: Option<&str>, image: &pb::BuildResult) {
    image.tags.iter().for_each(|tag| activity.record_image_event(namespace, "tag", &image.image_id, tag));
}
