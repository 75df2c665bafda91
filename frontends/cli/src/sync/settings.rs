//! `rswarm sync add` and `rswarm sync update`

use super::flags::SyncFlags;
use super::{plan, wait};
use crate::prompt::prompt_user;
use crate::waiting::Waiting;
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::Result;
use rswarm_control::model::SyncSpec;
use rswarm_proto::secret::{encode_base36, random_bytes};
use std::io::Write as _;

/// Deploy the stacks of a git repository, and keep them up to date
#[derive(Debug, clap::Args)]
pub struct Add {
    /// HTTPS URL of the repository
    #[arg(value_name = "URL")]
    url: String,
    /// Name of the sync [default: the repository's name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    flags: SyncFlags,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    waiting: Waiting,
}

impl Add {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut spec = SyncSpec::new(self.url);
        let token = self.flags.apply(&mut spec)?;
        let name = self.name.unwrap_or_else(|| default_name(&spec));
        let webhook = (!spec.webhook_host.is_empty()).then(generate_secret);
        let mut request = request(&name, &spec, pb::SyncSecrets { token, webhook: webhook.clone() });
        let mut client = cx.client().await?;
        let planned = client.syncs.plan_sync(request.clone()).await.into_message()?;
        plan::print(cx, &planned)?;
        // Stop here only for a dry run or if every stack is invalid; one broken stack must not block the others.
        if self.dry_run || planned.stacks.iter().all(plan::is_invalid) {
            return plan::ensure_deployable(&planned);
        }
        if !self.yes {
            let reply = prompt_user(
                cx,
                "Deploy this and every later commit? [y/N] ",
                false,
                "use --yes to skip the prompt",
            )?;
            if !matches!(reply.trim(), "y" | "Y" | "yes") {
                return Err(Failure::general("the sync was not added").into());
            }
        }
        request.confirmed_commit = planned.commit;
        let response = client.syncs.add_sync(request).await.into_message()?;
        writeln!(cx.out, "Added sync {name}.")?;
        print_webhook(cx, &spec, &response, webhook)?;
        warn_about_webhook(cx, &mut client, &spec, response.webhook_path).await?;
        if self.waiting.detach {
            return Ok(());
        }
        wait::poll(cx, &mut client, pb::PollSyncRequest { name, ..Default::default() }, &self.waiting).await
    }
}

/// Change a sync's settings or replace its token; an empty value resets an option
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Name of the sync
    #[arg(value_name = "SYNC")]
    name: String,
    /// New URL of the repository
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    flags: SyncFlags,
    /// Remove the stored token
    #[arg(long, conflicts_with = "token_file")]
    no_token: bool,
    /// Replace the webhook's secret, and print the new one
    #[arg(long)]
    rotate_webhook_secret: bool,
    #[command(flatten)]
    waiting: Waiting,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let name = self.name;
        let sync = client.git_sync(&name).await?;
        let mut spec = SyncSpec { url: self.url.unwrap_or(sync.spec.url), ..sync.spec };
        let token = self.flags.apply(&mut spec)?.or(self.no_token.then(String::new));
        let has_webhook = !spec.webhook_host.is_empty();
        if self.rotate_webhook_secret && !has_webhook {
            return Err(Failure::general(format!("sync {name} has no webhook"))
                .with_help("add --webhook HOST")
                .into());
        }
        let webhook = (self.rotate_webhook_secret || has_webhook && sync.secrets.webhook.is_none())
            .then(generate_secret);
        let request = request(&name, &spec, pb::SyncSecrets { token, webhook: webhook.clone() });
        let response = client.syncs.update_sync(request).await.into_message()?;
        writeln!(cx.out, "Updated sync {name}.")?;
        print_webhook(cx, &spec, &response, webhook)?;
        warn_about_webhook(cx, &mut client, &spec, response.webhook_path).await?;
        if self.waiting.detach || sync.paused {
            return Ok(());
        }
        wait::poll(cx, &mut client, pb::PollSyncRequest { name, ..Default::default() }, &self.waiting).await
    }
}

/// The repository's name as a valid object name, without any credentials that the URL has.
fn default_name(spec: &SyncSpec) -> String {
    let name = spec
        .repository_name()
        .split(['?', '#'])
        .next()
        .and_then(|it| it.rsplit('@').next())
        .unwrap_or_default();
    name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-").trim_matches(['-', '_']).to_owned()
}

fn request(name: &str, spec: &SyncSpec, secrets: pb::SyncSecrets) -> pb::PutSyncRequest {
    pb::PutSyncRequest {
        name: name.to_owned(),
        spec: Some(spec.into()),
        secrets: Some(secrets),
        ..Default::default()
    }
}

fn generate_secret() -> String {
    encode_base36(&random_bytes::<32>(), 50)
}

fn print_webhook(
    cx: &mut Context,
    spec: &SyncSpec,
    response: &pb::PutSyncResponse,
    secret: Option<String>,
) -> Result<()> {
    if let Some(secret) = secret {
        writeln!(cx.out, "Webhook URL: https://{}{}", spec.webhook_host, response.webhook_path)?;
        writeln!(cx.out, "Webhook secret (shown only once): {secret}")?;
    }
    Ok(cx.out.flush()?)
}

/// Says why the git host cannot deliver to the sync's webhook yet, such as a missing certificate.
async fn warn_about_webhook(
    cx: &mut Context,
    client: &mut Client,
    spec: &SyncSpec,
    path: String,
) -> Result<()> {
    if spec.webhook_host.is_empty() {
        return Ok(());
    }
    let host = spec.webhook_host.to_ascii_lowercase();
    let probe = pb::list_routes_request::Probe { is_tls: true, host, path, ..Default::default() };
    let request = pb::ListRoutesRequest { probe: Some(probe), ..Default::default() };
    // The sync is already stored, so the command has succeeded.
    let Ok(response) = client.control.list_routes(request).await else { return Ok(()) };

    let problems = response.into_inner().routes.into_iter().filter_map(webhook_problem);
    let warnings: Vec<_> = problems.map(|problem| format!("webhook: {problem}")).collect();
    cx.print_warnings(&warnings)?;
    Ok(())
}

fn webhook_problem(route: pb::RouteStatus) -> Option<String> {
    if !route.problem.is_empty() {
        return Some(route.problem);
    }
    let has_certificate = route.certificate.is_some_and(|certificate| certificate.expires_at_ms != 0);
    let advice = "no certificate, so only plain HTTP works; run `rswarm http enable --acme-email ADDRESS`, or add \
                  your own certificate";
    (!has_certificate).then(|| advice.into())
}
