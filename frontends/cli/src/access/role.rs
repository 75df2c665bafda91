//! `rswarm role`

use super::{GrantOptions, describe_grant, grant_struct};
use crate::output::{ListFormat, ListOptions, Struct, filter};
use crate::parser::one_of;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use rswarm_control::model::{AccessRole, DEFAULT_NAMESPACE, Grant};
use rswarm_control::rules::access::{Action, Caller};
use std::io::Write as _;

const ACTIONS: ListFormat = ListFormat {
    columns: &[
        ("Action", "ACTION"),
        ("Viewer", "VIEWER"),
        ("Operator", "OPERATOR"),
        ("Editor", "EDITOR"),
        ("Admin", "ADMIN"),
        ("Description", "DESCRIPTION"),
    ],
    table: "{{.Action}}\t{{.Viewer}}\t{{.Operator}}\t{{.Editor}}\t{{.Admin}}\t{{.Description}}",
    raw_template: "action: {{.Action}}\nviewer: {{.Viewer}}\noperator: {{.Operator}}\neditor: {{.Editor}}\nadmin: {{.Admin}}\n",
};

const GRANTS: ListFormat = ListFormat {
    columns: &[
        ("Kind", "KIND"),
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Namespace", "NAMESPACE"),
        ("Logs", "LOGS"),
    ],
    table: "{{.Kind}}\t{{.Name}}\t{{.Role}}\t{{.Namespace}}\t{{.Logs}}",
    raw_template: "{{.Kind}}: {{.Name}}\nrole: {{.Role}}\nnamespace: {{.Namespace}}\nlogs: {{.Logs}}\n",
};

/// Manage the roles of users and groups
#[derive(Debug, clap::Subcommand)]
pub enum RoleCommand {
    /// List what each role allows; `cluster` means only an admin of all namespaces
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        options: ListOptions,
    },
    /// List who has which role
    Grants {
        #[command(flatten)]
        options: ListOptions,
    },
    /// Give a user or group a role, replacing the one that they have in that namespace
    Grant {
        #[command(flatten)]
        binding: Binding,
        /// Exclude access to logs
        #[arg(long)]
        no_logs: bool,
    },
    /// Take a role from a user or group
    Revoke(Binding),
}

#[derive(Debug, clap::Args)]
pub struct Binding {
    /// Role in the namespace of --namespace, or in all with --namespace '*'
    #[arg(value_parser = one_of(AccessRole::ALL, AccessRole::word))]
    role: AccessRole,
    /// Name of a user
    #[arg(long, value_name = "USER_NAME", required_unless_present = "group", conflicts_with = "group")]
    user: Option<String>,
    /// Name of a group of the OIDC provider
    #[arg(long)]
    group: Option<String>,
    /// Allow this for the last cluster admin (only on a manager's socket)
    #[arg(long)]
    force: bool,
}

impl RoleCommand {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let is_grant = matches!(self, Self::Grant { .. });
        let (Binding { role, user, group, force }, no_logs) = match self {
            Self::Ls { options } => return cx.print(&render_actions(&options)?),
            Self::Grants { options } => return list_grants(cx, &options).await,
            Self::Grant { binding, no_logs } => (binding, no_logs),
            Self::Revoke(binding) => (binding, false),
        };
        let mut client = cx.client().await?;
        let grant = GrantOptions { role, no_logs }.resolve(cx, &mut client).await?;
        let binding = pb::RoleBinding {
            user: user.unwrap_or_default(),
            group: group.unwrap_or_default(),
            grant: Some((&grant).into()),
        };
        let request = pb::RoleRequest { binding: Some(binding.clone()), force };
        let (changed, adverb) = if is_grant {
            (client.accounts.grant_role(request).await, "now")
        } else {
            (client.accounts.revoke_role(request).await, "no longer")
        };
        cx.print_warnings(&changed.into_message().context("cannot change the role")?.warnings)?;
        let (kind, name) = subject(&binding);
        Ok(writeln!(cx.out, "The {kind} {name} is {adverb} {}.", describe_grant(&grant))?)
    }
}

fn subject(binding: &pb::RoleBinding) -> (&'static str, &str) {
    if binding.user.is_empty() { ("group", &binding.group) } else { ("user", &binding.user) }
}

async fn list_grants(cx: &mut Context, options: &ListOptions) -> Result<()> {
    let filters = &options.filters;
    let mut rows = Vec::new();
    filter::validate_keys(filters, &["name", "role"])?;
    filter::validate_values(
        filters,
        "role",
        &Vec::from_iter(AccessRole::ALL.iter().map(|role| role.word())),
    )?;
    for binding in
        cx.client().await?.accounts.list_grants(pb::ListGrantsRequest {}).await.into_message()?.bindings
    {
        let grant: Grant = decode_one(binding.grant.clone().unwrap_or_default())?;
        let (kind, name) = subject(&binding);
        if filter::matches_any(filters, "name", |prefix| name.starts_with(prefix))
            && filter::matches_any(filters, "role", |role| grant.role.word().eq_ignore_ascii_case(role))
        {
            rows.push(grant_struct(&grant).with("Kind", kind).with("Name", name));
        }
    }
    cx.print(&GRANTS.print(&rows, "Name", options)?)
}

/// Renders the table of what each role allows. The cells are computed by the same function that authorizes requests.
fn render_actions(options: &ListOptions) -> Result<String> {
    filter::validate_keys(&options.filters, &["action"])?;
    let row = |action: &Action| {
        let cell = |role| match Caller::user("", role, DEFAULT_NAMESPACE).can(*action, DEFAULT_NAMESPACE) {
            true => "yes",
            false if role == action.role() => "cluster",
            false => "no",
        };
        Struct::new("action")
            .with("Action", action.word())
            .with("Viewer", cell(AccessRole::Viewer))
            .with("Operator", cell(AccessRole::Operator))
            .with("Editor", cell(AccessRole::Editor))
            .with("Admin", cell(AccessRole::Admin))
            .with("Description", action.description())
    };
    let matches = |action: &&Action| {
        filter::matches_any(&options.filters, "action", |it| action.word().starts_with(it))
    };
    ACTIONS.print(&Vec::from_iter(Action::ALL.iter().filter(matches).map(row)), "Action", options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_combination_of_action_and_role() {
        let table = render_actions(&ListOptions::default()).expect("a table");
        assert_eq!(table.lines().count(), Action::ALL.len() + 1);
        for (line, action) in table.lines().skip(1).zip(Action::ALL) {
            let allowed = if action.is_cluster_wide() { "cluster" } else { "yes" };
            let expected =
                AccessRole::ALL.iter().map(|role| if *role < action.role() { "no" } else { allowed });
            assert!(line.split_whitespace().skip(1).take(4).eq(expected), "{line}");
        }
    }
}
