//! `rswarm cron create --name report --schedule '30 2 * * *' reports:1`

use super::flags::{CronOptions, adapt_arg_for_cron};
use crate::service::create::{SpecOptions, build_request};
use crate::service::dependencies::DependsOn;
use crate::service::registry_flags::RegistryOptions;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use clap::Arg;
use rswarm_control::model::CronSpec;

/// Create a cron job, and show when it will run
#[derive(Debug, clap::Args)]
#[command(mut_args(adapt_arg_for_cron_create))]
pub struct Create {
    #[command(flatten)]
    cron: CronOptions,
    #[command(flatten)]
    dependencies: DependsOn,
    #[command(flatten)]
    registry: RegistryOptions,
    #[command(flatten)]
    job: SpecOptions,
}

fn adapt_arg_for_cron_create(arg: Arg) -> Arg {
    adapt_arg_for_cron(match arg.get_id().as_str() {
        "name" => arg.required(true).help("Name of the cron job").display_order(0),
        "schedule" => arg.required(true),
        // Do not restart by default, because endless retries would block all later runs.
        "restart_condition" => arg.default_value("none"),
        _ => arg,
    })
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut spec = CronSpec::default();
        self.cron.apply(&mut spec);
        let networks = self.job.networks().to_vec();
        let mut job = self.job.into_spec()?;
        self.dependencies.apply(&mut job);
        let error_context = format!("cannot create `{}`", job.name);
        let mut client = cx.client().await?;
        self.registry.store_credentials(cx, &mut client, &job).await?;
        let pb::CreateServiceRequest { spec: job, networks, .. } =
            build_request(&mut client, job, networks).await?;
        let request = pb::PutCronJobRequest { spec: Some((&spec).into()), job, networks, version: None };
        super::print_name_and_next_runs(
            cx,
            client.cron.create_cron_job(request).await.into_message().context(error_context)?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::{Overlap, RestartCondition, Schedule};
    use std::time::Duration;

    fn parse(options: &str) -> Result<Create, clap::Error> {
        crate::parser::arguments(
            format!("create --name=a --schedule=@daily {options} image").split_whitespace(),
        )
    }

    #[test]
    fn a_run_is_a_job_that_is_retried_only_on_request() {
        for (options, mode, condition) in [
            ("", "replicated-job", RestartCondition::None),
            ("--mode=global-job --restart-condition=on-failure", "global-job", RestartCondition::OnFailure),
        ] {
            let job = parse(options).expect(options).job.into_spec().expect(options);
            assert_eq!((job.mode.name(), job.task.restart.condition), (mode, condition));
        }
    }

    #[test]
    fn every_option_reaches_the_spec() {
        let options = "--schedule=@weekly --timezone=Asia/Tokyo --overlap=queue --catch-up=1s --spread=2s \
                       --keep-successful=4 --keep-failed=5 --at-most-once";
        let mut spec = CronSpec::default();
        parse(options).expect("it parses").cron.apply(&mut spec);
        let expected = CronSpec {
            schedule: Schedule {
                expressions: vec!["@daily".into(), "@weekly".into()],
                timezone: "Asia/Tokyo".into(),
            },
            overlap: Overlap::Queue,
            catch_up: Duration::from_secs(1),
            spread: Duration::from_secs(2),
            keep_successful: 4,
            keep_failed: 5,
            at_most_once: true,
        };
        assert_eq!(spec, expected);
    }

    #[test]
    fn options_for_services_are_rejected() {
        for option in ["--mode=global", "-p=80", "--http=a.test", "--update-delay=1s", "--client-affinity"] {
            parse(option).expect_err(option);
        }
    }
}
