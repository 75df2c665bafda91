//! `rswarm backup`, and the parts that `rswarm volume backup` shares with it.

mod file;
pub mod flags;
pub mod lists;
pub mod policy;
pub mod run;
pub mod text;

pub(crate) use file::read_secret_file;

use crate::output::units::now_ms;
use crate::waiting::Waiting;
use crate::{Context, Failure, pb};
use anyhow::Result;
use pb::change_backup_policy_request::Action;
use policy::{CLUSTER, change_each};
use rswarm_control::model::BackupSpec;
use std::io::Write as _;
use std::path::PathBuf;

/// Back up the cluster state, including its keys, to an encrypted file or on a schedule
///
/// The contents of volumes are not included: see `rswarm volume backup`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Backup {
    #[command(subcommand)]
    command: Option<PolicyCommand>,
    /// Output file, or `-` for standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Encrypt with the passphrase in this file instead of a recovery key that is printed once
    #[arg(long, value_name = "FILE", requires = "output")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Policy, as with `backup set`")]
    set: Set,
}

#[derive(Debug, clap::Subcommand)]
enum PolicyCommand {
    /// Create the cluster's backup policy, or change the given options
    Set(Set),
    /// Back up the cluster to the policy's destinations now
    Run(Waiting),
    /// Stop the backup in progress
    Cancel,
    /// Show the policy's state, and list the cluster's snapshots
    #[command(visible_alias = "list")]
    Ls(lists::BackupList),
    /// Display the policy and its last results
    Inspect(policy::InspectOptions),
    /// Stop making scheduled backups of the cluster
    Suspend,
    /// Make scheduled backups of the cluster again
    Resume {
        /// Also resume the backups of all volumes, and lift the holds of a restored cluster
        #[arg(long)]
        all: bool,
    },
    /// Remove the policy; its snapshots are kept
    #[command(visible_alias = "remove")]
    Rm,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
struct Set {
    #[command(flatten)]
    policy: flags::PolicyOptions,
    /// Include the images that no registry has
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    images: Option<bool>,
}

impl Backup {
    /// Whether the command only reads the cluster's objects.
    pub fn is_read_only(&self) -> bool {
        matches!(self.command, Some(PolicyCommand::Inspect(_)))
    }

    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let problem = match (self.command, self.output, self.set != Set::default()) {
            (Some(command), ..) => return command.run(cx).await,
            (None, None, true) => return PolicyCommand::Set(self.set).run(cx).await,
            (None, Some(output), false) => {
                return file::back_up(cx, &output, self.passphrase_file.as_deref()).await;
            }
            (None, Some(_), true) => "--output cannot be combined with the options of a backup policy",
            (None, None, false) => "--output or a subcommand is required",
        };
        let help = "`rswarm backup -o FILE` writes a file, and `rswarm backup set` schedules backups";
        Err(Failure::usage_error(problem).with_help(help).into())
    }
}

impl PolicyCommand {
    async fn run(self, cx: &mut Context) -> Result<()> {
        let cluster = [CLUSTER.to_owned()];
        match self {
            Self::Set(set) => {
                let edit = |existing| {
                    let spec = set.policy.clone().into_spec(existing);
                    BackupSpec { images: set.images.unwrap_or(spec.images), ..spec }
                };
                policy::set(cx, CLUSTER, edit).await
            }
            Self::Run(waiting) => run::run(cx, CLUSTER, &waiting).await,
            Self::Cancel => change_each(cx, &cluster, Action::Cancel).await,
            Self::Ls(list) => {
                let is_plain =
                    !list.options.quiet && list.options.format.is_none() && !list.source.is_given();
                if is_plain && let Some(policy) = policy::find(&mut cx.client().await?, CLUSTER).await? {
                    writeln!(cx.out, "{}", text::describe(&policy, now_ms()))?;
                    cx.out.flush()?;
                }
                list.print_snapshots(cx, Some(CLUSTER)).await
            }
            Self::Inspect(options) => options.print(cx, &cluster).await,
            Self::Suspend => change_each(cx, &cluster, Action::Suspend).await,
            Self::Resume { all: false } => change_each(cx, &cluster, Action::Resume).await,
            Self::Resume { all: true } => {
                let policies = cx.client().await?.backup_policies().await?.policies.into_iter();
                let suspended =
                    Vec::from_iter(policies.filter(|it| !it.suspended.is_empty()).map(|it| it.volume));
                let lifted = policy::lift_holds(cx).await?;
                if !lifted.is_empty() {
                    writeln!(cx.err, "The cluster no longer holds {}.", lifted.join(", "))?;
                } else if suspended.is_empty() {
                    writeln!(cx.err, "No backup policy is suspended.")?;
                }
                change_each(cx, &suspended, Action::Resume).await
            }
            Self::Rm => change_each(cx, &cluster, Action::Remove).await,
        }
    }
}
