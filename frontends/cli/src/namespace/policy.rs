//! The flags for admission policies, which `rswarm update` and `rswarm namespace` share.

use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::decode_one;
use rswarm_control::model::AdmissionPolicy;

// Not a doc comment, because clap would use it as the description of each command that flattens these options.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct PolicyOptions {
    /// Allow only images under these prefixes, such as ghcr.io/acme; `none` removes the restriction
    #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
    allow_registry: Vec<String>,
    /// Require a digest in image references
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_digest: Option<bool>,
    /// Require CPU and memory limits
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    require_limits: Option<bool>,
    /// Whether to reject services that violate a policy, or only warn
    #[arg(long, value_name = "MODE", value_parser = ["enforce", "warn"])]
    policy_mode: Option<String>,
}

impl PolicyOptions {
    /// Whether any of the flags was given.
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// Changes the cluster's policies, if any of the flags was given.
    pub async fn apply(&self, cx: &mut Context) -> Result<()> {
        if !self.is_set() {
            return Ok(());
        }
        let current = super::fetch(cx, &[]).await?;
        let mut policy: AdmissionPolicy = decode_one(current.cluster_policy.unwrap_or_default())?;
        self.update(&mut policy);
        let request = pb::SetClusterPolicyRequest {
            policy: Some((&policy).into()),
            cluster_version: current.cluster_version,
        };
        let response = cx.client().await?.namespaces.set_cluster_policy(request).await;
        cx.print_warnings(
            &response.into_message().context("cannot update the cluster's policies")?.warnings,
        )?;
        Ok(())
    }

    pub(super) fn update(&self, policy: &mut AdmissionPolicy) {
        super::replace_list(&mut policy.allowed_registries, &self.allow_registry);
        policy.requires_digest = self.require_digest.unwrap_or(policy.requires_digest);
        policy.requires_limits = self.require_limits.unwrap_or(policy.requires_limits);
        policy.only_warns = self.policy_mode.as_ref().map_or(policy.only_warns, |mode| mode == "warn");
    }
}
