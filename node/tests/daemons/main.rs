//! Real daemons in network sandboxes. All modules share one test binary, because each takes seconds to build.

mod acme;
mod builds;
mod cluster_backups;
mod cluster_volumes;
mod contents;
mod cron;
mod dependencies;
mod devices;
mod disk_pressure;
mod docker_api;
mod docker_builds;
mod docker_clients;
mod docker_sockets;
mod doctor;
mod habits;
mod host_addresses;
mod host_network;
mod http;
mod hung_mount;
#[path = "../../../containers/tests/image_kit/mod.rs"]
mod image_kit;
mod lab;
mod metrics;
mod monitoring;
mod name_service;
mod no_quorum;
mod page;
mod peer_pulls;
mod pid_limit;
mod rejections;
mod relative_mounts;
mod released;
mod remote;
#[path = "../sandbox/mod.rs"]
mod sandbox;
mod scheduled_stacks;
mod sets;
mod shutdown;
mod stacks;
mod stop;
mod tags;
mod timeouts;
#[path = "../tls/mod.rs"]
mod tls;
mod volume_backups;
mod volume_restores;
mod volumes;
