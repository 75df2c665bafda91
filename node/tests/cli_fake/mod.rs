//! A fake daemon with canned responses. The responses for a service depend on its name.

mod backups;
mod file_objects;

use rswarm_proto::rpc::{Router, Stream};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::backups_server;
use rswarm_proto::v1::control_server::{self, Control};
use rswarm_proto::v1::local_server::{self, Local};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, Streaming};

const SERVICE: &str = "000000000000c";
const NETWORK: &str = "000000000000n";

pub struct Fake {
    socket: PathBuf,
    _dir: tempfile::TempDir,
    shared: Arc<SharedState>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

#[derive(Default)]
struct SharedState {
    updated: Mutex<Option<pb::UpdateServiceRequest>>,
    settings: Mutex<Option<pb::UpdateClusterRequest>>,
    /// The request ids of all requests for the service `lost`.
    lost_request_ids: Mutex<Vec<String>>,
    /// The bytes that were added last, for a secret, a config or a credential.
    bytes: Mutex<Vec<u8>>,
    /// Restarts the daemon, which closes all its connections.
    restart: tokio::sync::Notify,
    /// Whether the daemon omits its feature level, as older versions do.
    is_old_version: AtomicBool,
    /// Whether the canary of the service `fickle` has been reported as ready, after which it fails.
    has_reported_canary: AtomicBool,
    /// Whether the rollout of `web` progresses just before the next update arrives.
    progresses_next: AtomicBool,
    /// Whether it has, which has raised the service's version.
    has_progressed: AtomicBool,
}

impl Fake {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let shared = Arc::new(SharedState::default());
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let (ready, is_ready) = std::sync::mpsc::channel();
        let socket = dir.path().join("s");
        let path = socket.clone();
        let server_state = shared.clone();
        let thread = std::thread::spawn(move || {
            let mut stopped = stopped;
            let mut stop = false;
            while !stop {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                runtime.block_on(async {
                    let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
                    let _ = ready.send(());
                    let router = Router::new(vec![
                        control_server::service(FakeDaemon(server_state.clone())),
                        backups_server::service(backups::FakeBackups::default()),
                        local_server::service(FakeDaemon(server_state.clone())),
                    ]);
                    let server = tonic::transport::Server::builder()
                        .serve_with_incoming(router, UnixListenerStream::new(listener));
                    tokio::select! {
                        served = server => served.expect("it serves"),
                        () = server_state.restart.notified() => {}
                        _ = &mut stopped => stop = true,
                    }
                });
                // Dropping the runtime closes the connections.
                drop(runtime);
                std::fs::remove_file(&path).expect("the socket is there");
            }
        });
        is_ready.recv().expect("the daemon starts");
        Self { socket, _dir: dir, shared, stop: Some(stop), thread: Some(thread) }
    }

    /// Makes the daemon behave like an older version.
    pub fn emulate_old_version(&self) {
        self.shared.is_old_version.store(true, Ordering::Relaxed);
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// The request ids of all requests for the service `lost`.
    pub fn lost_request_ids(&self) -> Vec<String> {
        self.shared.lost_request_ids.lock().expect("the lock is not poisoned").clone()
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.shared.bytes.lock().expect("the lock is not poisoned").clone()
    }

    pub fn take_cluster_update(&self) -> Option<pb::UpdateClusterRequest> {
        self.shared.settings.lock().expect("the lock is not poisoned").take()
    }

    pub fn progress_before_next_update(&self) {
        self.shared.progresses_next.store(true, Ordering::SeqCst);
    }

    pub fn take_service_update(&self) -> Option<pb::UpdateServiceRequest> {
        self.shared.updated.lock().expect("the lock is not poisoned").take()
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        let _ = self.stop.take().map(|stop| stop.send(()));
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

struct FakeDaemon(Arc<SharedState>);

type RpcResult<T> = Result<Response<T>, Status>;

fn ok<T>(response: T) -> RpcResult<T> {
    Ok(Response::new(response))
}

fn ok_stream<T: Send + 'static>(messages: Vec<T>) -> RpcResult<Stream<T>> {
    let messages: Vec<Result<T, Status>> = messages.into_iter().map(Ok).collect();
    ok(Box::pin(tokio_stream::iter(messages)))
}

/// The response to the removal of an object; there is none with the name `gone`.
fn removed<T: Default>(name: &str) -> RpcResult<T> {
    if name == "gone" { Err(Status::not_found("there is none")) } else { ok(T::default()) }
}

/// Implements RPCs that these tests do not use, in the form that `async_trait` expands to.
macro_rules! unimplemented_rpcs {
    ($($call:ident($request:ty) -> $response:ty;)+) => {$(
        fn $call<'a, 'b>(
            &'a self,
            _: Request<$request>,
        ) -> std::pin::Pin<Box<dyn Future<Output = RpcResult<$response>> + Send + 'b>>
        where
            'a: 'b,
            Self: 'b,
        {
            Box::pin(async { Err(Status::unimplemented("not in this test")) })
        }
    )+};
}

use unimplemented_rpcs;

fn service() -> pb::Service {
    let port = pb::PublishedPort {
        published: 8080,
        target: 80,
        protocol: 1,
        mode: 1,
        proxy_protocol: false,
        host_ip: String::new(),
    };
    let container =
        pb::ContainerSpec { name: "main".into(), image: "rswarm/demo".into(), ..Default::default() };
    let task =
        pb::TaskSpec { containers: vec![container], networks: vec![NETWORK.into()], ..Default::default() };
    pb::Service {
        id: SERVICE.into(),
        meta: Some(pb::Meta { version: 7, ..Default::default() }),
        spec: Some(pb::ServiceSpec {
            name: "web".into(),
            mode: Some(pb::Mode {
                kind: Some(pb::mode::Kind::Replicated(pb::mode::Replicated { replicas: 2 })),
            }),
            task: Some(task),
            ..Default::default()
        }),
        endpoint: Some(pb::Endpoint { ports: vec![port], ..Default::default() }),
        ..Default::default()
    }
}

fn network() -> pb::Network {
    let subnet = Some(pb::Subnet { base: 0x0a00_0100, prefix: 24 });
    pb::Network { id: NETWORK.into(), name: "backend".into(), subnet, ..Default::default() }
}

fn progress(name: &str) -> Vec<pb::ServiceProgress> {
    use pb::service_progress::State;
    let task = |slot: u32, node: &str, observed: &str, message: &str| pb::TaskProgress {
        task_id: String::new(),
        name: format!("{name}.{slot}"),
        node_name: node.into(),
        observed: observed.into(),
        message: message.into(),
        serves: false,
    };
    let one = |state: State, running, desired, tasks| pb::ServiceProgress {
        state: state.into(),
        running,
        desired,
        tasks,
        ..Default::default()
    };
    let up = || vec![task(1, "n1", "running", ""), task(2, "n2", "running", "")];
    match name {
        "broken" => {
            let mut end =
                one(State::Failed, 0, 1, vec![task(1, "n1", "failed", "exited with 3: no such table")]);
            end.message = "exited with 3: no such table".into();
            end.failing_task = "broken.1".into();
            vec![end]
        }
        "paused" => vec![one(State::Paused, 1, 2, up())],
        _ => vec![
            one(State::Converging, 1, 2, vec![task(1, "n1", "running", ""), task(2, "n2", "preparing", "")]),
            one(State::Running, 2, 2, up()),
            one(State::Settled, 2, 2, up()),
        ],
    }
}

#[tonic::async_trait]
impl Control for FakeDaemon {
    async fn rotate_root(&self, _: Request<pb::RotateRootRequest>) -> RpcResult<pb::RotateRootResponse> {
        ok(pb::RotateRootResponse { digest: "d2".into() })
    }

    async fn list_routes(&self, _: Request<pb::ListRoutesRequest>) -> RpcResult<pb::ListRoutesResponse> {
        ok(pb::ListRoutesResponse::default())
    }

    async fn renew_certificates(
        &self,
        _: Request<pb::RenewCertificatesRequest>,
    ) -> RpcResult<pb::RenewCertificatesResponse> {
        ok(pb::RenewCertificatesResponse::default())
    }

    async fn get_internal_ca(
        &self,
        _: Request<pb::GetInternalCaRequest>,
    ) -> RpcResult<pb::GetInternalCaResponse> {
        ok(pb::GetInternalCaResponse::default())
    }

    async fn end_rotation(&self, _: Request<pb::EndRotationRequest>) -> RpcResult<pb::EndRotationResponse> {
        Err(Status::failed_precondition("the root certificate is not being rotated"))
    }

    async fn watch_rotation(
        &self,
        _: Request<pb::WatchRotationRequest>,
    ) -> RpcResult<Stream<pb::RotationProgress>> {
        let rotating = true;
        let digest = "d2".to_owned();
        let in_progress =
            pb::RotationProgress { rotating, digest, nodes: 5, trusting: 3, ..Default::default() };
        ok_stream(vec![in_progress, pb::RotationProgress::default()])
    }

    async fn update_cluster(
        &self,
        request: Request<pb::UpdateClusterRequest>,
    ) -> RpcResult<pb::UpdateClusterResponse> {
        *self.0.settings.lock().expect("the lock is not poisoned") = Some(request.into_inner());
        ok(pb::UpdateClusterResponse::default())
    }

    async fn get_join_tokens(
        &self,
        _: Request<pb::GetJoinTokensRequest>,
    ) -> RpcResult<pb::GetJoinTokensResponse> {
        ok(pb::GetJoinTokensResponse { worker: "RSWTKN-1-d-w".into(), manager: "RSWTKN-1-d-m".into() })
    }

    async fn list_nodes(&self, _: Request<pb::ListNodesRequest>) -> RpcResult<pb::ListNodesResponse> {
        ok(pb::ListNodesResponse::default())
    }

    async fn update_node(
        &self,
        request: Request<pb::UpdateNodeRequest>,
    ) -> RpcResult<pb::UpdateNodeResponse> {
        // The leader may be another node than the one that the command runs on, so it must not get `self`.
        match request.into_inner().node.as_str() {
            "self" => Err(Status::not_found("no such node: self")),
            _ => ok(pb::UpdateNodeResponse { changed: true, ..Default::default() }),
        }
    }

    async fn remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> RpcResult<pb::RemoveNodeResponse> {
        removed(&request.get_ref().node)
    }

    async fn create_service(
        &self,
        request: Request<pb::CreateServiceRequest>,
    ) -> RpcResult<pb::CreateServiceResponse> {
        let name = request.metadata().get("rswarm-request-id").and_then(|name| name.to_str().ok());
        let name = name.unwrap_or_default().to_owned();
        let spec = request.into_inner().spec.ok_or_else(|| Status::invalid_argument("no spec"))?;
        if spec.name == "lost" {
            let first = {
                let mut lost_request_ids = self.0.lost_request_ids.lock().expect("the lock is not poisoned");
                lost_request_ids.push(name);
                lost_request_ids.len() == 1
            };
            if first {
                self.0.restart.notify_one();
                std::future::pending::<()>().await;
            }
        }
        if spec.name == "taken" {
            return Err(Status::already_exists(
                "a service named `taken` exists\nhelp: choose another --name",
            ));
        }
        ok(pb::CreateServiceResponse { id: SERVICE.into(), ..Default::default() })
    }

    async fn update_service(
        &self,
        request: Request<pb::UpdateServiceRequest>,
    ) -> RpcResult<pb::UpdateServiceResponse> {
        if self.0.progresses_next.swap(false, Ordering::SeqCst) {
            self.0.has_progressed.store(true, Ordering::SeqCst);
            return Err(Status::aborted("update out of sequence"));
        }
        *self.0.updated.lock().expect("the lock is not poisoned") = Some(request.into_inner());
        ok(pb::UpdateServiceResponse { id: SERVICE.into(), changed: true, ..Default::default() })
    }

    async fn rollback_service(
        &self,
        request: Request<pb::RollbackServiceRequest>,
    ) -> RpcResult<pb::UpdateServiceResponse> {
        match request.into_inner().to {
            99 => Err(Status::not_found("service web does not remember revision 99; it has 1, and runs 2")),
            _ => ok(pb::UpdateServiceResponse { id: SERVICE.into(), changed: true, ..Default::default() }),
        }
    }

    async fn pause_update(
        &self,
        request: Request<pb::PauseUpdateRequest>,
    ) -> RpcResult<pb::UpdateServiceResponse> {
        if request.into_inner().pause {
            Err(Status::failed_precondition("service web is not being updated"))
        } else {
            ok(pb::UpdateServiceResponse { id: SERVICE.into(), ..Default::default() })
        }
    }

    async fn rebalance(&self, _: Request<pb::RebalanceRequest>) -> RpcResult<pb::RebalanceResponse> {
        ok(pb::RebalanceResponse::default())
    }

    async fn remove_service(
        &self,
        request: Request<pb::RemoveServiceRequest>,
    ) -> RpcResult<pb::RemoveServiceResponse> {
        ok(pb::RemoveServiceResponse {
            id: SERVICE.into(),
            name: request.into_inner().service,
            warnings: Vec::new(),
        })
    }

    async fn list_services(
        &self,
        request: Request<pb::ListServicesRequest>,
    ) -> RpcResult<pb::ListServicesResponse> {
        let requested = request.into_inner().services;
        if let Some(name) = requested.iter().find(|name| !["web", SERVICE].contains(&name.as_str())) {
            let message =
                format!("there is no service `{name}`\nhelp: `rswarm service ls` shows the services");
            return Err(Status::not_found(message));
        }
        let status = pb::ServiceStatus { running: 2, desired: 2, ..Default::default() };
        let mut service = service();
        service.meta.get_or_insert_default().version +=
            u64::from(self.0.has_progressed.load(Ordering::SeqCst));
        ok(pb::ListServicesResponse { services: vec![service], statuses: vec![status] })
    }

    async fn add_payload(
        &self,
        request: Request<pb::AddPayloadRequest>,
    ) -> RpcResult<pb::AddPayloadResponse> {
        self.store_payload(request)
    }

    async fn create_file_object(
        &self,
        request: Request<pb::CreateFileObjectRequest>,
    ) -> RpcResult<pb::CreateFileObjectResponse> {
        file_objects::create(request)
    }

    async fn update_file_object(
        &self,
        _: Request<pb::UpdateFileObjectRequest>,
    ) -> RpcResult<pb::UpdateFileObjectResponse> {
        file_objects::update()
    }

    async fn remove_file_object(
        &self,
        request: Request<pb::RemoveFileObjectRequest>,
    ) -> RpcResult<pb::RemoveFileObjectResponse> {
        file_objects::remove(request)
    }

    async fn list_file_objects(
        &self,
        request: Request<pb::ListFileObjectsRequest>,
    ) -> RpcResult<pb::ListFileObjectsResponse> {
        file_objects::list(request)
    }

    async fn apply_set(&self, request: Request<pb::DeclaredSet>) -> RpcResult<pb::ApplySetResponse> {
        use pb::apply_set_response::{Done, Object};
        let specs = request.into_inner().services.into_iter().filter_map(|service| service.spec);
        // The responses for a service depend on its name without the stack prefix.
        let created = |spec: pb::ServiceSpec| Object {
            kind: "service".into(),
            name: spec.name.rsplit('_').next().unwrap_or_default().into(),
            done: Done::Created.into(),
            ..Default::default()
        };
        ok(pb::ApplySetResponse { objects: specs.map(created).collect(), ..Default::default() })
    }

    async fn list_networks(
        &self,
        request: Request<pb::ListNetworksRequest>,
    ) -> RpcResult<pb::ListNetworksResponse> {
        let named = request.into_inner().networks;
        let front = pb::Network { id: "000000000000p".into(), name: "front".into(), ..network() };
        let mut networks = vec![network(), front];
        networks.retain(|it| named.is_empty() || named.contains(&it.name) || named.contains(&it.id));
        ok(pb::ListNetworksResponse { networks })
    }

    async fn watch_service(
        &self,
        request: Request<pb::WatchServiceRequest>,
    ) -> RpcResult<Stream<pb::ServiceProgress>> {
        use futures_util::StreamExt;
        let pb::WatchServiceRequest { service: name, removal, .. } = request.into_inner();
        if name == "stuck" {
            let pending_task = pb::TaskProgress {
                name: "stuck.1".into(),
                observed: "pending".into(),
                message: "no node has 8GiB free".into(),
                ..Default::default()
            };
            let message =
                pb::ServiceProgress { state: 1, desired: 1, tasks: vec![pending_task], ..Default::default() };
            let first = futures_util::stream::iter([Ok(message)]);
            return ok(first.chain(futures_util::stream::pending()).boxed());
        }
        if name == "fickle" {
            use pb::service_progress::State;
            let has_failed = self.0.has_reported_canary.swap(true, Ordering::Relaxed);
            let state = if has_failed { State::RolledBack } else { State::Settled };
            let message =
                pb::ServiceProgress { state: state.into(), has_canary: !has_failed, ..Default::default() };
            return ok(futures_util::stream::iter([Ok(message)]).boxed());
        }
        let messages = if removal {
            vec![pb::ServiceProgress { state: 6, ..Default::default() }]
        } else {
            progress(&name)
        };
        ok(futures_util::stream::iter(messages.into_iter().map(Ok)).boxed())
    }

    async fn logs(&self, _: Request<pb::LogsRequest>) -> RpcResult<Stream<pb::LogLine>> {
        let line = |text: &'static str, stderr| pb::LogLine {
            task_name: "web.1".into(),
            node_name: "n1".into(),
            stderr,
            line: text.into(),
            ..Default::default()
        };
        let note = pb::LogLine { note: "node n2 cannot be reached".into(), ..Default::default() };
        ok_stream(vec![line("hello", false), line("oops", true), note])
    }

    unimplemented_rpcs! {
        search_logs(pb::SearchLogsRequest) -> Stream<pb::LogLine>;
        count_problems(pb::CountProblemsRequest) -> pb::CountProblemsResponse;
        leave(pb::LeaveClusterRequest) -> pb::LeaveClusterResponse;
        get_cluster(pb::GetClusterRequest) -> pb::GetClusterResponse;
        rotate_join_token(pb::RotateJoinTokenRequest) -> pb::GetJoinTokensResponse;
        list_tasks(pb::ListTasksRequest) -> pb::ListTasksResponse;
        create_network(pb::CreateNetworkRequest) -> pb::CreateNetworkResponse;
        list_sets(pb::ListSetsRequest) -> pb::ListSetsResponse;
        rollback_set(pb::RollbackSetRequest) -> pb::ApplySetResponse;
        change_project(pb::ChangeProjectRequest) -> pb::ApplySetResponse;
        remove_set(pb::RemoveSetRequest) -> pb::ApplySetResponse;
        remove_set_volumes(pb::RemoveSetVolumesRequest) -> pb::RemoveSetVolumesResponse;
        list_cluster_volumes(pb::ListClusterVolumesRequest) -> pb::ListClusterVolumesResponse;
        measure_volumes(pb::MeasureVolumesRequest) -> pb::MeasureVolumesResponse;
        change_volume(pb::ChangeVolumeRequest) -> pb::ChangeVolumeResponse;
        export_volume(pb::ExportVolumeRequest) -> Stream<pb::ExportVolumeChunk>;
        update_network(pb::UpdateNetworkRequest) -> pb::UpdateNetworkResponse;
        remove_network(pb::RemoveNetworkRequest) -> pb::RemoveNetworkResponse;
    }
}

#[tonic::async_trait]
impl Local for FakeDaemon {
    async fn init(&self, request: Request<pb::InitRequest>) -> RpcResult<pb::InitResponse> {
        ok(pb::InitResponse {
            node_id: "0000000000001".into(),
            worker_token: "RSWTKN-1-d-w".into(),
            manager_token: "RSWTKN-1-d-m".into(),
            addr: format!("{}:2377", request.into_inner().advertise_addr),
            ..Default::default()
        })
    }

    async fn rejoin(&self, _: Request<pb::RejoinRequest>) -> RpcResult<pb::RejoinResponse> {
        ok(pb::RejoinResponse { role: pb::Role::Manager.into(), ..Default::default() })
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> RpcResult<pb::StatusResponse> {
        let is_old_version = self.0.is_old_version.load(Ordering::Relaxed);
        let level_max = if is_old_version { 0 } else { rswarm_control::level::LATEST };
        ok(pb::StatusResponse { level_max, ..Default::default() })
    }

    async fn load_image(
        &self,
        request: Request<Streaming<pb::LoadImageChunk>>,
    ) -> RpcResult<pb::LoadImageResponse> {
        let mut chunks = request.into_inner();
        let mut bytes = 0;
        while let Some(chunk) = chunks.message().await? {
            bytes += chunk.data.len();
        }
        ok(pb::LoadImageResponse { references: vec![format!("loaded:{bytes}")] })
    }

    async fn inspect_images(
        &self,
        request: Request<pb::InspectImagesRequest>,
    ) -> RpcResult<pb::InspectImagesResponse> {
        if let Some(name) = request.into_inner().names.iter().find(|name| *name != "web:1") {
            return Err(Status::failed_precondition(format!("no image `{name}` on this machine")));
        }
        let config = r#"{"architecture":"amd64","os":"linux","created":"2026-11-20T23:04:07Z",
            "config":{"Cmd":["/x"],"Env":["A=b"]},
            "history":[{"created_by":"COPY x /"},{"created_by":"CMD x","empty_layer":true}],
            "rootfs":{"type":"layers","diff_ids":["sha256:aa"]}}"#;
        let image = pb::Image {
            id: format!("sha256:{}", "ab".repeat(32)),
            references: vec!["web:1".into()],
            size_bytes: 2_000_000,
            digest: format!("sha256:{}", "cd".repeat(32)),
            ..Default::default()
        };
        let layer =
            pb::ImageLayer { diff_id: "sha256:aa".into(), blob: "sha256:bb".into(), size_bytes: 1_500_000 };
        let details = pb::ImageDetails {
            image: Some(image),
            repo_digests: vec!["web@sha256:cd".into()],
            config: config.as_bytes().into(),
            layers: vec![layer],
            by_service: false,
        };
        ok(pb::InspectImagesResponse { images: vec![details] })
    }

    async fn tag_image(&self, _: Request<pb::TagImageRequest>) -> RpcResult<pb::TagImageResponse> {
        ok(pb::TagImageResponse {})
    }

    async fn prune_images(
        &self,
        request: Request<pb::PruneImagesRequest>,
    ) -> RpcResult<pb::PruneImagesResponse> {
        let untagged = if request.into_inner().all { vec!["web:1".into()] } else { Vec::new() };
        ok(pb::PruneImagesResponse {
            untagged,
            deleted: vec!["sha256:ab".into()],
            reclaimed_bytes: 3_000_000,
            deferred: false,
            ..Default::default()
        })
    }

    async fn save_images(
        &self,
        request: Request<pb::SaveImagesRequest>,
    ) -> RpcResult<Stream<pb::ImageChunk>> {
        let names = request.into_inner().names.join(",");
        let chunk = |text: &str| Ok(pb::ImageChunk { data: text.as_bytes().to_vec().into() });
        let last = match &*names {
            "broken" => Err(Status::failed_precondition("blob sha256:bb: it is damaged")),
            names => chunk(names),
        };
        ok(Box::pin(tokio_stream::iter(vec![chunk("archive of "), last])))
    }

    async fn push_image(
        &self,
        request: Request<pb::PushImageRequest>,
    ) -> RpcResult<Stream<pb::ImageProgress>> {
        let reference = request.into_inner().reference;
        let step = |id: &str, status: &str, digest: &str| pb::ImageProgress {
            id: id.into(),
            status: status.into(),
            digest: digest.into(),
            total: 700,
            reference: reference.clone(),
            ..Default::default()
        };
        ok_stream(vec![step("aaaa", "Pushed", ""), step("", "Pushed", "sha256:cd")])
    }

    async fn remove_volume(
        &self,
        request: Request<pb::RemoveVolumeRequest>,
    ) -> RpcResult<pb::RemoveVolumeResponse> {
        removed(&request.get_ref().name)
    }

    async fn login(&self, request: Request<pb::LoginRequest>) -> RpcResult<pb::LoginResponse> {
        let pb::LoginRequest { registry, username, password } = request.into_inner();
        match (&*username, &*password) {
            ("alice", "secret") => ok(pb::LoginResponse { registry }),
            _ => Err(Status::failed_precondition("cannot log in: it says: incorrect username or password")),
        }
    }

    async fn logout(&self, request: Request<pb::LogoutRequest>) -> RpcResult<pb::LogoutResponse> {
        let registry = request.into_inner().registry;
        ok(pb::LogoutResponse { known: registry == "lan:5000", registry })
    }

    async fn share_logins(&self, _: Request<pb::ShareLoginsRequest>) -> RpcResult<pb::ShareLoginsResponse> {
        ok(pb::ShareLoginsResponse::default())
    }

    async fn remove_image(
        &self,
        request: Request<pb::RemoveImageRequest>,
    ) -> RpcResult<pb::RemoveImageResponse> {
        removed(&request.get_ref().reference)
    }

    unimplemented_rpcs! {
        doctor(pb::MachineChecksRequest) -> pb::MachineChecks;
        backup(pb::BackupRequest) -> Stream<pb::BackupChunk>;
        restore(Streaming<pb::RestoreChunk>) -> pb::RestoreResponse;
        restore_snapshot(pb::RestoreSnapshotRequest) -> Stream<pb::RestoreSnapshotEvent>;
        join(pb::JoinRequest) -> pb::JoinResponse;
        leave(pb::LeaveRequest) -> pb::LeaveResponse;
        prepare_shutdown(pb::PrepareShutdownRequest) -> pb::PrepareShutdownResponse;
        list_images(pb::ListImagesRequest) -> pb::ListImagesResponse;
        pull_image(pb::PullImageRequest) -> Stream<pb::ImageProgress>;
        create_volume(pb::CreateVolumeRequest) -> pb::Volume;
        import_volume(Streaming<pb::ImportVolumeChunk>) -> Stream<pb::ImportVolumeProgress>;
        list_volumes(pb::ListVolumesRequest) -> pb::ListVolumesResponse;
        snapshot_volume(pb::SnapshotVolumeRequest) -> pb::SnapshotVolumeResponse;
        restore_volume(pb::SnapshotVolumeRequest) -> pb::SnapshotVolumeResponse;
        remove_snapshot(pb::SnapshotVolumeRequest) -> pb::SnapshotVolumeResponse;
    }
}
