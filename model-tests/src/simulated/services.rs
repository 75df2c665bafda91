//! `rswarm service` and `docker service`.

use super::waits::Wait;
use super::{Outcome, Simulated, invalid, required};
use crate::files::{PORT, host, service_spec};
use crate::history::{Canary, Key, SECRET, Step};
use crate::verb::Verb;
use rswarm_control::admission::{
    NetworkRef, Rejection, Request, find_file_object, find_service, service_rollback_warnings,
};
use rswarm_control::model::{AutoscalePolicy, CanaryConfig, FileObjectKind, Service, ServiceSpec, qualify};
use rswarm_control::{State, service_warnings};
use rswarm_formats::docker::read::{AbsentKeys, parse_submitted_service};
use rswarm_formats::docker::value::Value;
use rswarm_formats::docker::{service, spelling};
use std::sync::Arc;
use std::time::Duration;

impl Simulated {
    pub(super) fn service_command(&mut self, step: &Step) -> Outcome {
        let view = self.view(step);
        let request = match step.verb {
            Verb::ServiceCreate | Verb::DockerCreate => creation(&view, step)?,
            _ => change(&view, &*find_service(&view, &step.target)?, step)?,
        };
        let rollback_to = if let Request::RollbackService { to, .. } = request { Some(to) } else { None };
        self.send(step, Request::By { author: "test".into(), request: Box::new(request) })?;

        let Some(service) = self.world.state.service_by_name(&step.target) else { return Ok(Vec::new()) };
        let wait = Wait::for_update(service, self.world.now);
        if step.verb == Verb::DockerUpdate {
            self.waits.push(Wait::AfterCanary(service.id, Box::new(wait)));
        } else if step.verb.waits() {
            self.waits.push(wait);
        }
        let mut warnings = service_warnings(&self.world.state, service.id);
        if let Some(to) = rollback_to {
            warnings.extend(service_rollback_warnings(&view, service, to));
        }
        Ok(warnings)
    }
}

fn creation(view: &State, step: &Step) -> Result<Request, Rejection> {
    let secret_id = if step.has(Key::Secret) {
        find_file_object(view, FileObjectKind::Secret, &qualify(step.namespace(), SECRET))?.id.to_string()
    } else {
        String::new()
    };
    let mut spec = parse_docker_spec(view, step, &service_spec(step, &secret_id), None)?;
    if step.verb == Verb::ServiceCreate {
        spec.spelling = None;
        if step.has(Key::Http) {
            spec.endpoint.http.push(format!("{}={PORT}", host(&step.target)).parse().map_err(invalid)?);
        }
    }
    Ok(Request::CreateService { spec, networks: Vec::new() })
}

fn change(view: &State, old: &Service, step: &Step) -> Result<Request, Rejection> {
    let service = old.id.to_string();
    let version = Some(old.meta.version);
    let update =
        |spec| Request::UpdateService { service: old.id.to_string(), version, spec, networks: Vec::new() };
    let image = required(step.image(Key::Image), Key::Image).map(|image| image.to_string());
    let mut spec = old.spec.clone();
    Ok(match step.verb {
        Verb::ServiceUpdate => {
            Arc::make_mut(&mut spec.task).containers[0].image = image?;
            if let Some(canary) = step.get(Key::Canary) {
                spec.strategy.get_or_insert_default().once.canary = Some(canary_config(canary));
            }
            update(spec)
        }
        Verb::ServiceRestart => {
            Arc::make_mut(&mut spec.task).force += 1;
            update(spec)
        }
        Verb::DockerUpdate => {
            let mut json: serde_json::Value =
                Value::from(service::spec(&spec)).to_json().parse().map_err(invalid)?;
            json["TaskTemplate"]["ContainerSpec"]["Image"] = image?.into();
            update(parse_docker_spec(view, step, &json, Some(&spec))?)
        }
        Verb::ServiceRollback => {
            let to = image.ok().map(|image| revision_with(old, &image)).transpose()?;
            Request::RollbackService { service, version: None, to }
        }
        Verb::DockerRollback => Request::RollbackService { service, version, to: None },
        Verb::ServiceScale => {
            Request::ScaleService { service, replicas: required(step.get(Key::Replicas), Key::Replicas)? }
        }
        Verb::ServicePromote => Request::PromoteCanary { service },
        Verb::ServicePause => Request::PauseUpdate { service, pause: true },
        Verb::ServiceResume => Request::PauseUpdate { service, pause: false },
        Verb::ServiceAutoscale => {
            let policy = step.get(Key::Autoscale).map(|max| AutoscalePolicy {
                min: 1,
                max,
                rps: 10,
                ..AutoscalePolicy::default()
            });
            Request::SetAutoscale { service, version, policy }
        }
        Verb::ServiceRebalance => Request::Rebalance { services: vec![service] },
        Verb::ServiceRm => Request::RemoveService { service },
        other => unreachable!("{other} does not change a service"),
    })
}

fn parse_docker_spec(
    view: &State,
    step: &Step,
    json: &serde_json::Value,
    before: Option<&ServiceSpec>,
) -> Result<ServiceSpec, Rejection> {
    let absent = before.map_or(AbsentKeys::Default, AbsentKeys::Kept);
    let (draft, sent, _) = parse_submitted_service(json, absent).map_err(invalid)?;
    let networks: Vec<_> = view.networks().map(|network| &**network).collect();
    let lookup = |name: &str| NetworkRef::find(networks.iter().copied(), name);
    let find = |name: &str| lookup(&qualify(step.namespace(), name)).or_else(|_| lookup(name));
    let mut spec = draft.resolve_networks(find)?;
    spelling::record(&mut spec, sent, before, |name| find(name).ok()?.id());
    Ok(spec)
}

/// The latest revision with an image, as a user finds it in `service history`.
fn revision_with(service: &Service, image: &str) -> Result<u64, Rejection> {
    let found = service.previous.iter().rfind(|revision| revision.spec.task.containers[0].image == image);
    found.map(|revision| revision.number).ok_or_else(|| invalid("no revision has that image"))
}

fn canary_config(canary: Canary) -> CanaryConfig {
    let manual = CanaryConfig { weight: 50, ..CanaryConfig::default() };
    match canary {
        Canary::Timed => CanaryConfig { duration: Duration::from_secs(10), ..manual },
        Canary::Manual => manual,
        Canary::BlueGreen => CanaryConfig { weight: 0, blue_green: true, ..manual },
    }
}
