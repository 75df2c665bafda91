//! `rswarm user`

use super::{
    GrantOptions, TokenOutput, describe_grant, describe_grants, format_last_use, grant_structs, optional_time,
};
use crate::output::{ListFormat, ListOptions, Struct, Value, filter, inspect};
use crate::{Client, Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("State", "STATE"),
        ("Roles", "ROLES"),
        ("LastLogin", "LAST LOGIN"),
        ("DisplayName", "DISPLAY NAME"),
        ("Groups", "GROUPS"),
    ],
    table: "{{.Name}}\t{{.State}}\t{{.Roles}}\t{{.LastLogin}}\t{{.DisplayName}}",
    raw_template: "name: {{.Name}}\nstate: {{.State}}\nroles: {{.Roles}}\n",
};

/// Manage users
#[derive(Debug, clap::Subcommand)]
pub enum UserCommand {
    /// Add a user, and display their one-time login token
    #[command(visible_alias = "create")]
    Add {
        /// Name of the user
        name: String,
        #[command(flatten)]
        grant: GrantOptions,
        #[command(flatten)]
        output: TokenOutput,
    },
    /// List users
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        options: ListOptions,
    },
    /// Display the details of users
    Inspect {
        /// Names of the users
        #[arg(required = true, value_name = "USER_NAME")]
        names: Vec<String>,
        /// `json`, or a template such as '{{.Name}}'
        #[arg(short, long, value_name = "FORMAT")]
        format: Option<String>,
    },
    /// Deny users all access, and close their connections
    Disable(RevokeAccessArgs),
    /// Restore the access of disabled users
    Enable {
        /// Names of the users
        #[arg(required = true, value_name = "USER_NAME")]
        names: Vec<String>,
    },
    /// Revoke a user's logins, and display a new one-time token
    Reset {
        /// Name of the user
        #[arg(value_name = "USER_NAME")]
        name: String,
        #[command(flatten)]
        output: TokenOutput,
    },
    /// Remove users and their grants
    #[command(visible_alias = "remove")]
    Rm(RevokeAccessArgs),
}

#[derive(Debug, clap::Args)]
pub struct RevokeAccessArgs {
    /// Names of the users
    #[arg(required = true, value_name = "USER_NAME")]
    names: Vec<String>,
    /// Allow this for the last cluster admin (only on a manager's socket)
    #[arg(long)]
    force: bool,
}

impl UserCommand {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        match self {
            Self::Add { name, grant, output } => {
                let grant = grant.resolve(cx, &mut client).await?;
                let request = pb::AddUserRequest { name: name.clone(), grant: Some((&grant).into()) };
                let issued =
                    client.accounts.add_user(request).await.into_message().context("cannot add the user")?;
                output.print(cx, &issued, |host| {
                    format!("Added {name} as {}.\n{}", describe_grant(&grant), login_hint(host))
                })
            }
            Self::Reset { name, output } => {
                let issued = client.accounts.reset_user(pb::UserRequest { name, force: false }).await;
                output.print(cx, &issued.into_message().context("cannot reset the user")?, login_hint)
            }
            Self::Ls { options } => cx.print(&render_list(&list(&mut client, "").await?, &options)?),
            Self::Inspect { names, format } => {
                let mut users = Vec::new();
                for name in &names {
                    anyhow::ensure!(!name.is_empty(), "the user's name is empty");
                    users.extend(list(&mut client, name).await?);
                }
                let users: Vec<Value> = users.iter().map(user_value).collect::<Result<_>>()?;
                cx.print(&inspect::print(&users, format.as_deref())?)
            }
            Self::Disable(RevokeAccessArgs { names, force }) => {
                change_each(cx, &names, force, async |user| client.accounts.disable_user(user).await).await
            }
            Self::Enable { names } => {
                change_each(cx, &names, false, async |user| client.accounts.enable_user(user).await).await
            }
            Self::Rm(RevokeAccessArgs { names, force }) => {
                change_each(cx, &names, force, async |user| client.accounts.remove_user(user).await).await
            }
        }
    }
}

fn login_hint(host: &str) -> String {
    format!("They run `rswarm auth login {host}` and enter this one-time token.")
}

async fn change_each(
    cx: &mut Context,
    names: &[String],
    force: bool,
    mut change: impl AsyncFnMut(pb::UserRequest) -> tonic::Result<tonic::Response<pb::ChangeAccountsResponse>>,
) -> Result<()> {
    cx.run_for_each(names, async |cx, name| {
        let changed = change(pb::UserRequest { name: name.clone(), force }).await.into_message()?;
        cx.print_warnings(&changed.warnings)?;
        Ok(writeln!(cx.out, "{name}")?)
    })
    .await
}

async fn list(client: &mut Client, name: &str) -> Result<Vec<pb::UserInfo>> {
    Ok(client.accounts.list_users(pb::ListUsersRequest { name: name.to_owned() }).await.into_message()?.users)
}

fn state(user: &pb::UserInfo) -> &'static str {
    match user.token_expires_at_ms {
        _ if user.disabled => "disabled",
        Some(_) => "invited",
        None => "active",
    }
}

fn render_list(users: &[pb::UserInfo], options: &ListOptions) -> Result<String> {
    let filters = &options.filters;
    let mut rows = Vec::new();
    filter::validate_keys(filters, &["name", "state"])?;
    filter::validate_values(filters, "state", &["active", "disabled", "invited"])?;
    for user in users {
        if filter::matches_any(filters, "name", |name| user.name.starts_with(name))
            && filter::matches_any(filters, "state", |name| state(user).eq_ignore_ascii_case(name))
        {
            let row = Struct::new("user")
                .with("Name", &user.name)
                .with("State", state(user))
                .with("Roles", describe_grants(&user.grants)?)
                .with("LastLogin", format_last_use(user.last_login_at_ms))
                .with("DisplayName", &user.display_name);
            rows.push(row.with("Groups", user.groups.join(", ")));
        }
    }
    LISTING.print(&rows, "Name", options)
}

fn user_value(user: &pb::UserInfo) -> Result<Value> {
    Ok(Struct::new("user")
        .with("Name", &user.name)
        .with("DisplayName", &user.display_name)
        .with("Issuer", &user.issuer)
        .with("State", state(user))
        .with("Grants", grant_structs(&user.grants)?)
        .with("Groups", user.groups.clone())
        .with("CreatedAt", Value::time_ms(user.created_at_ms))
        .with("CreatedBy", &user.created_by)
        .with("LastLoginAt", optional_time(user.last_login_at_ms))
        .with("TokenExpiresAt", optional_time(user.token_expires_at_ms))
        .into())
}
