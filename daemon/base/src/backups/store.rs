//! The gRPC service `BackupStore`, which keeps repositories for other nodes, and the grants that let workers use it.

use super::files::{LocalRepositories, STORE_DIR, is_permitted, repository_path};
use super::protocol::MESSAGE_BYTES_MAX;
use super::store_client::NODE_TOO_OLD_MESSAGE;
use crate::config::Config;
use crate::rpc::Reply;
use crate::rpc::access::{Roles, calling_node};
use crate::rpc::dial::{Dialer, Purpose};
use anyhow::{Result, ensure};
use pb::backup_store_client::BackupStoreClient;
use pb::backup_store_server::{self, BackupStore};
use rswarm_control::ids::NodeId;
use rswarm_proto::rpc::Service;
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Response, Status};

/// How long a repository grant lasts without renewal: long enough for a new leader to take over, and for a canceled
/// backup to release its lock.
const GRANT_LIFETIME: Duration = Duration::from_secs(90);
/// How often a repository grant is renewed. The interval is short, because a node loses its grants when its daemon
/// restarts.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The gRPC service `BackupStore`.
pub struct StoreService {
    repositories: LocalRepositories,
    roles: Arc<dyn Roles>,
    grants: Mutex<Grants>,
}

/// A node's permission to use a repository, which is renewed until this is dropped.
pub struct Grant {
    _renewal: Option<AbortOnDropHandle<()>>,
}

/// The expiry of each grant, by node, directory, volume, and whether it permits writing.
#[derive(Default)]
struct Grants(BTreeMap<(String, String, String, bool), Instant>);

/// Serves the repositories in the state directory.
pub fn server(config: &Config, roles: Arc<dyn Roles>) -> Service {
    let repositories =
        LocalRepositories { root: config.state_dir.join(STORE_DIR), thresholds: config.disk_thresholds };
    backup_store_server::service(StoreService { repositories, roles, grants: Mutex::default() })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Grants `node` access to a volume's repository, if the destination is a node. A destination that is unreachable now
/// receives the grant with a later renewal.
///
/// # Errors
/// If the destination cannot store backups.
pub async fn grant(
    dialer: &Arc<Dialer>,
    destination: &pb::BackupDestination,
    volume: &str,
    node: NodeId,
    write: bool,
) -> Result<Grant> {
    if destination.node.is_empty() {
        return Ok(Grant { _renewal: None });
    }
    let mut client =
        BackupStoreClient::new(dialer.channel(&destination.node, &destination.node_addr, Purpose::Calls)?);
    let grant = pb::RepositoryGrant {
        volume: volume.into(),
        node: node.to_string(),
        write,
        directory: destination.directory.clone(),
    };
    let first = timeout(RENEWAL_INTERVAL, client.grant_repository(grant.clone())).await;
    ensure!(!matches!(first, Ok(Err(status)) if status.code() == Code::Unimplemented), NODE_TOO_OLD_MESSAGE);
    let renewal = crate::background::spawn(async move {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // Ignore errors: if renewals keep failing, the node that uses the grant reports the failure.
            let _ = timeout(RENEWAL_INTERVAL, client.grant_repository(grant.clone())).await;
        }
    });
    Ok(Grant { _renewal: Some(AbortOnDropHandle::new(renewal)) })
}

#[tonic::async_trait]
impl BackupStore for StoreService {
    async fn grant_repository(
        &self,
        request: Request<pb::RepositoryGrant>,
    ) -> Reply<pb::GrantRepositoryResponse> {
        if !self.roles.is_manager(calling_node(&request)?) {
            return Err(Status::permission_denied("only managers grant access to backups"));
        }
        repository_path(&request.get_ref().volume)?;
        self.grants().add(request.into_inner(), Instant::now());
        Ok(Response::new(pb::GrantRepositoryResponse {}))
    }

    async fn use_repository(&self, request: Request<pb::RepositoryRequest>) -> Reply<pb::RepositoryResponse> {
        let node = calling_node(&request)?;
        let request = request.into_inner();
        if !self.roles.is_manager(node) && !self.grants().permit(&node.to_string(), &request, Instant::now())
        {
            return Err(Status::permission_denied(format!("no manager has granted node {node} this access")));
        }
        Ok(Response::new(self.repositories.respond(request).await))
    }
}

impl StoreService {
    fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Grants {
    fn add(&mut self, grant: pb::RepositoryGrant, now: Instant) {
        self.0.retain(|_, expiry| *expiry > now);
        self.0.insert((grant.node, grant.directory, grant.volume, grant.write), now + GRANT_LIFETIME);
    }

    fn permit(&self, node: &str, request: &pb::RepositoryRequest, now: Instant) -> bool {
        [false, true].into_iter().any(|write| {
            let expiry =
                self.0.get(&(node.to_owned(), request.directory.clone(), request.volume.clone(), write));
            expiry.is_some_and(|expiry| *expiry > now) && is_permitted(request, write)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pb::repository_request::Operation::{ListVolumes, Read, Remove};
    use pb::repository_request::Whole;

    #[test]
    fn a_grant_covers_one_node_and_one_repository_until_it_expires() {
        let mut grants = Grants::default();
        let now = Instant::now();
        for (node, write) in [("reader", false), ("writer", true)] {
            grants.add(
                pb::RepositoryGrant { volume: "db".into(), node: node.into(), write, ..Default::default() },
                now,
            );
        }
        for (node, volume, operation, expected) in [
            ("reader", "db", Read(Whole {}), true),
            ("reader", "db", Remove(Whole {}), false),
            ("writer", "db", Remove(Whole {}), true),
            ("writer", "db", ListVolumes(Whole {}), false),
            ("writer", "", Read(Whole {}), false),
            ("other", "db", Read(Whole {}), false),
        ] {
            let request = pb::RepositoryRequest {
                volume: volume.into(),
                path: "config".into(),
                operation: Some(operation),
                ..Default::default()
            };
            assert_eq!(grants.permit(node, &request, now), expected, "{node}: {request:?}");
            assert!(!grants.permit(node, &request, now + GRANT_LIFETIME));
            assert!(!grants.permit(
                node,
                &pb::RepositoryRequest { directory: "/mnt".into(), ..request },
                now
            ));
        }
    }
}
