//! The service that this node offers to managers: its tasks' logs, exec, attach, copy and port forwarding,
//! and measurements.

use super::usage::UsageCollector;
use super::volumes::{self, NodeVolumes};
use super::{copy, enter, log_stream, set_volumes};
use crate::log_archive::LogArchive;
use rswarm_base::host::HostServices;
use rswarm_base::image_namespace;
use rswarm_base::rpc::{Reply, Stream, stream_from_channel};
use rswarm_containers::executor::{Error as ExecutorError, Executor, NetworkTraffic, Usage};
use rswarm_containers::wall_clock;
use rswarm_control::ids::ContainerId;
use rswarm_netoverlay::peer::{Fault, PeerStatus};
use rswarm_netoverlay::{Overlay, ProblemKind};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use rswarm_proto::v1::enter_open::StreamKind;
use rswarm_proto::v1::task_action_request::What;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service `Agent`.
pub struct NodeApi {
    host: HostServices,
    overlay: Overlay,
    usage_collector: UsageCollector,
    node_volumes: NodeVolumes,
}

/// Overlay peer probing: probes per round, number of rounds, and reply timeout. A single reply completes all pending
/// probes; packet loss is taken from QUIC's counters.
const PROBES_PER_ROUND: u32 = 5;
const PROBE_ROUNDS: u32 = 10;
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// The default stop grace period, used when an older leader forwards the request without one.
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);

/// How many output chunks may be queued for a slow network; each is at most 32 KiB.
const QUEUE_CAPACITY: usize = 16;

impl NodeApi {
    /// Serves the containers and images of this host, and reports their resource usage.
    pub fn new(
        host: HostServices,
        overlay: Overlay,
        usage_collector: UsageCollector,
        copies: NodeVolumes,
    ) -> Self {
        Self { host, overlay, usage_collector, node_volumes: copies }
    }

    /// Serves an `Enter` RPC (exec, attach, copy or port forwarding) whose first message, `open`, has already been
    /// read.
    pub fn open_stream(
        &self,
        open: pb::EnterOpen,
        input: Streaming<pb::EnterInput>,
    ) -> Reply<Stream<pb::EnterOutput>> {
        let id = container_id_for_task(&open.task)?;
        let (sink, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let executor = self.host.executor.clone();
        match open.stream_kind {
            Some(StreamKind::Exec(options)) => rswarm_base::background::spawn(enter::exec(
                executor,
                self.host.activity.clone(),
                id,
                options,
                input,
                sink,
            )),
            Some(StreamKind::Forward(options)) => {
                rswarm_base::background::spawn(enter::forward(executor, id, options, input, sink))
            }
            Some(StreamKind::Attach(options)) => {
                rswarm_base::background::spawn(enter::attach(executor, id, options, input, sink))
            }
            Some(StreamKind::Copy(options)) => rswarm_base::background::spawn(copy::serve(
                executor,
                self.usage_collector.volumes(),
                id,
                options,
                input,
                sink,
            )),
            None => {
                return Err(Status::unimplemented(
                    "this node runs a different version that does not support this stream type",
                ));
            }
        };
        Ok(Response::new(stream_from_channel(receiver)))
    }
}

fn container_id_for_task(task: &str) -> Result<String, Status> {
    let id: ContainerId =
        task.parse().map_err(|error| Status::invalid_argument(format!("invalid task `{task}`: {error}")))?;
    Ok(id.to_string())
}

#[tonic::async_trait]
impl pb::agent_server::Agent for NodeApi {
    async fn task_logs(&self, request: Request<pb::TaskLogsRequest>) -> Reply<Stream<pb::TaskLogLine>> {
        let request = request.into_inner();
        let id = container_id_for_task(&request.task_id)?;
        log_stream::serve(&self.host.executor, &LogArchive::new(&self.host.config), &id, request).await
    }

    async fn list_logs(&self, request: Request<pb::ListLogsRequest>) -> Reply<pb::ListLogsResponse> {
        let archive = LogArchive::new(&self.host.config);
        let executor = self.host.executor.clone();
        let listed = rswarm_base::background::spawn_blocking(move || archive.list(&executor)).await;
        let mut logs = listed.map_err(|error| Status::internal(error.to_string()))?;
        logs.retain(|log| log.service_name.starts_with(&request.get_ref().service_prefix));
        Ok(Response::new(pb::ListLogsResponse { logs }))
    }

    async fn enter(&self, request: Request<Streaming<pb::EnterInput>>) -> Reply<Stream<pb::EnterOutput>> {
        let mut input = request.into_inner();
        let Some(pb::EnterInput { what: Some(Input::Open(open)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must open the stream"));
        };
        self.open_stream(open, input)
    }

    async fn ask(&self, request: Request<pb::TaskActionRequest>) -> Reply<pb::TaskActionResponse> {
        let namespace = image_namespace::from_request(&request);
        let query = request.into_inner();
        let id = container_id_for_task(&query.task)?;
        let kind = query.what();
        let mut response = pb::TaskActionResponse { task_id: query.task, ..Default::default() };
        let to_status = |error: ExecutorError| Status::failed_precondition(error.to_string());
        match kind {
            What::Unspecified if query.what != 0 => {
                return Err(Status::unimplemented(
                    "this node runs a different version that does not support this operation",
                ));
            }
            What::Unspecified => return Err(Status::invalid_argument("no operation specified")),
            What::Pause => self.host.executor.pause(&id).await.map_err(to_status)?,
            What::Unpause => self.host.executor.unpause(&id).await.map_err(to_status)?,
            What::Top => {
                let processes = self.host.executor.processes(&id).await.map_err(to_status)?;
                response.processes = processes.into_iter().map(process_to_proto).collect();
            }
            What::Kill => kill(&self.host.executor, &id, query.signal).await?,
            What::Stop => {
                let grace = query.grace_ns.map_or(DEFAULT_STOP_GRACE, Duration::from_nanos);
                self.host.executor.stop(&id, grace).await.map_err(to_status)?;
            }
            What::Commit => {
                // The options are missing if an older leader, which does not know them, forwarded the request.
                let options = query.commit.ok_or_else(|| {
                    Status::unimplemented(
                        "the leader's version of rswarm cannot commit tasks: upgrade the managers",
                    )
                })?;
                let image = rswarm_base::builds::commit(
                    self.host.clone(),
                    namespace,
                    id.clone(),
                    super::image_lease_holder(&id),
                    options,
                )
                .await;
                response.image =
                    Some(image.map_err(|error| Status::failed_precondition(format!("{error:#}")))?);
            }
            What::Stats => {
                response.usage = Some(read_task_usage(&self.host.executor, &id).await.map_err(to_status)?)
            }
        }
        let record = |action, attributes: &[(&str, &str)]| {
            self.host.activity.record_container_event(&self.host.executor, &id, action, attributes)
        };
        match kind {
            What::Pause => record("pause", &[]),
            What::Unpause => record("unpause", &[]),
            What::Stop => record("stop", &[]),
            What::Kill => record("kill", &[("signal", &query.signal.to_string())]),
            What::Unspecified | What::Top | What::Stats | What::Commit => {}
        }
        Ok(Response::new(response))
    }

    async fn peers(&self, _: Request<pb::PeersRequest>) -> Reply<pb::PeersResponse> {
        let status = self.overlay.status().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let connected = status.peers.iter().filter(|peer| peer.connected);
        let requested = connected.map(|peer| async move {
            let sent = peer.packets_sent;
            let lost = peer.packets_lost;
            let mut counts =
                ProbeCounts { previously_sent: sent, previously_lost: lost, ..ProbeCounts::default() };
            for _ in 0..PROBE_ROUNDS {
                let probe = || tokio::time::timeout(PROBE_TIMEOUT, self.overlay.probe(peer.node.clone()));
                let replies = futures_util::future::join_all((0..PROBES_PER_ROUND).map(|_| probe())).await;
                counts.probes_sent += PROBES_PER_ROUND;
                counts.replies_received +=
                    replies.iter().map(|response| u32::from(*response == Ok(true))).sum::<u32>();
                // Stop probing a peer that responds to none of the first probes.
                if counts.replies_received == 0 {
                    break;
                }
            }
            (peer.node.clone(), counts)
        });
        let requested: BTreeMap<_, _> = futures_util::future::join_all(requested).await.into_iter().collect();
        // Let the loss counters catch up: QUIC detects a lost packet only when a later packet is acknowledged.
        tokio::time::sleep(PROBE_TIMEOUT).await;
        // Read the overlay's status again, so that its counters include the probes just sent.
        let status = self.overlay.status().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let peers = status.peers.into_iter().map(|status| {
            let counts = requested.get(&status.node).copied().unwrap_or_default();
            peer_to_proto(status, counts)
        });
        let at = wall_clock::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let at_ms = at.as_millis() as u64;
        let restarts = status.restarts;
        let peers = peers.collect();
        // Omit problems with peers and data thread restarts, because the leader derives those from the metrics.
        let is_local =
            |kind: &ProblemKind| kind.peer().is_none() && *kind != ProblemKind::DataThreadRestarted;
        let problems = self.overlay.problems().await.into_iter().filter(|problem| is_local(&problem.kind));
        let messages =
            problems.map(|problem| format!("{}\nhelp: {}", problem.message, problem.fix)).collect();
        Ok(Response::new(pb::PeersResponse { at_ms, peers, restarts, problems: messages }))
    }

    async fn throughput(&self, request: Request<pb::ThroughputRequest>) -> Reply<pb::ThroughputResponse> {
        let peer = rswarm_netoverlay::table::NodeId::new(request.into_inner().node);
        let response = match self.overlay.throughput(peer).await {
            Ok(measured) => {
                let bits_per_second = measured.bits_per_second();
                pb::ThroughputResponse { bits_per_second, ..Default::default() }
            }
            Err(error) => pb::ThroughputResponse { error: error.to_string(), ..Default::default() },
        };
        Ok(Response::new(response))
    }

    async fn r#use(&self, request: Request<pb::UseRequest>) -> Reply<pb::NodeUse> {
        Ok(Response::new(self.usage_collector.measure(request.into_inner()).await))
    }

    async fn find_image(&self, request: Request<pb::FindImageRequest>) -> Reply<pb::FindImageResponse> {
        let images = self.host.images.in_namespace(image_namespace::from_request(&request).as_deref());
        let name = request.into_inner().name;
        let found = rswarm_base::background::spawn_blocking(move || images.find_stored_image(&name)).await;
        let found = found.map_err(|_| Status::internal("the image store panicked"))?;
        let response = found.map(|stored| pb::FindImageResponse {
            digest: stored.digest.to_string(),
            os: stored.os,
            architecture: stored.architecture,
            by_service: stored.by_service,
            is_original: stored.is_original,
        });
        Ok(Response::new(response.unwrap_or_default()))
    }

    async fn copy_image(&self, request: Request<pb::CopyImageRequest>) -> Reply<pb::CopyImageResponse> {
        let replicator = rswarm_base::blobs::ImageReplicator::new(
            self.host.images.clone(),
            self.host.registries.clone(),
            std::sync::Arc::new(|| None),
        );
        let copied = replicator
            .copy_from_peers(image_namespace::from_request(&request), &request.get_ref().reference)
            .await;
        copied.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(pb::CopyImageResponse {}))
    }

    async fn measure_volumes(
        &self,
        request: Request<pb::MeasureVolumesRequest>,
    ) -> Reply<pb::MeasureVolumesResponse> {
        let copies = volumes::measure(&self.node_volumes, request.into_inner().moves_only).await?;
        Ok(Response::new(pb::MeasureVolumesResponse { copies }))
    }

    async fn export_volume(
        &self,
        request: Request<pb::ExportVolumeRequest>,
    ) -> Reply<Stream<pb::ExportVolumeChunk>> {
        volumes::export(&self.node_volumes, &request.into_inner().name).await.map(Response::new)
    }

    async fn remove_volumes(
        &self,
        request: Request<pb::RemoveVolumesRequest>,
    ) -> Reply<pb::RemoveVolumesResponse> {
        let executor = self.host.executor.clone();
        let volumes = self.usage_collector.volumes();
        let request = request.into_inner();
        let removed = rswarm_base::background::spawn_blocking(move || {
            set_volumes::remove(&executor, &volumes, &request)
        })
        .await;
        let removed = removed.map_err(|_| Status::internal("the volume store panicked"))?;
        removed.map(Response::new).map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

/// Probe counts for a peer.
#[derive(Clone, Copy, Default)]
struct ProbeCounts {
    /// The sent and lost packet counts before this measurement, as a baseline: they may include an old outage.
    previously_sent: u64,
    previously_lost: u64,
    probes_sent: u32,
    replies_received: u32,
}

fn peer_to_proto(status: PeerStatus, counts: ProbeCounts) -> pb::OverlayPeer {
    pb::OverlayPeer {
        node: status.node.to_string(),
        addr: status.underlay.to_string(),
        connected: status.connected,
        suspect: status.suspect,
        silent_ms: status.idle_time.as_millis() as u64,
        rtt_us: status.rtt.map_or(0, |rtt| rtt.as_micros() as u64),
        packet_max: status.packet_max.map_or(0, u32::from),
        // Saturate, because the counters restart from 0 if the peer reconnected during the measurement.
        packets_sent: status.packets_sent.saturating_sub(counts.previously_sent),
        packets_lost: status.packets_lost.saturating_sub(counts.previously_lost),
        asked: counts.probes_sent,
        answered: counts.replies_received,
        certificate_rejected: Some(matches!(status.error, Some(Fault::Certificate(_)))),
        error: status.error.map(|fault| fault.to_string()).unwrap_or_default(),
    }
}

fn process_to_proto(process: rswarm_containers::executor::Process) -> pb::TaskProcess {
    pb::TaskProcess {
        uid: process.uid,
        pid: process.pid.unsigned_abs(),
        ppid: process.ppid.unsigned_abs(),
        started_at_ms: process.started_unix_ms,
        cpu_ns: process.cpu_ns,
        tty: process.tty,
        command: process.command,
    }
}

async fn kill(executor: &Executor, id: &str, signal: i32) -> Result<(), Status> {
    // Signal 0 means that an older leader dropped the field when it forwarded the request.
    if signal == 0 {
        return Err(Status::unimplemented("the leader runs a different version that cannot forward signals"));
    }
    let to_status = |error: ExecutorError| Status::failed_precondition(error.to_string());
    executor.kill(id, signal).await.map_err(to_status)?;
    // Unpause the container, because a frozen process may not react even to SIGKILL. This fails only if it has already
    // exited.
    if signal == nix::libc::SIGKILL && executor.is_paused(id) {
        let _ = executor.unpause(id).await;
    }
    Ok(())
}

async fn read_task_usage(executor: &Executor, id: &str) -> Result<pb::TaskUsage, ExecutorError> {
    let traffic = executor.traffic(id).await?;
    Ok(usage_to_proto(executor.stats(id).await?, traffic, rswarm_base::machine::memory_bytes()))
}

/// A container's current resource usage, on a host with `machine_bytes` of memory.
pub(super) fn usage_to_proto(usage: Usage, traffic: NetworkTraffic, machine_bytes: u64) -> pb::TaskUsage {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    pb::TaskUsage {
        at_ns: now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64,
        cpu_ns: usage.cpu_ns,
        throttled_periods: usage.throttled_periods,
        memory_bytes: usage.memory_bytes,
        memory_limit_bytes: usage.memory_limit_bytes.unwrap_or(machine_bytes),
        pids: usage.pids,
        oom_kills: usage.oom_kills,
        received_bytes: traffic.received_bytes,
        sent_bytes: traffic.sent_bytes,
        read_bytes: usage.read_bytes,
        written_bytes: usage.written_bytes,
        pressure: usage.pressure.map(|pressure| pb::Pressure {
            cpu: pressure.cpu,
            memory: pressure.memory,
            io: pressure.io,
        }),
        user_cpu_ns: usage.user_cpu_ns,
        system_cpu_ns: usage.system_cpu_ns,
        periods: usage.periods,
        throttled_ns: usage.throttled_ns,
        charged_bytes: usage.charged_bytes,
        anonymous_bytes: usage.anonymous_bytes,
        cache_bytes: usage.cache_bytes,
        swap_bytes: usage.swap_bytes,
        reads: usage.reads,
        writes: usage.writes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_lost_before_the_probes_do_not_count() {
        let status = PeerStatus {
            node: rswarm_netoverlay::table::NodeId::new("n2"),
            underlay: ([192, 0, 2, 2], 2377).into(),
            connected: true,
            suspect: false,
            idle_time: Duration::ZERO,
            unacknowledged_for: Duration::ZERO,
            rtt: None,
            packet_max: None,
            packets_sent: 1110,
            packets_lost: 212,
            error: None,
        };
        let report = |sent, lost| {
            let report = peer_to_proto(
                status.clone(),
                ProbeCounts { previously_sent: sent, previously_lost: lost, ..ProbeCounts::default() },
            );
            (report.packets_sent, report.packets_lost)
        };
        assert_eq!(report(1000, 200), (110, 12));
        assert_eq!(report(5000, 300), (0, 0), "another connection took its place");
    }
}
