//! `rswarm http update --trusted-add 10.0.0.0/8 --access-log`

use crate::{Context, Failure, pb};
use anyhow::Result;
use rswarm_formats::short::{format_duration, parse_duration};
use rswarm_routes::AddressBlock;
use std::io::Write as _;
use std::time::Duration;

/// Update the settings of all gateways
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct Update {
    /// Trust proxies at these addresses to identify the client through X-Forwarded-For, -Proto and -Host, Forwarded,
    /// and the PROXY protocol
    #[arg(long, value_name = "ADDRESS[/PREFIX]", value_delimiter = ',')]
    trusted_add: Vec<AddressBlock>,
    /// Stop trusting proxies at these addresses
    #[arg(long, value_name = "ADDRESS[/PREFIX]", value_delimiter = ',')]
    trusted_rm: Vec<AddressBlock>,
    /// Log each request as a JSON line to the daemon's output, at most 1,000 per second
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    access_log: Option<bool>,
    /// Redirect HTTP to HTTPS on all routes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    redirect_https: Option<bool>,
    /// Maximum time for a task to start its response; 0 for no limit (default)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    response_timeout: Option<Duration>,
    /// Maximum idle time during a client's upload or download; 0 for the defaults of 60s and 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    idle_timeout: Option<Duration>,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self == Self::default() {
            let failure = Failure::general("nothing to change");
            return Err(failure
                .with_help("see `rswarm http update --help` for the available options")
                .into());
        }
        let mut client = cx.client().await?;
        let cluster = super::fetch_cluster(&mut client).await?;
        let gateways = self.apply_to(cluster.gateways.unwrap_or_default())?;
        let http = self.updated_route_settings(cluster.http)?;
        let trusted = match &gateways.trusted[..] {
            [] => "none".to_owned(),
            trusted => trusted.join(", "),
        };
        let log = if gateways.log { "on" } else { "off" };
        let request =
            pb::UpdateClusterRequest { gateways: Some(gateways), http: http.clone(), ..Default::default() };
        super::settings::update_settings(&mut client, request).await?;
        writeln!(cx.out, "Trusted proxies: {trusted}\nAccess log: {log}")?;
        if let Some(http) = http {
            let timeout = |ns: Option<u64>| {
                ns.map_or("default".to_owned(), |ns| format_duration(Duration::from_nanos(ns)))
            };
            let response = timeout(http.response_timeout_ns);
            let idle = timeout(http.idle_timeout_ns);
            let redirect = if http.redirect_https { "on" } else { "off" };
            writeln!(
                cx.out,
                "Redirect to HTTPS: {redirect}\nResponse timeout: {response}\nIdle timeout: {idle}"
            )?;
        }
        Ok(())
    }

    /// The new route settings; `None` if no option changes them.
    fn updated_route_settings(&self, http: Option<pb::HttpSettings>) -> Result<Option<pb::HttpSettings>> {
        if self.redirect_https.is_none() && self.response_timeout.or(self.idle_timeout).is_none() {
            return Ok(None);
        }
        let mut http = http.ok_or_else(super::settings::upgrade_required_error)?;
        let nanos = |timeout: Duration| {
            Some(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX)).filter(|ns| *ns > 0)
        };
        http.redirect_https = self.redirect_https.unwrap_or(http.redirect_https);
        http.response_timeout_ns = self.response_timeout.map_or(http.response_timeout_ns, nanos);
        http.idle_timeout_ns = self.idle_timeout.map_or(http.idle_timeout_ns, nanos);
        Ok(Some(http))
    }

    fn apply_to(&self, mut gateways: pb::GatewaySettings) -> Result<pb::GatewaySettings> {
        for block in self.trusted_rm.iter().map(ToString::to_string) {
            let Some(at) = gateways.trusted.iter().position(|trusted| *trusted == block) else {
                let failure = Failure::general(format!("cannot remove the proxy: {block} is not trusted"));
                return Err(failure
                    .with_help(format!("trusted proxies: {}", gateways.trusted.join(", ")))
                    .into());
            };
            gateways.trusted.remove(at);
        }
        for block in self.trusted_add.iter().map(ToString::to_string) {
            if !gateways.trusted.contains(&block) {
                gateways.trusted.push(block);
            }
        }
        gateways.log = self.access_log.unwrap_or(gateways.log);
        Ok(gateways)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusted_proxies_are_added_and_removed() {
        let blocks = |texts: &[&str]| texts.iter().map(|text| text.parse().expect(text)).collect();
        let change = |add: &[&str], rm: &[&str], access_log| {
            let update =
                Update { trusted_add: blocks(add), trusted_rm: blocks(rm), access_log, ..Update::default() };
            let before = pb::GatewaySettings { trusted: vec!["10.0.0.0/8".into()], log: true };
            update.apply_to(before).map(|after| (after.trusted, after.log)).map_err(|error| error.to_string())
        };
        let all = vec!["10.0.0.0/8".to_owned(), "192.0.2.1".to_owned()];
        assert_eq!(change(&["10.1.0.0/8", "192.0.2.1/32"], &[], None), Ok((all, true)));
        assert_eq!(change(&[], &["10.0.0.0/8"], Some(false)), Ok((vec![], false)));
        assert_eq!(
            change(&[], &["10.0.0.0/9"], None),
            Err("cannot remove the proxy: 10.0.0.0/9 is not trusted".into())
        );
    }
}
