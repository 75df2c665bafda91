//! `rswarm http enable` and `disable`: Traefik labels and automatic certificates. Both stay off after an upgrade,
//! because long-ignored labels would suddenly take effect, and someone must accept the CA's terms of service.

use super::{ls, settings};
use crate::{Context, Failure, pb};
use anyhow::Result;
use rswarm_control::rules::certificates::internal_ca_after_enable;
use std::io::Write as _;

/// Enable routing by Traefik labels, and automatic certificates
///
/// Omitted options keep their current values.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("certificates").multiple(true))]
pub struct Enable {
    /// Show which routes would become public, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// ACME account email; obtains certificates for all route hostnames and accepts the CA's terms of service
    #[arg(long, value_name = "ADDRESS", group = "certificates")]
    acme_email: Option<String>,
    /// ACME directory URL (default: Let's Encrypt)
    #[arg(long, value_name = "URL", requires = "acme_email")]
    acme_server: Option<String>,
    /// Key ID for external account binding, which CAs such as ZeroSSL require
    #[arg(long, value_name = "ID", requires_all = ["acme_email", "acme_eab_secret"])]
    acme_eab_kid: Option<String>,
    /// Secret that holds the HMAC key for external account binding
    #[arg(long, value_name = "SECRET", requires = "acme_eab_kid")]
    acme_eab_secret: Option<String>,
    /// Issue certificates for private names such as app.internal from the cluster's internal CA [default: true, unless
    /// --acme-server names a CA that may issue them]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(group = "certificates")]
    internal_ca: Option<bool>,
    /// Redirect HTTP to HTTPS on all routes
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    redirect_https: Option<bool>,
    /// Leave the Traefik label settings unchanged
    #[arg(long, requires = "certificates", conflicts_with = "LabelOptions")]
    no_labels: bool,
    #[command(flatten)]
    labels: LabelOptions,
}

/// The options that correspond to Traefik's static configuration.
#[derive(Debug, Default, PartialEq, clap::Args)]
struct LabelOptions {
    /// Route services that lack the label traefik.enable=true; false is recommended [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    exposed_by_default: Option<bool>,
    /// Route only services whose labels match, as in 'Label(`tier`,`public`)'; empty for all
    #[arg(long, value_name = "EXPRESSION")]
    constraints: Option<String>,
    /// Serve a Traefik entry point on port 80 or 443, or not at all
    #[arg(long, value_name = "NAME=80|443|off", value_delimiter = ',', value_parser = parse_entry_point)]
    entrypoint: Vec<(String, Option<u16>)>,
    /// Run these middlewares before those of each router; empty for none
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    default_middlewares: Option<Vec<String>>,
    /// Serve routers that use these tls.options, which must not require client certificates; empty for none
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    ignore_tls_options: Option<Vec<String>>,
}

/// Disable Traefik labels and automatic certificates
#[derive(Debug, clap::Args)]
pub struct Disable {}

impl Enable {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let cluster = super::fetch_cluster(&mut client).await?;
        let request = self.request(&cluster)?;
        let preview = pb::ListRoutesRequest { preview: Some(request.clone()), probe: None };
        let preview = ls::fetch_routes(&mut client, preview).await?;
        if self.dry_run {
            cx.print(&ls::render_preview(&preview.routes)?)?;
        } else {
            settings::update_settings(&mut client, request).await?;
            if !self.no_labels {
                let new = preview.routes.iter().filter(|route| route.is_new).count();
                writeln!(
                    cx.out,
                    "Traefik labels are enabled; new routes: {new}. `rswarm http ls` shows all routes."
                )?;
            }
            if self.acme_email.is_some() || self.internal_ca == Some(true) {
                writeln!(cx.out, "Automatic certificates are enabled. `rswarm http ls` shows them.")?;
            }
        }
        let mut warnings: Vec<String> = preview.warnings.into_iter().map(|warning| warning.text).collect();
        warnings.dedup();
        if cluster.http.is_none() && !self.no_labels {
            warnings
                .push("some nodes run an older version; run this command again after upgrading them".into());
        }
        cx.print_warnings(&warnings)?;
        Ok(())
    }

    fn request(&self, cluster: &pb::GetClusterResponse) -> Result<pb::UpdateClusterRequest> {
        let acme = self.acme_email.clone().map(|email| {
            let server = self.acme_server.clone().unwrap_or_default();
            let existing =
                cluster.acme.clone().filter(|current| current.server == server).unwrap_or_default();
            let eab_kid = self.acme_eab_kid.clone().unwrap_or(existing.eab_kid);
            pb::Acme {
                email,
                server,
                eab_kid,
                eab_secret: self.acme_eab_secret.clone().unwrap_or(existing.eab_secret),
            }
        });
        let has_options =
            self.labels != LabelOptions::default() || self.internal_ca.or(self.redirect_https).is_some();
        if has_options && cluster.http.is_none() {
            return Err(settings::upgrade_required_error().into());
        }
        let http = cluster.http.clone().map(|mut http| {
            let is_first = http.labels.is_none() || !cluster.http_labels;
            let setting =
                internal_ca_after_enable(http.internal_ca().try_into().ok(), self.internal_ca, is_first);
            http.set_internal_ca(setting.map_or(pb::InternalCa::Unspecified, Into::into));
            http.redirect_https = self.redirect_https.unwrap_or(http.redirect_https);
            if !self.no_labels {
                self.labels.apply(http.labels.get_or_insert_default());
            }
            http
        });
        Ok(pb::UpdateClusterRequest {
            http_labels: (!self.no_labels).then_some(true),
            acme,
            http,
            ..Default::default()
        })
    }
}

impl LabelOptions {
    fn apply(&self, settings: &mut pb::LabelSettings) {
        settings.requires_enable =
            self.exposed_by_default.map_or(settings.requires_enable, |exposed| !exposed);
        if let Some(constraints) = &self.constraints {
            constraints.trim().clone_into(&mut settings.constraints);
        }
        for (name, port) in &self.entrypoint {
            for (list, list_port) in [
                (&mut settings.http_entry_points, Some(80)),
                (&mut settings.https_entry_points, Some(443)),
                (&mut settings.unserved_entry_points, None),
            ] {
                list.retain(|existing| !existing.eq_ignore_ascii_case(name));
                list.extend((*port == list_port).then(|| name.clone()));
            }
        }
        for (values, list) in [
            (&self.default_middlewares, &mut settings.default_middlewares),
            (&self.ignore_tls_options, &mut settings.ignored_tls_options),
        ] {
            if let Some(names) = values {
                *list =
                    names.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect();
            }
        }
    }
}

fn parse_entry_point(text: &str) -> Result<(String, Option<u16>), Failure> {
    match text.split_once('=').map(|(name, port)| (name.to_owned(), port.trim_start_matches(':'))) {
        Some((name, "80")) => Ok((name, Some(80))),
        Some((name, "443")) => Ok((name, Some(443))),
        Some((name, "off")) => Ok((name, None)),
        _ => {
            Err(Failure::general("expected NAME=80, NAME=443 or NAME=off: gateways listen on no other ports"))
        }
    }
}

impl Disable {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let http = super::fetch_cluster(&mut client)
            .await?
            .http
            .map(|http| pb::HttpSettings { internal_ca: 0, ..http });
        let http_labels = Some(false);
        let acme = Some(pb::Acme::default());
        let request = pb::UpdateClusterRequest { http_labels, acme, http, ..Default::default() };
        let preview = ls::fetch_routes(
            &mut client,
            pb::ListRoutesRequest { preview: Some(request.clone()), probe: None },
        )
        .await?;
        settings::update_settings(&mut client, request).await?;
        cx.print_warnings(&preview.warnings.into_iter().map(|warning| warning.text).collect::<Vec<_>>())?;
        writeln!(cx.out, "Traefik labels are disabled, and certificates are no longer obtained or renewed.")?;
        Ok(())
    }
}
