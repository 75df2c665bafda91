//! `rswarm join-token worker`

use super::init::join_command;
use super::node::RoleArg;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Display the join command, or rotate the join token
#[derive(Debug, clap::Args)]
pub struct JoinToken {
    /// Role of the joining node
    #[arg(value_enum)]
    role: RoleArg,
    /// Rotate the token, invalidating the old one
    #[arg(long)]
    rotate: bool,
    /// Only display the token
    #[arg(short, long)]
    quiet: bool,
}

impl JoinToken {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let tokens = if self.rotate {
            let role = pb::Role::from(self.role).into();
            let rotated = client.control.rotate_join_token(pb::RotateJoinTokenRequest { role }).await;
            rotated.into_message().context("cannot rotate the join token")?
        } else {
            let tokens = client.control.get_join_tokens(pb::GetJoinTokensRequest {}).await;
            tokens.into_message().context("cannot read the join token")?
        };
        let token = match self.role {
            RoleArg::Worker => tokens.worker,
            RoleArg::Manager => tokens.manager,
        };
        if self.quiet {
            writeln!(cx.out, "{token}")?;
            return Ok(());
        }
        let addr = client.brief_status().await?.addr;
        cx.print(&render(self.role, self.rotate, &token, &addr))
    }
}

fn render(role: RoleArg, rotated: bool, token: &str, addr: &str) -> String {
    let rotated =
        if rotated { format!("Successfully rotated the {role} join token.\n\n") } else { String::new() };
    let command = join_command(token, addr);
    format!("{rotated}To add a {role} to this cluster, run the following command:\n\n    {command}\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_command_to_join_is_printed() {
        expect![[r"
            Successfully rotated the manager join token.

            To add a manager to this cluster, run the following command:

                rswarm join --token T 10.0.0.1:2377

        "]]
        .assert_eq(&render(RoleArg::Manager, true, "T", "10.0.0.1:2377"));
    }
}
