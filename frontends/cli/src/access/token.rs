//! `rswarm token`

use super::{
    GrantOptions, TokenOutput, describe_grant, format_expiry, format_last_use, grant_struct,
    parse_lifetime_ms,
};
use crate::output::{ListFormat, ListOptions, filter};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use std::io::Write as _;

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Namespace", "NAMESPACE"),
        ("Logs", "LOGS"),
        ("Expires", "EXPIRES"),
        ("LastUsed", "LAST USED"),
        ("CreatedBy", "CREATED BY"),
        ("Problem", "PROBLEM"),
    ],
    table: "{{.Name}}\t{{.Role}}\t{{.Namespace}}\t{{.Expires}}\t{{.LastUsed}}\t{{.Problem}}",
    raw_template: "name: {{.Name}}\nrole: {{.Role}}\nnamespace: {{.Namespace}}\nexpires: {{.Expires}}\n",
};

/// Manage API tokens, for scripts and pipelines
#[derive(Debug, clap::Subcommand)]
pub enum TokenCommand {
    /// Create an API token, and display it once
    Create {
        /// Name of the token
        name: String,
        #[command(flatten)]
        grant: GrantOptions,
        /// Lifetime, such as 12h or 90d [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_ms)]
        expires: Option<u64>,
        #[command(flatten)]
        output: TokenOutput,
    },
    /// List API tokens
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        options: ListOptions,
    },
    /// Revoke API tokens, and close their connections
    #[command(visible_alias = "remove", alias = "revoke")]
    Rm {
        /// Names of the tokens
        #[arg(required = true, value_name = "TOKEN_NAME")]
        names: Vec<String>,
    },
}

impl TokenCommand {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        match self {
            Self::Create { name, grant, expires, output } => {
                let grant = grant.resolve(cx, &mut client).await?;
                let created = format!("Created the token {name} as {}.", describe_grant(&grant));
                let request =
                    pb::CreateTokenRequest { name, grant: Some((&grant).into()), lifetime_ms: expires };
                let issued = client.accounts.create_token(request).await;
                output.print(cx, &issued.into_message().context("cannot create the token")?, |host| {
                    format!("{created}\nUse it as RSWARM_API_TOKEN, with RSWARM_HOST=tcp://{host}.")
                })
            }
            Self::Ls { options } => {
                let response = client.accounts.list_tokens(pb::ListTokensRequest {}).await.into_message()?;
                cx.print_warnings(&response.warnings)?;
                cx.print(&render_list(response.tokens, &options)?)
            }
            Self::Rm { names } => {
                cx.run_for_each(&names, async |cx, name| {
                    let removed =
                        client.accounts.remove_token(pb::RemoveTokenRequest { name: name.clone() }).await;
                    cx.print_warnings(&removed.into_message()?.warnings)?;
                    Ok(writeln!(cx.out, "{name}")?)
                })
                .await
            }
        }
    }
}

fn render_list(mut tokens: Vec<pb::TokenInfo>, options: &ListOptions) -> Result<String> {
    filter::validate_keys(&options.filters, &["name"])?;
    tokens.retain(|token| filter::matches_any(&options.filters, "name", |name| token.name.starts_with(name)));
    let row = |token: pb::TokenInfo| {
        Ok(grant_struct(&decode_one(token.grant.unwrap_or_default())?)
            .with("Name", token.name)
            .with("Expires", format_expiry(token.expires_at_ms))
            .with("LastUsed", format_last_use(token.last_used_at_ms))
            .with("CreatedBy", token.created_by)
            .with("Problem", token.problem))
    };
    LISTING.print(&tokens.into_iter().map(row).collect::<Result<Vec<_>>>()?, "Name", options)
}
