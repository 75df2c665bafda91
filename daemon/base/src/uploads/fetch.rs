//! Fetches uploads from the managers.

use super::{IDLE_TIMEOUT, MESSAGE_MAX, blocking, next, receive, remote_error};
use crate::identity::ManagerAddr;
use crate::rpc::dial::{Dialer, Purpose};
use anyhow::{Context as _, Result, bail, ensure};
use pb::upload_transfer_client::UploadTransferClient;
use rswarm_containers::upload::{self, MANIFEST_BYTES_MAX, Store};
use rswarm_proto::v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tonic::Streaming;

/// Fetches missing uploads from the managers into this node's store.
pub struct Fetcher {
    store: Arc<Store>,
    local_node_id: String,
    dialer: Arc<Dialer>,
    managers: Box<dyn Fn() -> Vec<ManagerAddr> + Send + Sync>,
    /// Per-upload locks, so that each upload has only one transfer at a time.
    locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Fetcher {
    /// Creates a fetcher for node `local_node`, which tries the managers in the order that `managers` returns them.
    pub fn new(
        store: Arc<Store>,
        local_node: String,
        dialer: Arc<Dialer>,
        managers: impl Fn() -> Vec<ManagerAddr> + Send + Sync + 'static,
    ) -> Self {
        Self {
            store,
            local_node_id: local_node,
            dialer,
            managers: Box::new(managers),
            locks: Mutex::default(),
        }
    }

    /// This node's store.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Ensures that this node has all files of an upload, fetching any missing ones from a manager.
    pub async fn ensure_present(&self, digest: &str) -> Result<()> {
        let transfer_lock = self.transfer_lock(digest);
        let _guard = transfer_lock.lock().await;
        let store = self.store.clone();
        let name = digest.to_owned();
        // Storing the manifest again protects a long-unused upload from garbage collection.
        let renew = move || {
            store.manifest_bytes(&name).and_then(|bytes| store.missing_blobs(&store.add_manifest(&bytes)?))
        };
        if blocking(renew).await.is_ok_and(|missing| missing.is_empty()) {
            return Ok(());
        }
        let mut reasons = Vec::new();
        for manager in (self.managers)().iter().filter(|manager| manager.node != self.local_node_id) {
            match self.fetch_from(manager, digest).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push(format!("{}: {error:#}", manager.addr)),
            }
        }
        if reasons.is_empty() {
            bail!("no manager has the files")
        } else {
            bail!("cannot fetch the files from any manager ({})", reasons.join("; "))
        }
    }

    async fn fetch_from(&self, manager: &ManagerAddr, digest: &str) -> Result<()> {
        let mut client = client(&self.dialer, &manager.node, &manager.addr).await?;
        let mut batches = request(&mut client, digest, Vec::new()).await?;
        let mut bytes = Vec::new();
        while let Some(batch) = next(&mut batches).await? {
            batch.chunks.iter().for_each(|chunk| bytes.extend_from_slice(&chunk.data));
            ensure!(bytes.len() <= MANIFEST_BYTES_MAX, "the upload's manifest is too large");
        }
        ensure!(upload::digest(&bytes) == digest, "the upload's manifest is corrupt");
        let store = self.store.clone();
        let (missing, manifest) = blocking(move || {
            let digest = store.add_manifest(&bytes)?;
            Ok((store.missing_blobs(&digest)?, store.manifest(&digest)?))
        })
        .await?;
        if missing.is_empty() {
            return Ok(());
        }
        let sizes = manifest.blobs();
        let mut due: BTreeMap<String, u64> =
            missing.iter().filter_map(|blob| Some((blob.clone(), *sizes.get(blob.as_str())?))).collect();
        let batches = request(&mut client, digest, missing).await?;
        receive(self.store.clone(), batches, |chunk| {
            let remaining_bytes = due
                .remove(&chunk.digest)
                .and_then(|remaining_bytes| remaining_bytes.checked_sub(chunk.data.len() as u64));
            due.extend(
                remaining_bytes
                    .filter(|_| !chunk.is_last)
                    .map(|remaining_bytes| (chunk.digest.clone(), remaining_bytes)),
            );
            remaining_bytes.is_some()
        })
        .await?;
        ensure!(due.is_empty(), "the node sent only some of the files");
        Ok(())
    }

    fn transfer_lock(&self, digest: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, transfer_lock| transfer_lock.strong_count() > 0);
        let transfer_lock = locks.get(digest).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(digest.to_owned(), Arc::downgrade(&transfer_lock));
        transfer_lock
    }
}

/// A client for another node's `UploadTransfer` service.
pub async fn client(dialer: &Dialer, node: &str, addr: &str) -> Result<UploadTransferClient> {
    let channel = dialer.probed_channel(node, addr, Purpose::Volumes).await?;
    Ok(UploadTransferClient::new(channel).max_decoding_message_size(MESSAGE_MAX))
}

async fn request(
    client: &mut UploadTransferClient,
    digest: &str,
    blobs: Vec<String>,
) -> Result<Streaming<pb::UploadBatch>> {
    let fetch = client.fetch(pb::FetchUploadRequest { digest: digest.to_owned(), blobs });
    let response = tokio::time::timeout(IDLE_TIMEOUT, fetch).await.context("the node did not respond")?;
    Ok(response.map_err(remote_error)?.into_inner())
}
