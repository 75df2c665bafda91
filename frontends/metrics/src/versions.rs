//! The versions of rswarm, the kernel and the distribution, under the names of the exporters that rswarm replaces.

use super::machine::Machine;
use super::text::{Kind, Labels, TextEncoder};
use rswarm_proto::v1 as pb;

/// Adds the version of rswarm, of the kernel and of the distribution.
pub(super) fn add(text: &mut TextEncoder, status: &pb::StatusResponse, machine: &Machine) {
    let version = &status.version;
    let kernel = &machine.kernel;
    let system = &machine.distribution;
    let labels = Labels::single("cadvisorVersion", version)
        .with("dockerVersion", version)
        .with("kernelVersion", kernel)
        .with("osVersion", system);
    let help = "The versions of rswarm, the kernel and the distribution.";
    text.add(Kind::Gauge, "cadvisor_version_info", help, [(labels, 1.0)]);
    let labels = Labels::single("version", version);
    text.add(Kind::Gauge, "node_exporter_build_info", "The version of rswarm.", [(labels, 1.0)]);
    let labels = Labels::single("version", version)
        .with("architecture", std::env::consts::ARCH)
        .with("daemon_id", &status.node_id)
        .with("graphdriver", "overlay2")
        .with("kernel", kernel)
        .with("os", system)
        .with("os_type", "linux");
    text.add(Kind::Gauge, "engine_daemon_engine_info", help, [(labels, 1.0)]);
}
