//! The commands for users, roles, API tokens and logins.

pub mod auth;
pub mod kubeconfig;
mod login;
mod oidc;
pub mod role;
pub mod settings;
pub mod token;
pub mod user;

use crate::output::{Struct, Value, inspect, units};
use crate::parser::one_of;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{ALL_NAMESPACES, AccessRole, DEFAULT_NAMESPACE, Grant};
use std::io::Write as _;

// The role of a new user or token.
#[derive(Debug, clap::Args)]
pub struct GrantOptions {
    /// Role in the namespace of --namespace, or in all with --namespace '*'
    #[arg(long, value_parser = one_of(AccessRole::ALL, AccessRole::word))]
    role: AccessRole,
    /// Exclude access to logs
    #[arg(long)]
    no_logs: bool,
}

impl GrantOptions {
    /// The grant for the selected namespace, or else for the caller's own. It never defaults to all namespaces.
    async fn resolve(&self, cx: &Context, client: &mut Client) -> Result<Grant> {
        let namespace = match cx.namespace() {
            Some(namespace) => namespace.to_owned(),
            None => {
                let caller = client.accounts.who_am_i(pb::WhoAmIRequest {}).await.into_message()?;
                let home = caller.identity.map(|identity| identity.home_namespace);
                home.filter(|it| !it.is_empty() && it != ALL_NAMESPACES)
                    .unwrap_or_else(|| DEFAULT_NAMESPACE.into())
            }
        };
        Ok(Grant { namespace, role: self.role, excludes_logs: self.no_logs, is_bound: false })
    }
}

// How a new token is printed.
#[derive(Debug, clap::Args)]
pub struct TokenOutput {
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
    /// `json`, or a template such as '{{.Token}}'
    #[arg(long, value_name = "FORMAT", conflicts_with = "quiet", value_parser = parse_token_format)]
    format: Option<String>,
}

impl TokenOutput {
    /// Prints the token. `instructions` receives a manager's address.
    fn print(
        &self,
        cx: &mut Context,
        issued: &pb::IssuedToken,
        instructions: impl FnOnce(&str) -> String,
    ) -> Result<()> {
        cx.print_warnings(&issued.warnings)?;
        if let Some(format) = &self.format {
            return cx.print(&render_token(issued, format)?);
        }
        if !self.quiet {
            writeln!(cx.err, "{}", instructions(issued.addresses.first().map_or("HOST", String::as_str)))?;
            writeln!(cx.err, "It is shown only once. Expires: {}\n", format_expiry(issued.expires_at_ms))?;
        }
        Ok(writeln!(cx.out, "{}", issued.token)?)
    }
}

/// Validates `--format` on a sample token. The real token is shown only once, so a bad format must fail before it is
/// created.
fn parse_token_format(format: &str) -> Result<String> {
    let example = pb::IssuedToken { addresses: vec![String::new()], ..Default::default() };
    render_token(&example, format).map(|_| format.to_owned())
}

fn render_token(issued: &pb::IssuedToken, format: &str) -> Result<String> {
    let token = Struct::new("token")
        .with("Token", &issued.token)
        .with("ExpiresAt", optional_time(issued.expires_at_ms))
        .with("Addresses", issued.addresses.clone());
    inspect::print(&[token.into()], Some(format))
}

fn optional_time(at_ms: Option<u64>) -> Value {
    at_ms.map_or(Value::Nil, Value::time_ms)
}

fn format_expiry(at_ms: Option<u64>) -> String {
    at_ms.map_or("never".into(), |at_ms| units::format_rfc3339((at_ms / 1_000).saturating_mul(1_000_000_000)))
}

fn format_last_use(at_ms: Option<u64>) -> String {
    at_ms.map_or("never".into(), |at_ms| units::format_time_ago(at_ms, units::now_ms()))
}

fn describe_grant(grant: &Grant) -> String {
    let logs = if grant.excludes_logs { " (no logs)" } else { "" };
    match grant.namespace.as_str() {
        ALL_NAMESPACES => format!("{} in all namespaces{logs}", grant.role),
        namespace => format!("{} in {namespace}{logs}", grant.role),
    }
}

fn describe_grants(grants: &[pb::Grant]) -> Result<String> {
    let descriptions = Vec::from_iter(decode_all(grants.to_vec())?.iter().map(describe_grant));
    Ok(if descriptions.is_empty() { "none".into() } else { descriptions.join(", ") })
}

fn grant_struct(grant: &Grant) -> Struct {
    Struct::new("grant")
        .with("Role", grant.role.word())
        .with("Namespace", &grant.namespace)
        .with("Logs", !grant.excludes_logs)
}

fn grant_structs(grants: &[pb::Grant]) -> Result<Vec<Struct>> {
    Ok(decode_all(grants.to_vec())?.iter().map(grant_struct).collect())
}

/// Parses a duration such as `90d` or `1h30m` into milliseconds.
pub(crate) fn parse_lifetime_ms(text: &str) -> Result<u64, String> {
    let millis = match text.strip_suffix('d') {
        Some(days) => days.parse::<u16>().ok().map(|days| u64::from(days) * 86_400_000),
        None => units::parse_duration(text).ok().and_then(|it| it.as_millis().try_into().ok()),
    };
    millis.filter(|millis| *millis > 0).ok_or_else(|| "expected a duration such as 30m, 12h or 90d".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_is_positive_and_may_be_in_days() {
        assert_eq!(parse_lifetime_ms("2d"), parse_lifetime_ms("47h60m"));
        assert!(
            ["0", "0d", "-1d", "d", "90", "99999999999d"].iter().all(|text| parse_lifetime_ms(text).is_err())
        );
    }

    #[test]
    fn a_format_that_would_lose_the_token_is_rejected() {
        assert!(parse_token_format("json").is_ok() && parse_token_format("{{.Token}}").is_ok());
        assert!(parse_token_format("{{.Secret}}").is_err());
    }
}
