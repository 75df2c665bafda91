//! The daemon client, shared by the CLI, other APIs and the web UI.
//!
//! Calls return a response or an [`Error`] with a hint. Cluster requests get a request ID and are retried if the daemon
//! restarts. Policy, output formatting and exit codes are deliberately left to callers.

pub mod autolock;
mod connection;
mod container;
mod error;
pub mod lab;
pub mod lists;
mod newer_options;
mod retrying_channel;
pub mod ssh;
pub mod tls;

pub use connection::{Connection, parse_namespace};
pub use container::Container;
pub use error::Error;
pub use retrying_channel::{RetryingChannel, SharedResponseAge};

use bytes::Bytes;
use rswarm_control::model::GitSync;
use rswarm_control::model::{BackupPolicy, CronJob, local_name};
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::accounts_client::AccountsClient;
use rswarm_proto::v1::alerts_client::AlertsClient;
use rswarm_proto::v1::audit_client::AuditClient;
use rswarm_proto::v1::autolock_client::AutolockClient;
use rswarm_proto::v1::autoscaling_client::AutoscalingClient;
use rswarm_proto::v1::backups_client::BackupsClient;
use rswarm_proto::v1::builds_client::BuildsClient;
use rswarm_proto::v1::canaries_client::CanariesClient;
use rswarm_proto::v1::containers_client::ContainersClient;
use rswarm_proto::v1::control_client::ControlClient;
use rswarm_proto::v1::cron_jobs_client::CronJobsClient;
use rswarm_proto::v1::event_log_client::EventLogClient;
use rswarm_proto::v1::insight_client::InsightClient;
use rswarm_proto::v1::kubernetes_client::KubernetesClient;
use rswarm_proto::v1::local_client::LocalClient;
use rswarm_proto::v1::login_client::LoginClient;
use rswarm_proto::v1::manager_lock_client::ManagerLockClient;
use rswarm_proto::v1::namespaces_client::NamespacesClient;
use rswarm_proto::v1::network_shares_client::NetworkSharesClient;
use rswarm_proto::v1::registries_client::RegistriesClient;
use rswarm_proto::v1::syncs_client::SyncsClient;
use rswarm_proto::v1::tasks_client::TasksClient;
use rswarm_proto::v1::uploads_client::UploadsClient;
use rswarm_proto::windows;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::pin::Pin;
use tokio::net::UnixStream;
use tonic::Code;
use tonic::transport::Endpoint;

/// A `Result` whose error defaults to this crate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The default path of the daemon's socket.
pub const DEFAULT_SOCKET: &str = "/run/rswarm/rswarm.sock";

/// The maximum response size, in bytes. It fits the task list of a large cluster.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Clients for each of the daemon's gRPC services.
#[derive(Clone, Debug)]
pub struct Client {
    /// Users, grants and API tokens.
    pub accounts: AccountsClient,
    /// Alert receivers and silences.
    pub alerts: AlertsClient,
    /// The audit log.
    pub audit: AuditClient,
    /// Autolock and the managers' unlock key.
    pub autolock: AutolockClient,
    /// Autoscaling of services.
    pub autoscaling: AutoscalingClient,
    /// Kubernetes objects.
    pub kubernetes: KubernetesClient,
    /// Unlocking this manager.
    pub manager_lock: ManagerLockClient,
    /// User login.
    pub login: LoginClient,
    /// Namespaces, with their quotas and policies.
    pub namespaces: NamespacesClient,
    /// Networks that namespaces share.
    pub network_shares: NetworkSharesClient,
    /// Backup policies, runs and snapshots.
    pub backups: BackupsClient,
    builds: BuildsClient,
    /// The containers of this machine.
    pub containers: ContainersClient,
    /// The cluster's objects.
    pub control: ControlClient,
    /// Canary deployments.
    pub canaries: CanariesClient,
    /// Cron jobs.
    pub cron: CronJobsClient,
    /// Git syncs, which deploy from a Git repository.
    pub syncs: SyncsClient,
    /// The cluster's events.
    pub events: EventLogClient,
    /// Explanations of the cluster's state.
    pub diagnostics: InsightClient,
    /// Operations on this machine only.
    pub local: LocalClient,
    /// Image registry lookups, made from this machine.
    pub registries: RegistriesClient,
    /// Access to running tasks.
    pub tasks: TasksClient,
    /// File uploads for bind mounts that have a relative source path.
    pub uploads: UploadsClient,
}

/// The backup policies, and the volumes that no policy covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupPolicies {
    /// All backup policies. The policy for the cluster's own state has an empty volume name.
    pub policies: Vec<BackupPolicy>,
    /// The volumes that a service writes to, and that have no policy.
    pub unprotected: Vec<String>,
}

/// Connects to the daemon at `socket`. Passing `ages` allows stale reads and records their staleness in it.
///
/// # Errors
/// If no daemon is listening there, with a hint for the user.
pub async fn connect(socket: &Path, ages: Option<SharedResponseAge>) -> Result<Client> {
    Ok(Connection::open(socket).await?.client(ages))
}

/// Connects to the daemon at `socket`. On a worker, a manager serves reads and masks values that look like secrets.
pub async fn connect_or_masked(socket: &Path) -> Result<Client> {
    Ok(Connection::open(socket).await?.masked_client())
}

/// Creates clients that connect through `connect`, for code that runs in the daemon's process.
pub fn with_connector(connect: impl Fn() -> io::Result<UnixStream> + Send + 'static) -> Client {
    Connection::with_connector(Box::new(connect)).client(None)
}

fn base_endpoint() -> Endpoint {
    Endpoint::from_static("http://rswarm.local")
        .initial_stream_window_size(windows::LOCAL_STREAM_BYTES)
        .initial_connection_window_size(windows::CONNECTION_BYTES)
}

fn build_clients(channel: Connection, ages: Option<SharedResponseAge>, may_be_masked: bool) -> Client {
    let retrying = RetryingChannel::new(channel.clone(), ages, may_be_masked);
    Client {
        accounts: AccountsClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        audit: AuditClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        manager_lock: ManagerLockClient::new(channel.clone()),
        autoscaling: AutoscalingClient::new(retrying.clone()),
        kubernetes: KubernetesClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        alerts: AlertsClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        autolock: AutolockClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        login: LoginClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        namespaces: NamespacesClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        network_shares: NetworkSharesClient::new(retrying.clone())
            .max_decoding_message_size(RESPONSE_BYTES_MAX),
        backups: BackupsClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        builds: BuildsClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        containers: ContainersClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        control: ControlClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        canaries: CanariesClient::new(retrying.clone()),
        syncs: SyncsClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        cron: CronJobsClient::new(retrying.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        local: LocalClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        events: EventLogClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        diagnostics: InsightClient::new(retrying).max_decoding_message_size(RESPONSE_BYTES_MAX),
        registries: RegistriesClient::new(channel.clone()),
        uploads: UploadsClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
        tasks: TasksClient::new(channel),
    }
}

/// Explains why a connection to the daemon's socket has failed.
pub fn daemon_unreachable_error(socket: &Path, error: &std::io::Error) -> Error {
    let is_lab = lab::manages_daemon(socket);
    let socket = socket.display();
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused if is_lab => {
            Error::new(Code::Unavailable, format!("the lab node at {socket} is not running"))
                .with_help(lab::START_HELP)
        }
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            Error::new(Code::Unavailable, format!("no rswarm daemon is listening on {socket}")).with_help(
                "start one with `rswarm init` or `rswarm join`, or `systemctl start rswarm`; \
                 if it listens elsewhere, specify its socket with --socket or RSWARM_SOCKET",
            )
        }
        ErrorKind::PermissionDenied => {
            Error::new(Code::PermissionDenied, format!("permission denied on the daemon socket {socket}"))
                .with_help("run the command as root, or as a member of the socket's group")
        }
        _ => Error::new(Code::Unavailable, format!("cannot reach the rswarm daemon at {socket}: {error}")),
    }
}

/// A response future. It is boxed, so that the call and its codecs are compiled once here and not in every calling
/// crate.
type ResponseFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

impl Client {
    /// Image builds on the connected node. A build cannot be replayed, so calls are neither retried nor timed out.
    pub fn builds(&self) -> BuildsClient {
        self.builds.clone()
    }

    /// All nodes, with the ids of the leader and of the node that this command runs on.
    pub fn nodes(&mut self) -> ResponseFuture<'_, pb::ListNodesResponse> {
        Box::pin(async move {
            let mut response = self.control.list_nodes(pb::ListNodesRequest {}).await?.into_inner();
            // Overwrite `self_id` with the local node's ID, because another node may have served the request.
            response.self_id = self.brief_status().await?.node_id;
            Ok(response)
        })
    }

    /// Resolves `self` to the local node's ID. Any other name is returned unchanged.
    pub async fn resolve_node_name(&mut self, name: &str) -> Result<String> {
        Ok(if name == "self" { self.brief_status().await?.node_id } else { name.to_owned() })
    }

    /// The services with these names, or all services.
    pub fn services(&mut self, services: &[String]) -> ResponseFuture<'_, pb::ListServicesResponse> {
        let request = pb::ListServicesRequest { services: services.to_vec(), ..Default::default() };
        Box::pin(async move { Ok(self.control.list_services(request).await?.into_inner()) })
    }

    /// Fetches the Git sync with this name, or all Git syncs if `name` is empty.
    pub fn git_syncs(&mut self, name: &str) -> ResponseFuture<'_, Vec<GitSync>> {
        let request = pb::SyncRequest { name: name.to_owned() };
        Box::pin(async move { decode_all(self.syncs.list_syncs(request).await?.into_inner().syncs) })
    }

    /// Fetches the Git sync with this name.
    pub async fn git_sync(&mut self, name: &str) -> Result<GitSync> {
        let found = self.git_syncs(name).await?.pop().filter(|_| !name.is_empty());
        found.ok_or_else(|| Error::new(Code::NotFound, format!("there is no sync `{name}`")))
    }

    /// All cron jobs.
    pub fn cron_jobs(&mut self) -> ResponseFuture<'_, Vec<CronJob>> {
        self.list_cron_jobs(String::new())
    }

    /// The cron job with this name.
    pub async fn cron_job(&mut self, name: &str) -> Result<CronJob> {
        let found = self
            .list_cron_jobs(name.to_owned())
            .await?
            .into_iter()
            .find(|job| [name, local_name(name)].contains(&job.name.as_str()));
        found.ok_or_else(|| Error::new(Code::NotFound, format!("there is no cron job `{name}`")))
    }

    fn list_cron_jobs(&mut self, name: String) -> ResponseFuture<'_, Vec<CronJob>> {
        let request = pb::ListCronJobsRequest { name };
        Box::pin(async move { decode_all(self.cron.list_cron_jobs(request).await?.into_inner().cron_jobs) })
    }

    /// The backup policies of the cluster and its volumes.
    pub fn backup_policies(&mut self) -> ResponseFuture<'_, BackupPolicies> {
        Box::pin(async move {
            let response =
                self.backups.list_backup_policies(pb::ListBackupPoliciesRequest {}).await?.into_inner();
            Ok(BackupPolicies {
                policies: decode_all(response.policies)?,
                unprotected: response.unprotected_volumes,
            })
        })
    }

    /// The networks with these names, or all networks.
    pub fn networks(&mut self, networks: &[String]) -> ResponseFuture<'_, Vec<pb::Network>> {
        let request = pb::ListNetworksRequest { networks: networks.to_vec() };
        Box::pin(async move { Ok(self.control.list_networks(request).await?.into_inner().networks) })
    }

    /// Tasks, by service, node or name.
    pub fn tasks(&mut self, request: pb::ListTasksRequest) -> ResponseFuture<'_, pb::ListTasksResponse> {
        Box::pin(async move { Ok(self.control.list_tasks(request).await?.into_inner()) })
    }

    /// The secrets, configs or credentials with these names, or all of that kind. With `with_bytes`, configs include
    /// their data.
    pub async fn fetch_file_objects<M>(
        &mut self,
        kind: pb::FileObjectKind,
        names: &[String],
        with_bytes: bool,
    ) -> Result<Vec<(M, Option<Bytes>)>>
    where
        M: TryFrom<pb::FileObject, Error = rswarm_proto::Invalid>,
    {
        let request =
            pb::ListFileObjectsRequest { kind: kind.into(), file_objects: names.to_vec(), with_bytes };
        let response = self.list_file_objects(request).await?;
        let mut bytes = response.bytes.into_iter();
        Ok(decode_all(response.file_objects)?
            .into_iter()
            .map(|file_object| (file_object, bytes.next()))
            .collect())
    }

    fn list_file_objects(
        &mut self,
        request: pb::ListFileObjectsRequest,
    ) -> ResponseFuture<'_, pb::ListFileObjectsResponse> {
        Box::pin(async move { Ok(self.control.list_file_objects(request).await?.into_inner()) })
    }

    /// Uploads the data of a secret, config or registry credential. Returns the payload ID to use in the request that
    /// creates or updates the object.
    pub fn add_payload(&mut self, bytes: Bytes) -> ResponseFuture<'_, String> {
        let request = pb::AddPayloadRequest { bytes };
        Box::pin(async move { Ok(self.control.add_payload(request).await?.into_inner().payload) })
    }

    /// Stores registry credentials in the cluster, replacing earlier ones. `payload` is the ID of their payload.
    pub async fn store_credentials(&mut self, registry: &str, payload: &str, author: &str) -> Result<()> {
        let kind = pb::FileObjectKind::Credential.into();
        let payload = payload.to_owned();
        let name = registry.to_owned();
        let create =
            pb::CreateFileObjectRequest { kind, name, payload: payload.clone(), ..Default::default() };
        match self.control.create_file_object(create).await {
            Err(status) if status.code() == Code::AlreadyExists => {
                let file_object = registry.to_owned();
                let author = author.to_owned();
                let update =
                    pb::UpdateFileObjectRequest { kind, file_object, payload, author, ..Default::default() };
                self.control.update_file_object(update).await?;
            }
            created => {
                created?;
            }
        }
        Ok(())
    }

    /// The state of the local node.
    pub fn status(&mut self) -> ResponseFuture<'_, pb::StatusResponse> {
        self.request_status(pb::StatusRequest::default())
    }

    /// The local node's status without the problem list and the capacity headroom, for clients that poll frequently.
    pub fn brief_status(&mut self) -> ResponseFuture<'_, pb::StatusResponse> {
        self.request_status(pb::StatusRequest { brief: true, ..Default::default() })
    }

    /// The local node's status, including the problem list but not the capacity headroom.
    pub fn status_without_headroom(&mut self) -> ResponseFuture<'_, pb::StatusResponse> {
        self.request_status(pb::StatusRequest { without_headroom: true, ..Default::default() })
    }

    fn request_status(&mut self, request: pb::StatusRequest) -> ResponseFuture<'_, pb::StatusResponse> {
        Box::pin(async move { Ok(self.local.status(request).await?.into_inner()) })
    }
}

/// Converts and validates objects from the daemon's response.
///
/// # Errors
/// If one is invalid, because the daemon runs a different version.
pub fn decode_all<W, M>(wire: Vec<W>) -> Result<Vec<M>>
where
    M: TryFrom<W, Error = rswarm_proto::Invalid>,
{
    wire.into_iter().map(decode_one).collect()
}

/// Converts and validates one object from the daemon's response.
pub fn decode_one<W, M>(wire: W) -> Result<M>
where
    M: TryFrom<W, Error = rswarm_proto::Invalid>,
{
    M::try_from(wire).map_err(|invalid| {
        let error = Error::new(Code::Internal, format!("invalid response from the daemon: {invalid}"));
        error.with_help("the daemon runs a different version; see `rswarm version`")
    })
}
