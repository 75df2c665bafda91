//! The options about images that `up` and `compose run` share.

use crate::build::Progress;
use rswarm_formats::files::set::PullPolicy;

#[derive(Debug, clap::Args)]
pub struct ImageFlags {
    /// When to take images from their registries, instead of each service's `pull_policy`
    #[arg(long, value_enum, value_name = "WHEN")]
    pull: Option<PullFlag>,
    /// Suppress the output of builds
    #[arg(long)]
    quiet_build: bool,
    /// Accepted for compatibility: pull output is never printed
    #[arg(long, hide = true)]
    quiet_pull: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum PullFlag {
    /// Follow tags that have moved
    Always,
    /// Use the image that is deployed or was pulled, if there is one
    #[value(alias = "if_not_present")]
    Missing,
    /// Like missing, but fail if there is none
    Never,
    /// As the files say
    Policy,
}

impl ImageFlags {
    pub fn pull_policy(&self) -> Option<PullPolicy> {
        match self.pull? {
            PullFlag::Always => Some(PullPolicy::Always),
            PullFlag::Missing => Some(PullPolicy::Missing),
            PullFlag::Never => Some(PullPolicy::Never),
            PullFlag::Policy => None,
        }
    }

    pub fn build_progress(&self) -> Progress {
        if self.quiet_build { Progress::Quiet } else { Progress::Auto }
    }
}
