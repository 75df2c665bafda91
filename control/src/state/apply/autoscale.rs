//! Applies changes to autoscaling policies and replica counts.

use super::Transaction;
use crate::ids::ServiceId;
use crate::model::{Autoscale, AutoscalePolicy, ScaleDecision, Service};
use crate::state::{StaleProposal, stale_error};

impl Transaction {
    pub(super) fn set_autoscale(
        &mut self,
        id: ServiceId,
        version: Option<u64>,
        policy: Option<&AutoscalePolicy>,
        is_declared: bool,
    ) -> Result<(), StaleProposal> {
        let mut service = self.service_to_scale(id, version)?;
        let replicas = service.effective_mode().replicas().unwrap_or(0);
        let old = service.autoscale.take().unwrap_or_default();
        if let Some(policy) = policy {
            let is_suspended = old.is_suspended && !policy.accepts(replicas);
            let mut new = Autoscale { policy: policy.clone(), replicas, is_suspended, is_declared, ..*old };
            let in_range = replicas.max(policy.min).min(policy.max);
            if !is_suspended && in_range != replicas {
                self.record_scale_decision(
                    &mut new,
                    in_range,
                    &format!("the range is now {} to {}", policy.min, policy.max),
                    None,
                );
            }
            service.autoscale = Some(Box::new(new));
        }
        self.put_service(service);
        Ok(())
    }

    pub(super) fn set_replicas(
        &mut self,
        id: ServiceId,
        version: Option<u64>,
        replicas: u32,
        reason: &str,
        author: Option<&str>,
    ) -> Result<(), StaleProposal> {
        let mut service = self.service_to_scale(id, version)?;
        let Some(autoscale) = &mut service.autoscale else {
            return stale_error(format!("service {} is no longer autoscaled", service.spec.name));
        };
        autoscale.is_suspended = author.is_some() && !autoscale.policy.accepts(replicas);
        self.record_scale_decision(autoscale, replicas, reason, author);
        self.put_service(service);
        Ok(())
    }

    /// Scales an idle service from zero to one replica, so that an update cannot succeed without the new spec having
    /// run.
    pub(super) fn wake_for_update(&self, service: &mut Service) {
        if service.is_idle()
            && let Some(autoscale) = &mut service.autoscale
        {
            self.record_scale_decision(autoscale, 1, "woken to verify an update", None);
        }
    }

    fn service_to_scale(&self, id: ServiceId, version: Option<u64>) -> Result<Service, StaleProposal> {
        let service =
            version.map_or_else(|| self.require_service(id), |it| self.service_at_version(id, it))?;
        Ok(Service::clone(&service))
    }

    fn record_scale_decision(&self, autoscale: &mut Autoscale, to: u32, reason: &str, author: Option<&str>) {
        let from = std::mem::replace(&mut autoscale.replicas, to);
        let reason = reason.to_owned();
        let author = author.map(str::to_owned);
        autoscale.decisions.push(ScaleDecision { at: self.proposed_at, from, to, reason, author });
        let surplus = autoscale.decisions.len().saturating_sub(Autoscale::DECISIONS_MAX);
        autoscale.decisions.drain(..surplus);
    }
}
