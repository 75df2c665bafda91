//! The services of this machine that a member of a cluster uses: containers, images and volumes.

use crate::activity::EventLog;
use crate::config::Config;
use crate::task_sockets::TaskSockets;
use rswarm_builder::Builder;
use rswarm_containers::executor::Executor;
use rswarm_containers::image::{RegistrySettings, Store};
use rswarm_containers::upload;
use rswarm_containers::volume::VolumeStore;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Shared handles to this machine's local subsystems, such as the container executor and the image and volume stores.
#[derive(Clone)]
#[allow(missing_docs, reason = "the names and types are self-explanatory")]
pub struct HostServices {
    pub activity: Arc<EventLog>,
    pub builder: Builder,
    pub config: Arc<Config>,
    pub executor: Arc<Executor>,
    /// The OpenTelemetry exporter's current errors.
    pub export_problems: watch::Receiver<BTreeSet<String>>,
    pub images: Arc<Store>,
    pub registries: Arc<RegistrySettings>,
    pub volumes: Arc<VolumeStore>,
    pub uploads: Arc<upload::Store>,
    pub task_sockets: Arc<TaskSockets>,
}
