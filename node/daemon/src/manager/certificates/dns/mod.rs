//! The records in DNS by which the cluster proves that a domain is its own (DNS-01). Each proof writes a text at
//! `_acme-challenge.DOMAIN` before the authority looks, and removes it afterwards. Other proofs may have texts there, too.

mod cloudflare;
mod cname;
mod command;
mod servers;

use super::Orders;
use anyhow::{Context as _, Result, bail, ensure};
use cloudflare::Cloudflare;
use command::Action;
use rswarm_control::certificates::dns::Writer;
use rswarm_control::ids::PayloadId;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a change of a record may take.
pub(super) const CHANGE: Duration = Duration::from_secs(60);
/// How long a provider's name servers get to learn of a record if they do not answer the cluster. The time doubles with each
/// failure of the order.
const SPREAD: Duration = Duration::from_secs(10);
/// The longest time that they get in any case.
const SPREAD_MAX: Duration = Duration::from_secs(80);

/// The records of one host or domain.
pub(super) struct Records<'a> {
    orders: &'a Orders,
    /// Without `*.`, since a domain and its hosts have the same records.
    domain: &'a str,
    /// The name of the records.
    name: String,
    writer: Writer,
    /// The failures of the order so far.
    failures: u32,
}

impl<'a> Records<'a> {
    pub(super) async fn new(orders: &'a Orders, host: &'a str, writer: Writer) -> Self {
        let state = orders.cluster.state();
        let failure = state.certificate(host).and_then(|known| known.failure.as_ref());
        let failures = failure.map_or(0, |failure| failure.count);
        let domain = host.strip_prefix("*.").unwrap_or(host);
        let mut records =
            Self { orders, domain, name: format!("_acme-challenge.{domain}"), writer, failures };
        if let Some(target) = records.delegation().await {
            records.name = target;
        }
        records
    }

    /// The target of a CNAME, if the provider has its zone. One elsewhere may come from a wildcard record, which a record
    /// at the name itself overrides. Commands get the name itself, and follow aliases as they see fit.
    async fn delegation(&self) -> Option<String> {
        let Writer::Provider { name, token, server } = &self.writer else { return None };
        let target = cname::target(&self.name).await?;
        self.cloudflare(name, *token, server.as_deref()).ok()?.servers(&target).await.ok().map(|_| target)
    }

    /// Writes texts, and returns when the authority can see them.
    pub(super) async fn write(&self, texts: &[String]) -> Result<()> {
        for text in texts {
            self.change(Action::Present, text).await.context("no record was written in DNS")?;
        }
        // A command returns when servers have the text.
        if let Writer::Provider { name, token, server } = &self.writer {
            let servers = self.cloudflare(name, *token, server.as_deref())?.servers(&self.name).await?;
            match timeout(SPREAD_MAX, servers::know(&servers, &self.name, texts)).await {
                Ok(true) => {}
                Ok(false) => sleep(spread(self.failures)).await,
                Err(_) => tracing::warn!(domain = self.domain, "its name servers do not know the record yet"),
            }
        }
        Ok(())
    }

    /// Removes texts, if they are there.
    pub(super) async fn remove(&self, texts: &[String]) {
        for text in texts {
            if let Err(error) = self.change(Action::Cleanup, text).await {
                tracing::warn!(domain = self.domain, "a record for an authority is left in DNS: {error:#}");
            }
        }
    }

    fn cloudflare(&self, provider: &str, token: PayloadId, server: Option<&str>) -> Result<Cloudflare> {
        ensure!(
            provider == "cloudflare",
            "the label rswarm.dns of a secret names {provider}, and only cloudflare is known: for others, give the \
             label to a service with a command"
        );
        Cloudflare::new(&self.orders.text(token).context("the token for Cloudflare is gone")?, server)
    }

    async fn change(&self, action: Action, text: &str) -> Result<()> {
        let name = &self.name;
        let changed = async {
            match &self.writer {
                Writer::Command { service, words } => {
                    let arguments = [action.word().to_owned(), format!("{name}."), text.to_owned()];
                    let words = words.iter().cloned().chain(arguments).collect();
                    command::run(&self.orders.cluster, &self.orders.dialer, *service, words).await
                }
                Writer::Provider { name: provider, token, server } => {
                    let cloudflare = self.cloudflare(provider, *token, server.as_deref())?;
                    match action {
                        Action::Present => cloudflare.write(name, text).await,
                        Action::Cleanup => cloudflare.remove(name, text).await,
                    }
                }
            }
        };
        match timeout(CHANGE, changed).await {
            Ok(changed) => changed,
            Err(_) => bail!("no answer within {} s", CHANGE.as_secs()),
        }
    }
}

/// How long to wait for a provider's name servers after this number of failures.
fn spread(failures: u32) -> Duration {
    (SPREAD * 2_u32.pow(failures.min(8))).min(SPREAD_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_that_are_slow_get_more_time() {
        assert_eq!([0, 1, 3, 1_000].map(|failures| spread(failures).as_secs()), [10, 20, 80, 80]);
    }
}
