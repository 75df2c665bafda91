//! Serves BuildKit's `Control` and `LLBBridge` services on one connection.

use super::grpc::{self, Reader, Writer, decode};
use super::jobs::Jobs;
use super::messages::{
    Capability, FrontendRequest, FrontendResponse, Info, Platform, Pong, PruneRequest, ReturnRequest,
    SolveRequest, SolveResponse, Text, UsageRecord, UsageRequest, UsageResponse, Version, Worker, Workers,
    timestamp,
};
use super::session::SessionIdentity;
use super::{options, solve};
use crate::build::{Builds, cache, unsupported};
use crate::timestamp::now_ms;
use crate::{Client, Failure, pb};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use prost::Message as _;
use rswarm_formats::terminal::escape;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The maximum number of concurrent gRPC calls on one connection. Each build uses up to three.
const CALLS_MAX: u32 = 1_024;
/// The interval and timeout of the pings that detect a lost client, whose builds are then canceled.
const KEEPALIVE: Duration = Duration::from_secs(150);

const FRONTEND_CAPABILITIES: [&str; 3] = ["solve.base", "return", "proto.refarray"];
/// The LLB capabilities announced to buildx. `cache.gha` and `cache.s3` are not supported, but without them buildx
/// would silently drop those cache options instead of letting us reject them.
const LLB_CAPABILITIES: [&str; 4] = ["exporter.multiple", "gc.freespacefilter", "cache.gha", "cache.s3"];
/// What buildx needs to ask for the policy file in a remote context. Without these, it would tell the user to update the
/// server instead of showing our rejection.
const REMOTE_CONTEXT_CAPABILITIES: [&str; 13] = [
    "constraints",
    "file.base",
    "meta.description",
    "platform",
    "source.git",
    "source.git.checksum",
    "source.git.fullurl",
    "source.git.httpauth",
    "source.git.keepgitdir",
    "source.git.knownsshhosts",
    "source.git.mountsshsock",
    "source.git.subdir",
    "source.http",
];

struct Control {
    client: Client,
    builds: Arc<Builds>,
    jobs: Jobs,
}

pub(super) async fn serve(connection: Upgraded, client: Client, builds: Arc<Builds>) -> hyper::Result<()> {
    let control = Arc::new(Control { client, builds, jobs: Jobs::default() });
    let respond = service_fn(move |request| {
        let (writer, body) = Writer::new();
        tokio::spawn(control.clone().respond(request, writer));
        std::future::ready(http::Response::builder().header("content-type", grpc::CONTENT_TYPE).body(body))
    });
    http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .max_concurrent_streams(CALLS_MAX)
        .serve_connection(connection, respond)
        .await
}

impl Control {
    async fn respond(self: Arc<Self>, request: http::Request<Incoming>, writer: Writer) {
        let result = tokio::select! {
            () = writer.closed() => return,
            result = self.dispatch(request, &writer) => result,
        };
        writer.finish(result.err().unwrap_or_else(|| Status::ok(""))).await;
    }

    async fn dispatch(&self, request: http::Request<Incoming>, writer: &Writer) -> Result<(), Status> {
        let (head, body) = request.into_parts();
        let job = head
            .headers
            .get("buildkit-controlapi-buildid")
            .and_then(|id| id.to_str().ok())
            .unwrap_or_default();
        let mut reader = Reader::new(body);
        let method = head.uri.path().trim_start_matches("/moby.buildkit.v1.");
        if method == "Control/Session" {
            return self.builds.sessions.tunnel(SessionIdentity::read(&head.headers)?, reader, writer).await;
        }
        let message = reader.next().await?.unwrap_or_default();
        let response = match method {
            "Control/Info" => {
                let version = concat!("rswarm-", env!("CARGO_PKG_VERSION")).into();
                Info { version: Some(Version { version }) }.encode_to_vec()
            }
            "Control/ListWorkers" => workers().encode_to_vec(),
            "Control/Solve" => self.solve(decode(message)?).await?.encode_to_vec(),
            "Control/Status" => {
                let mut updates = self.jobs.join_status(&decode::<Text>(message)?.value)?;
                while let Some(update) = updates.recv().await {
                    writer.send(update.encode_to_vec()).await;
                }
                return Ok(());
            }
            "Control/DiskUsage" => self.disk_usage(decode(message)?).await?.encode_to_vec(),
            "Control/Prune" => return Ok(self.prune(decode(message)?, writer).await?),
            "frontend.LLBBridge/Ping" => capabilities().encode_to_vec(),
            "frontend.LLBBridge/Solve" => {
                let frontend: FrontendRequest = decode(message)?;
                // buildx sends LLB only to read from a remote context.
                if frontend.frontend.is_empty() && !frontend.definition.is_empty() {
                    return Err(crate::build::unsupported_remote_context().into());
                }
                options::check_frontend(&frontend)?;
                self.jobs.set_frontend(job, frontend)?;
                FrontendResponse { result: Some(()) }.encode_to_vec()
            }
            "frontend.LLBBridge/Return" => {
                let error = decode::<ReturnRequest>(message)?.error;
                self.jobs.release(job, error.map(|error| Status::unknown(error.message)))?;
                Vec::new()
            }
            method => {
                return Err(Status::unimplemented(format!("rswarm does not support BuildKit's {method}")));
            }
        };
        writer.send(response).await;
        Ok(())
    }

    async fn solve(&self, request: SolveRequest) -> Result<SolveResponse, Status> {
        let (released, updates) = self.jobs.join_solve(&request.id)?;
        // Clients other than buildx specify the frontend in this request, and never call `LLBBridge`.
        if !request.frontend.is_empty() || !request.definition.is_empty() {
            let frontend = FrontendRequest {
                definition: request.definition.clone(),
                frontend: request.frontend.clone(),
                attributes: request.attributes.clone(),
                inputs: request.inputs.clone(),
                ..Default::default()
            };
            let error = options::check_frontend(&frontend).err();
            self.jobs.set_frontend(&request.id, frontend)?;
            self.jobs.release(&request.id, error.map(Status::from))?;
        }
        match released.await.map_err(|_| Status::cancelled("the build was canceled"))?? {
            Some(frontend) => {
                solve::run(&self.client, &self.builds, options::parse(request, frontend.attributes)?, updates)
                    .await
            }
            None => Ok(SolveResponse::default()),
        }
    }

    async fn disk_usage(&self, request: UsageRequest) -> Result<UsageResponse, Failure> {
        let kinds = parse_filters(&request.filters)?;
        let mut records = cache::list(&self.client).await?;
        records.retain(|record| kinds.is_empty() || kinds.contains(&record.kind));
        records
            .retain(|record| now_ms().saturating_sub(record.used_at_ms) >= request.unused_for_ns / 1_000_000);
        Ok(UsageResponse { records: records.into_iter().map(usage_record).collect() })
    }

    async fn prune(&self, request: PruneRequest, writer: &Writer) -> Result<(), Failure> {
        let request = pb::PruneBuildCacheRequest {
            unused_for_ms: request.unused_for_ns / 1_000_000,
            keep_bytes: cache::keep_bytes(
                request.reserved_bytes,
                request.used_bytes_max,
                request.free_bytes_min,
            )?,
            kinds: parse_filters(&request.filters)?,
        };
        for record in self.client.builds().prune_cache(request).await?.into_inner().records {
            writer.send(usage_record(record).encode_to_vec()).await;
        }
        Ok(())
    }
}

/// Uses the gRPC code `Unknown`, because buildx prints such a message without a prefix.
impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        Self::unknown(escape(&failure.message))
    }
}

/// Describes the single BuildKit worker. It has no snapshotter label, so buildx assumes Docker's classic image store,
/// pushes through the Engine API, and adds no attestations.
fn workers() -> Workers {
    let platform =
        Platform { architecture: rswarm_system::platform::architecture().into(), os: "linux".into() };
    Workers { workers: vec![Worker { id: "rswarm".into(), platforms: vec![platform] }] }
}

fn capabilities() -> Pong {
    let enable = |ids: &[&str]| ids.iter().map(|id| Capability { id: (*id).into(), enabled: true }).collect();
    Pong {
        frontend_capabilities: enable(&FRONTEND_CAPABILITIES),
        llb_capabilities: enable(&[&LLB_CAPABILITIES[..], &REMOTE_CONTEXT_CAPABILITIES].concat()),
    }
}

/// Parses `type==` filters into the kinds of build cache records to select. An empty result selects all kinds.
fn parse_filters(filters: &[String]) -> Result<Vec<i32>, Failure> {
    let parse = |filter: &String| match filter.strip_prefix("type==") {
        Some(name) => cache::parse_type(name),
        None => Err(unsupported(&format!("the build cache filter `{filter}`"), "use `type` or `until`")),
    };
    filters.iter().filter(|filter| !filter.is_empty()).map(parse).collect()
}

fn usage_record(record: pb::BuildCacheRecord) -> UsageRecord {
    UsageRecord {
        mutable: record.kind() != pb::build_cache_record::Kind::Layer,
        in_use: record.in_use,
        size: record.size_bytes,
        created: Some(timestamp(record.created_at_ms)),
        used: Some(timestamp(record.used_at_ms)),
        description: escape(&record.description),
        kind: cache::type_name(record.kind()).into(),
        id: record.id,
    }
}
