//! DNS-01 challenges (RFC 8555, section 8.4). Each challenge adds a TXT record at `_acme-challenge.DOMAIN` before the
//! CA validates it, and removes it afterward. Other challenges may have records at the same name.

mod cloudflare;
mod cname;
mod command;
mod servers;

use super::OrderManager;
use anyhow::{Context as _, Result, bail, ensure};
use cloudflare::Cloudflare;
use command::Action;
use rswarm_control::ids::PayloadId;
use rswarm_control::rules::certificates::dns::DnsSolver;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for creating or removing a record.
pub(super) const RECORD_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The assumed propagation delay when the cluster cannot query the provider's DNS servers. It doubles after each failed
/// order.
const PROPAGATION_DELAY: Duration = Duration::from_secs(10);
/// The maximum time to wait for propagation.
const PROPAGATION_DELAY_MAX: Duration = Duration::from_secs(80);

/// Manages the DNS-01 TXT records for one hostname or wildcard domain.
pub(super) struct ChallengeRecords<'a> {
    orders: &'a OrderManager,
    /// The domain without a leading `*.`, since a domain and its wildcard use the same records.
    domain: &'a str,
    /// The DNS name of the TXT records: `_acme-challenge.DOMAIN`, or its CNAME target.
    name: String,
    solver: DnsSolver,
    /// How many times the order has failed so far.
    failures: u32,
}

impl<'a> ChallengeRecords<'a> {
    pub(super) async fn new(orders: &'a OrderManager, host: &'a str, solver: DnsSolver) -> Self {
        let state = orders.cluster.state();
        let failure = state.certificate(host).and_then(|existing| existing.failure.as_ref());
        let failures = failure.map_or(0, |failure| failure.count);
        let domain = host.strip_prefix("*.").unwrap_or(host);
        let mut records =
            Self { orders, domain, name: format!("_acme-challenge.{domain}"), solver, failures };
        if let Some(target) = records.delegated_name().await {
            records.name = target;
        }
        records
    }

    /// The CNAME target of the challenge name, if the DNS provider hosts the target's zone. Other targets are ignored:
    /// they can come from a wildcard record, which a TXT record at the challenge name overrides. User-supplied commands
    /// get the original name and can follow CNAMEs themselves.
    async fn delegated_name(&self) -> Option<String> {
        let DnsSolver::Provider { name, token, server } = &self.solver else { return None };
        let target = cname::resolve_cname(&self.name).await?;
        self.cloudflare_client(name, *token, server.as_deref())
            .ok()?
            .name_servers(&target)
            .await
            .ok()
            .map(|_| target)
    }

    /// Creates the TXT records, and returns once they have propagated.
    pub(super) async fn write(&self, texts: &[String]) -> Result<()> {
        for text in texts {
            self.change_record(Action::Present, text)
                .await
                .context("cannot create the DNS-01 challenge record")?;
        }
        // A user-supplied command waits for propagation itself, so only a provider needs the wait.
        if let DnsSolver::Provider { name, token, server } = &self.solver {
            let servers =
                self.cloudflare_client(name, *token, server.as_deref())?.name_servers(&self.name).await?;
            match timeout(PROPAGATION_DELAY_MAX, servers::await_propagation(&servers, &self.name, texts))
                .await
            {
                Ok(true) => {}
                Ok(false) => sleep(propagation_delay(self.failures)).await,
                Err(_) => tracing::warn!(
                    domain = self.domain,
                    "the challenge record has not propagated to the DNS servers yet"
                ),
            }
        }
        Ok(())
    }

    /// Removes the TXT records, if they exist.
    pub(super) async fn remove(&self, texts: &[String]) {
        for text in texts {
            if let Err(error) = self.change_record(Action::Cleanup, text).await {
                tracing::warn!(domain = self.domain, "cannot remove the DNS-01 challenge record: {error:#}");
            }
        }
    }

    fn cloudflare_client(
        &self,
        provider: &str,
        token: PayloadId,
        server: Option<&str>,
    ) -> Result<Cloudflare> {
        ensure!(
            provider == "cloudflare",
            "unsupported DNS provider {provider} in a secret's rswarm.dns label: only cloudflare is built in; for other \
             providers, set the label on a service with a command"
        );
        Cloudflare::new(
            &self.orders.payload_text(token).context("the Cloudflare API token is missing")?,
            server,
        )
    }

    async fn change_record(&self, action: Action, text: &str) -> Result<()> {
        let name = &self.name;
        let changed = async {
            match &self.solver {
                DnsSolver::Command { service, words: args } => {
                    let arguments = [action.as_str().to_owned(), format!("{name}."), text.to_owned()];
                    let args = args.iter().cloned().chain(arguments).collect();
                    command::run(&self.orders.cluster, &self.orders.dialer, *service, args).await
                }
                DnsSolver::Provider { name: provider, token, server } => {
                    let cloudflare = self.cloudflare_client(provider, *token, server.as_deref())?;
                    match action {
                        Action::Present => cloudflare.write(name, text).await,
                        Action::Cleanup => cloudflare.remove(name, text).await,
                    }
                }
            }
        };
        match timeout(RECORD_CHANGE_TIMEOUT, changed).await {
            Ok(changed) => changed,
            Err(_) => bail!("the DNS record update timed out after {} s", RECORD_CHANGE_TIMEOUT.as_secs()),
        }
    }
}

/// The propagation delay after this number of failures.
fn propagation_delay(failures: u32) -> Duration {
    (PROPAGATION_DELAY * 2_u32.pow(failures.min(8))).min(PROPAGATION_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_servers_that_are_slow_get_more_time() {
        assert_eq!([0, 1, 3, 1_000].map(|failures| propagation_delay(failures).as_secs()), [10, 20, 80, 80]);
    }
}
