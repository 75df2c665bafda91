//! `rswarm http renew [HOST]`

use crate::{Context, ExitStatus, Failure, IntoMessage, pb};
use anyhow::Result;
use rswarm_formats::short::{format_rfc3339, parse_duration};
use std::io::Write as _;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Obtain certificates now instead of waiting for the next attempt
///
/// Without HOST, obtains all missing or failed certificates. With HOST, also replaces a valid certificate and its key.
/// The CA's rate limits still apply.
#[derive(Debug, clap::Args)]
pub struct Renew {
    /// Hostname, or *.DOMAIN
    host: Option<String>,
    /// Do not wait for the certificates
    #[arg(short, long)]
    detach: bool,
    /// Maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
}

impl Renew {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let host = self.host.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase();
        let started =
            client.control.renew_certificates(pb::RenewCertificatesRequest { host }).await.into_message()?;
        let mut waiting = started.hosts;
        let mut failures = started.refusals;
        if waiting.is_empty() && failures.is_empty() {
            writeln!(
                cx.out,
                "No certificates are due for renewal. Specify a host to replace its certificate."
            )?;
        }
        for host in &waiting {
            writeln!(cx.out, "{host}: requesting a certificate")?;
        }
        let started_at = Instant::now();
        while !self.detach && !waiting.is_empty() {
            if started_at.elapsed() > self.timeout {
                let failure =
                    Failure::new(ExitStatus::TimedOut, format!("still waiting for {}", waiting.join(", ")));
                return Err(failure
                    .with_help("issuance continues in the background; check it with `rswarm http ls`")
                    .into());
            }
            sleep(POLL_INTERVAL).await;
            // Keep polling after an error, because a leader election may be in progress.
            let Ok(cluster) = super::fetch_cluster(&mut client).await else { continue };
            for certificate in
                cluster.certificates.iter().filter(|it| !it.is_requested || !it.problem.is_empty())
            {
                let Some(at) = waiting.iter().position(|host| *host == certificate.host) else { continue };
                let host = waiting.remove(at);
                if certificate.is_requested {
                    failures.push(format!("{host}: {}", certificate.problem));
                } else {
                    let until = format_rfc3339(certificate.expires_at_ms.saturating_mul(1_000_000));
                    writeln!(cx.out, "{host}: issued, valid until {}", until.get(..10).unwrap_or_default())?;
                }
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        Err(Failure::general(failures.join("\n"))
            .with_help("the cluster will retry; `rswarm http ls` shows when")
            .into())
    }
}
