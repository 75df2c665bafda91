//! `rswarm ui --link`: prints a one-time link for signing in to the cluster's hosted web UI.

use anyhow::Result;
use rswarm_cli::context::Context;
use rswarm_cli::failure::failure_from_status;
use rswarm_control::rules::accounts::LINK_LIFETIME;
use rswarm_formats::short::parse_duration;
use rswarm_proto::access_token::{BrowserToken, generate_secret, hash_secret};
use rswarm_proto::v1 as pb;
use std::io::Write as _;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(crate) struct LinkOptions {
    /// Print a one-time link that signs you in to the web UI at the cluster's --ui-host
    #[arg(long, conflicts_with = "port")]
    pub(crate) link: bool,
    /// Sign in this user instead (needs a cluster admin)
    #[arg(long, value_name = "NAME", requires = "link", conflicts_with = "port", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// How long the browser stays signed in [default and maximum: 12h]
    #[arg(long, value_name = "DURATION", requires = "link", conflicts_with = "port", value_parser = parse_duration)]
    ttl: Option<Duration>,
}

impl LinkOptions {
    pub(crate) async fn print(self, cx: &mut Context) -> Result<()> {
        let secret = generate_secret();
        let request = pb::CreateLoginLinkRequest {
            secret_hash: hash_secret(&secret),
            user: self.user.unwrap_or_default(),
            ttl_ms: self.ttl.map(|ttl| ttl.as_millis().try_into().unwrap_or(u64::MAX)),
        };
        let created = cx.client().await?.accounts.create_login_link(request).await;
        let pb::BrowserSession { account, ui_host } =
            created.map_err(|status| failure_from_status(&status))?.into_inner();
        // Put the token in the URL fragment, which browsers do not send, so that it appears in no server log.
        writeln!(
            cx.out,
            "https://{ui_host}/login#link={}",
            BrowserToken { secret: &secret, account: &account }
        )?;
        cx.out.flush()?;
        let account_label = account.replacen(':', " ", 1);
        let minutes = LINK_LIFETIME.as_secs() / 60;
        Ok(writeln!(cx.err, "This link signs in {account_label}. It works once, within {minutes} minutes.")?)
    }
}
