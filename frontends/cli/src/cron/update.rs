//! `rswarm cron update --schedule @hourly --image reports:2 report`

use super::flags::{CronOptions, adapt_arg_for_cron};
use crate::service::registry_flags::RegistryOptions;
use crate::service::update::SpecChanges;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};

/// Update a cron job; active runs are not affected
#[derive(Debug, clap::Args)]
#[command(mut_args(adapt_arg_for_cron))]
pub struct Update {
    /// Name of the cron job
    #[arg(value_name = "CRON_JOB")]
    name: String,
    #[command(flatten)]
    cron: CronOptions,
    #[command(flatten)]
    registry: RegistryOptions,
    #[command(flatten)]
    job: SpecChanges,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let error_context = || format!("cannot update `{}`", self.name);
        let mut client = cx.client().await?;
        let mut cron = client.cron_job(&self.name).await.with_context(error_context)?;
        self.cron.apply(&mut cron.spec);
        self.job.update_spec(cx, &mut client, &mut cron.job).await.with_context(error_context)?;
        self.registry.store_credentials(cx, &mut client, &cron.job).await?;
        let request = pb::PutCronJobRequest {
            spec: Some((&cron.spec).into()),
            job: Some((&cron.job).into()),
            networks: Vec::new(),
            version: Some(cron.version),
        };
        super::print_name_and_next_runs(
            cx,
            client.cron.update_cron_job(request).await.into_message().with_context(error_context)?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_that_apply_to_jobs_are_accepted() {
        let parse = |option| crate::parser::arguments::<Update>(["update", option, "report"]);
        for option in ["--image=a", "--env-add=A=1", "--job-deadline=1h", "--at-most-once=false"] {
            parse(option).expect(option);
        }
        for option in ["--force", "--rollback", "--publish-add=80", "--rollback-delay=1s"] {
            parse(option).expect_err(option);
        }
    }
}
