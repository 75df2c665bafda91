//! `rswarm logs -f web`

use crate::Context;
use crate::service::logs::LogOptions;
use crate::stack::short_names;
use anyhow::Result;

/// Fetch the logs of a service or task
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Service or task; short names work in a project directory
    #[arg(value_name = "SERVICE|TASK")]
    of: String,
    #[command(flatten)]
    options: LogOptions,
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let of = short_names::expand_name(cx, &mut client, &self.of).await?;
        self.options.print_all(cx, &[of]).await
    }
}
