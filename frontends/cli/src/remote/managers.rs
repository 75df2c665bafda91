//! The managers that a login knows besides its own, and the choice of one that responds.

use super::credentials::Credentials;
use crate::output::units::now_ms;
use crate::pb;
use anyhow::Result;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rswarm_client::tls::ApiAddress;
use rswarm_client::{Connection, Error};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tonic::Code;

/// How long a login's own manager may take to respond before the others are tried as well.
const HEAD_START: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL_MS: u64 = 3_600_000;
/// Longer than a manager waits for the others.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 16;

/// The addresses that the cluster has reported, most recent first. An outdated one is harmless, because no credentials are
/// sent to a server without the cluster's root certificate.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct KnownManagers {
    addresses: Vec<String>,
    refreshed_at_ms: u64,
}

impl KnownManagers {
    pub fn is_outdated(&self) -> bool {
        now_ms().abs_diff(self.refreshed_at_ms) >= REFRESH_INTERVAL_MS
    }

    /// Adds the addresses that the cluster has now. Earlier ones stay, because a manager that is down reports none.
    pub async fn refresh(&mut self, connection: &Connection) {
        let mut addresses = list(connection).await;
        for address in std::mem::take(&mut self.addresses) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.truncate(ADDRESSES_MAX);
        *self = Self { addresses, refreshed_at_ms: now_ms() };
    }
}

/// The addresses of the managers that respond; none if the cluster does not tell, as 0.2.0 does not.
pub(crate) async fn list(connection: &Connection) -> Vec<String> {
    let mut accounts = connection.client(None).accounts;
    let request = accounts.list_api_addresses(pb::ListApiAddressesRequest {});
    match tokio::time::timeout(REFRESH_TIMEOUT, request).await {
        Ok(Ok(response)) => response.into_inner().addresses,
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Connects to `own`, or to the first other manager that responds. If none does, the error is that of `own`.
pub(crate) async fn connect_to_any(
    credentials: &Credentials,
    own: &ApiAddress,
) -> Result<(ApiAddress, Connection)> {
    let attempt = |address: ApiAddress| async move {
        let result = credentials.connect(&address).await;
        (address, result)
    };
    let mut attempts = FuturesUnordered::new();
    attempts.push(attempt(own.clone()));
    let mut own_error = None;
    if let Ok(Some((address, result))) = tokio::time::timeout(HEAD_START, attempts.next()).await {
        match result {
            Err(error) if is_unavailable(&error) => own_error = Some(error),
            result => return Ok((address, result?)),
        }
    }

    let others = credentials.managers.addresses.iter().filter_map(|address| address.parse().ok());
    attempts.extend(others.filter(|address| address != own).map(attempt));
    while let Some((address, result)) = attempts.next().await {
        match result {
            Ok(connection) => return Ok((address, connection)),
            Err(error) if address == *own => own_error = Some(error),
            Err(_) => {}
        }
    }
    Err(own_error.expect("the own manager has been tried"))
}

fn is_unavailable(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.code == Code::Unavailable)
}
