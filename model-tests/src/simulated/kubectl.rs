//! kubectl and Helm, which send one object at a time. Each change is followed by `kubectl rollout status`.

use super::waits::Wait;
use super::{Outcome, Simulated, invalid, required};
use crate::files::manifests;
use crate::history::{Key, Step};
use crate::observation::{Event, Reply};
use crate::verb::Verb;
use rswarm_control::State;
use rswarm_control::admission::{BatchStep, Rejection, Request, find_service, preview_batch};
use rswarm_control::model::{local_name, namespace_of, qualify};
use rswarm_kubernetes::json::{Json as _, remove};
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_kubernetes::operation::{Change, Operation};
use rswarm_kubernetes::ownership::FieldManager;
use rswarm_kubernetes::resource::Resource;
use rswarm_kubernetes::status;
use rswarm_kubernetes::write::{Plan, Write, dry_run_result, is_read_only, written_object};
use serde_json::Value;

pub(super) const WORKLOAD_KINDS: [&str; 2] = ["Deployment", "DaemonSet"];

impl Simulated {
    pub(super) fn kubectl(&mut self, step: &Step) -> Outcome {
        let view = self.view(step);
        let current = || get_workload(&view, &step.target).ok_or_else(|| invalid("no such workload"));
        if step.verb.waits() {
            self.waits.push(Wait::Rollout { workload: step.target.clone(), checked_index: 0 });
        }
        match step.verb {
            Verb::KubectlApply | Verb::HelmUpgrade => {
                required(step.image(Key::Image), Key::Image)?;
                self.apply_objects(step)
            }
            Verb::KubectlExpose
            | Verb::KubectlAddKey
            | Verb::KubectlAddVolume
            | Verb::KubectlRoute
            | Verb::KubectlIsolate
            | Verb::KubectlBind
            | Verb::KubectlCreateNamespace => self.apply_objects(step),
            Verb::KubectlUnbind => {
                self.delete_object(step, existing_key(&self.world.state, "RoleBinding", &step.target)?)
            }
            Verb::KubectlUnisolate => {
                self.delete_object(step, existing_key(&view, "NetworkPolicy", &step.target)?)
            }
            Verb::KubectlDeleteNamespace => {
                let namespace = get_object(&view, "Namespace", &step.target)
                    .ok_or_else(|| invalid("no such namespace"))?;
                self.waits.push(Wait::NamespaceDeletion(step.target.clone()));
                self.delete_object(step, namespace.key())
            }
            Verb::KubectlDelete => self.delete_object(step, current()?.key()),
            Verb::KubectlDeleteConfig => {
                self.delete_object(step, existing_key(&view, "ConfigMap", &step.target)?)
            }
            Verb::KubectlDeleteClaim => {
                let volume = format!("{}-data", step.target);
                let claim = existing_key(&view, "PersistentVolumeClaim", &volume)?;
                self.delete_object(step, current()?.key())?;
                self.waits.push(Wait::Deletion(claim.clone()));
                self.delete_object(step, claim)
            }
            Verb::KubectlDeletePod => {
                let service = find_service(&view, &step.target)?;
                let task = view
                    .tasks_of(service.id)
                    .find(|task| task.is_live())
                    .ok_or_else(|| invalid("no such pod"))?;
                self.send(
                    step,
                    Request::EvictTask {
                        service: step.target.clone(),
                        task: task.id,
                        respects_budget: false,
                    },
                )?;
                Ok(Vec::new())
            }
            _ => self.patch(step, &view, &current()?),
        }
    }

    fn apply_objects(&mut self, step: &Step) -> Outcome {
        let objects: Vec<_> = manifests(step).into_iter().map(Object).collect();
        let keys: Vec<_> = objects.iter().map(Object::key).collect();
        let mut warnings = Vec::new();
        for object in objects {
            warnings.extend(self.apply_object(step, object)?);
        }
        if step.verb == Verb::HelmUpgrade {
            let old_keys = self.charts.insert(step.target.clone(), keys.clone()).unwrap_or_default();
            // Charts keep their claims.
            let dropped =
                old_keys.into_iter().filter(|key| !keys.contains(key) && key.kind != "PersistentVolumeClaim");
            for key in dropped {
                warnings.extend(self.delete_object(step, key)?);
            }
        }
        Ok(warnings)
    }

    /// A server-side apply that overrides conflicts.
    fn apply_object(&mut self, step: &Step, object: Object) -> Outcome {
        let name = match step.verb {
            Verb::HelmUpgrade => "helm",
            Verb::KubectlAddKey => "other",
            _ => "kubectl",
        };
        self.put(
            step,
            object,
            FieldManager { name: name.into(), applies: true, forces: true, subresource: String::new() },
        )
    }

    fn delete_object(&mut self, step: &Step, key: ObjectKey) -> Outcome {
        self.write(
            step,
            Write {
                deletions: vec![(key, None)],
                deletes_volumes: true,
                may_defer: true,
                ..Write::default()
            },
        )
    }

    fn patch(&mut self, step: &Step, view: &State, current: &Object) -> Outcome {
        let mut new = current.clone();
        let spec = &mut new.0["spec"];
        match step.verb {
            Verb::KubectlSetImage => {
                spec["template"]["spec"]["containers"][0]["image"] =
                    required(step.image(Key::Image), Key::Image)?.to_string().into();
            }
            Verb::KubectlScale if current.kind() == "DaemonSet" => {
                return Err(invalid("a DaemonSet has no scale"));
            }
            Verb::KubectlScale => {
                spec["replicas"] = required(step.get::<u32>(Key::Replicas), Key::Replicas)?.into()
            }
            Verb::KubectlRestart => {
                let time = view.applied_index().to_string();
                spec["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] =
                    time.into();
            }
            Verb::KubectlUndo => {
                spec["template"] =
                    previous_template(view, current).ok_or_else(|| invalid("no rollout history found"))?
            }
            other => unreachable!("{other} is no patch"),
        }

        let caller = self.caller(step);
        let Some(operation) = Operation::find(&caller, view, Some(current), &new) else {
            let manager = FieldManager {
                name: step.verb.to_string(),
                applies: false,
                forces: false,
                subresource: String::new(),
            };
            return self.put(step, new, manager);
        };
        operation.authorize(&caller)?;
        let service = step.target.clone();
        let request = match operation.change {
            Change::Scale(replicas) => Request::ScaleService { service, replicas },
            Change::Restart => Request::UpdateService {
                service,
                version: None,
                spec: operation.restarted_spec(),
                networks: Vec::new(),
            },
        };
        self.send(step, request)?;
        Ok(Vec::new())
    }

    fn put(&mut self, step: &Step, object: Object, manager: FieldManager) -> Outcome {
        self.write(
            step,
            Write {
                objects: vec![(object, None)],
                field_manager: Some(manager),
                may_defer: true,
                ..Write::default()
            },
        )
    }

    fn check_writable(&self, step: &Step, key: &ObjectKey) -> Result<(), Rejection> {
        let state = &self.world.state;
        let name = qualify(step.namespace(), &key.name);
        match get_object(state, &key.kind, &name) {
            Some(object) if is_read_only(state, &object) => Err(invalid(format!("{key} is read-only"))),
            _ => Ok(()),
        }
    }

    pub(super) fn write(&mut self, step: &Step, write: Write) -> Outcome {
        let mut write = Write { namespace: step.namespace().into(), ..write };
        if step.uses_kubectl() {
            write.authorize(&self.caller(step))?;
            let written = write.objects.iter().map(|(object, _)| object.key());
            for key in written.chain(write.deletions.iter().map(|(key, _)| key.clone())) {
                self.check_writable(step, &key)?;
            }
        }
        let mut plan = self.world.plan_write(&self.caller(step), write)?;
        let before = self.world.state.clone();
        if step.uses_kubectl() && step.has(Key::DryRun) {
            self.diff_and_commit(step, &plan)?;
        } else {
            self.send(step, Request::Batch(plan.steps.clone()))?;
        }
        let mut warnings: Vec<_> = plan.diagnostics.to_string().lines().map(str::to_owned).collect();
        if step.verb == Verb::Apply {
            for set in plan.steps.iter_mut().filter_map(BatchStep::declared_set) {
                warnings.extend(self.report(&before, set));
            }
            let state = &self.world.state;
            let is_rerouted =
                |id| state.service(id).is_some_and(|service| plan.rerouted.contains(&service.spec.name));
            self.waits.retain(|wait| !matches!(wait, Wait::Service(id, _) if is_rerouted(*id)));
        }
        Ok(warnings)
    }

    /// Runs `kubectl diff` before a write, and `kubectl get` after it.
    fn diff_and_commit(&mut self, step: &Step, plan: &Plan) -> Result<(), Rejection> {
        let caller = self.caller(step);
        let before = self.world.state.clone();
        let previewed = preview_batch(&before, &caller, &plan.steps, self.world.now)?;
        self.world.submit_as(&caller, &Request::Batch(plan.steps.clone()))?;
        for (key, _) in &plan.outcomes {
            let read = get_object(&self.world.state, &key.kind, &qualify(&key.namespace, &key.name));
            if let Some((written, read)) = written_object(&before, &previewed, key).zip(read) {
                let preview = dry_run_result(written, &read);
                let difference =
                    (preview.0 != read.0).then(|| format!("{} instead of {}", preview.0, read.0));
                self.world.events.push((self.world.now, Event::Previewed { difference }));
            }
        }
        Ok(())
    }
}

/// `kubectl get KIND NAME`
pub(super) fn get_object(state: &State, kind: &str, name: &str) -> Option<Object> {
    let namespace = if kind == "Namespace" { "" } else { namespace_of(name) };
    status::get(state, Resource::for_kind(kind)?, namespace, local_name(name))
}

fn existing_key(state: &State, kind: &str, name: &str) -> Result<ObjectKey, Rejection> {
    let key =
        ObjectKey { namespace: namespace_of(name).into(), kind: kind.into(), name: local_name(name).into() };
    state
        .manifest(&key.namespace, kind, &key.name)
        .map(|_| key)
        .ok_or_else(|| invalid(format!("no such {kind}")))
}

pub(super) fn get_workload(state: &State, name: &str) -> Option<Object> {
    WORKLOAD_KINDS.into_iter().find_map(|kind| get_object(state, kind, name))
}

/// How `kubectl rollout status` ends, if it does.
pub(super) fn rollout_status(workload: &Object) -> Option<Reply> {
    let status = &workload.0["status"];
    let count = |key: &str| status[key].as_u64().unwrap_or(0);
    if count("observedGeneration") < workload.0["metadata"]["generation"].as_u64().unwrap_or(0) {
        return None;
    }
    if status["conditions"].items().iter().any(|condition| condition["reason"] == "ProgressDeadlineExceeded")
    {
        return Some(Reply::failed("the deployment exceeded its progress deadline"));
    }
    let is_done = match workload.0["spec"]["replicas"].as_u64() {
        Some(replicas) => {
            (replicas.max(count("replicas"))..=count("availableReplicas")).contains(&count("updatedReplicas"))
        }
        None => {
            count("updatedNumberScheduled").min(count("numberAvailable")) >= count("desiredNumberScheduled")
        }
    };
    is_done.then(|| Reply::ok(""))
}

/// The template that `kubectl rollout undo` chooses: that of the second newest ReplicaSet.
fn previous_template(view: &State, deployment: &Object) -> Option<Value> {
    let mut sets = status::list(view, Resource::for_kind("ReplicaSet")?, Some(deployment.namespace()));
    sets.retain(|set| set.0["metadata"]["ownerReferences"][0]["name"] == deployment.name());
    sets.sort_by_key(|set| {
        set.annotation("deployment.kubernetes.io/revision").and_then(|number| number.parse::<u64>().ok())
    });
    let mut template = sets.iter().nth_back(1)?.0["spec"]["template"].clone();
    remove(&mut template["metadata"]["labels"], "pod-template-hash");
    Some(template)
}
