//! `rswarm logs -f web`

use crate::Context;
use crate::service::logs::LogOptions;
use crate::stack::short_names;
use anyhow::Result;

/// Print the output of a service's tasks, or of one task
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Service or task; in a project's directory also by its short name
    #[arg(value_name = "SERVICE|TASK")]
    of: String,
    #[command(flatten)]
    options: LogOptions,
}

impl Logs {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let of = short_names::expand(&mut cx.client().await?, &self.of).await;
        self.options.print_all(cx, &[of]).await
    }
}
