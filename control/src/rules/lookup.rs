//! Finds objects by id, id prefix or name. `shop/ID` matches only within that namespace, and a bare id in any.

use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::model::{
    CronJob, FileObject, FileObjectKind, Network, Node, Observed, QualifiedName, Service, Task, local_name,
    namespace_of, same_namespace, sibling,
};
use crate::rejection::Rejection;
use crate::state::State;
use crate::util::spelling::{closest_word, typo_hint};
use std::ops::Deref;
use std::sync::Arc;

/// A reference to a task, service or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectRef {
    /// A task.
    Task(TaskId),
    /// A service.
    Service(ServiceId),
    /// A node.
    Node(NodeId),
}

const CRON_HINT: &str = "; it is a cron job, so use `rswarm cron`";

/// The service that `text` names.
pub fn find_service(state: &State, text: &str) -> Result<Arc<Service>, Rejection> {
    // The name of a cron job must not select a service whose ID happens to begin with it.
    if state.cron_job(QualifiedName::normalize(text)).is_some() {
        return Err(Rejection::NotFound(format!("no such service: {text}{CRON_HINT}")));
    }
    let by_id = local_name(text).parse().ok().and_then(|id| state.service(id));
    let by_name =
        state.service_by_name(text).or_else(|| state.service_by_name(QualifiedName::normalize(text)));
    // Only prefixes and errors need a search of all services.
    let exact =
        [by_id, by_name].into_iter().flatten().find_map(|service| find_service_among([service], text).ok());
    exact.map_or_else(|| find_service_among(state.services(), text), Ok)
}

fn find_service_among<'a>(
    services: impl IntoIterator<Item = &'a Arc<Service>>,
    text: &str,
) -> Result<Arc<Service>, Rejection> {
    let candidates =
        services.into_iter().map(|service| (service.id.to_string(), service.spec.name.clone(), service));
    find("service", text, candidates.collect())
}

/// The cron job with this name.
pub fn find_cron_job(state: &State, name: &str) -> Result<Arc<CronJob>, Rejection> {
    let name = QualifiedName::normalize(name);
    state.cron_job(name).cloned().ok_or_else(|| {
        let hint = name_hint(name, state.cron_jobs().map(|job| job.name.as_str()));
        Rejection::NotFound(format!("no such cron job: {}{hint}", name.escape_debug()))
    })
}

/// The network that `text` names.
pub fn find_network(state: &State, text: &str) -> Result<Arc<Network>, Rejection> {
    find_network_among(state.networks(), text)
}

/// Like [`find_network`], but searches only `networks` and returns the ID.
pub(crate) fn find_network_id(networks: &[&Network], text: &str) -> Result<NetworkId, Rejection> {
    find_network_among(networks.iter(), text).map(|network| network.id)
}

fn find_network_among<'a, N: Clone + Deref<Target = Network> + 'a>(
    networks: impl Iterator<Item = &'a N>,
    text: &str,
) -> Result<N, Rejection> {
    let candidates = networks.map(|n| (n.id.to_string(), n.name.clone(), n)).collect();
    find_with_descriptions(
        "network",
        text,
        candidates,
        |id, _| id.to_owned(),
        |network, namespace| network.is_usable_by(namespace),
    )
}

/// The secret, config or credential that `text` names.
pub fn find_file_object(
    state: &State,
    kind: FileObjectKind,
    text: &str,
) -> Result<Arc<FileObject>, Rejection> {
    let candidates = state.file_objects_by_kind(kind);
    find(
        kind.word(),
        text,
        candidates
            .map(|file_object| (file_object.id.to_string(), file_object.name.clone(), file_object))
            .collect(),
    )
}

/// The node that `text` names. Hostnames need not be unique, so `text` may be ambiguous.
pub fn find_node(state: &State, text: &str) -> Result<Arc<Node>, Rejection> {
    let describe = |node: &Node| format!("{} is {} at {}", node.id, node.status, node.addr);
    let candidates = state.nodes().map(|n| (n.id.to_string(), n.hostname.clone(), n));
    find_with_descriptions("node", text, candidates.collect(), |_, node| describe(node), |_, _| false)
}

/// The task that `text` names. `web.1` is the newest live task of that slot, or else the newest task. A standalone
/// container also goes by the name and the ID of its job.
pub fn find_task(state: &State, text: &str) -> Result<Arc<Task>, Rejection> {
    find_task_preferring(state, text, |_| true)
}

/// The task that `text` names, preferring a running one: `exec` and similar commands need a container, and a
/// newer task of the same slot may still be waiting to replace it.
pub fn find_running_task(state: &State, text: &str) -> Result<Arc<Task>, Rejection> {
    find_task_preferring(state, text, |task| task.observed == Observed::Running)
}

/// Like [`find_running_task`], but also prefers an exited task, which has files, to a task that has not started.
pub fn find_started_task(state: &State, text: &str) -> Result<Arc<Task>, Rejection> {
    let running = find_running_task(state, text)?;
    match running.observed {
        Observed::Starting | Observed::Running => Ok(running),
        _ => find_task_preferring(state, text, |task| {
            task.status.running_at.is_some() || task.status.exit_code.is_some()
        }),
    }
}

/// Finds a task by name. Prefers a task for which `is_preferred` is true, then a live task, then the newest.
fn find_task_preferring(
    state: &State,
    text: &str,
    is_preferred: fn(&Task) -> bool,
) -> Result<Arc<Task>, Rejection> {
    let name = QualifiedName::normalize(text);
    let by_id = local_name(text).parse().ok().and_then(|id| state.task(id));
    if let Ok(task) = find_task_among(by_id, text) {
        return Ok(task);
    }
    let rank = |task: &&Arc<Task>| (is_preferred(task), task.is_live(), task.meta.number);
    let service = name.rsplit_once('.').and_then(|(service, _)| state.service_by_name(service));
    let of_service = service.into_iter().flat_map(|service| state.tasks_of(service.id));
    let best = of_service.filter(|task| task.name() == name).max_by_key(rank);
    // Only ended tasks, the tasks of removed services, prefixes and errors need a search of all tasks.
    let best = best.filter(|task| is_preferred(task) && task.is_live());
    match best.or_else(|| state.tasks().filter(|task| task.name() == name).max_by_key(rank)) {
        Some(task) => Ok(task.clone()),
        None => find_task_among(state.tasks(), text).or_else(|error| {
            let job = find_service(state, text).ok().filter(|service| service.spec.is_standalone());
            let task = job.and_then(|job| state.tasks_of(job.id).max_by_key(rank));
            task.filter(|_| matches!(error, Rejection::NotFound(_))).cloned().ok_or(error)
        }),
    }
}

fn find_task_among<'a>(
    tasks: impl IntoIterator<Item = &'a Arc<Task>>,
    text: &str,
) -> Result<Arc<Task>, Rejection> {
    find("task", text, tasks.into_iter().map(|task| (task.id.to_string(), task.name(), task)).collect())
}

/// The filter of a request to list tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskSelection {
    /// The services to filter by; empty matches all.
    pub services: Vec<ServiceId>,
    nodes: Vec<NodeId>,
    tasks: Vec<TaskId>,
}

impl TaskSelection {
    /// Selects tasks by service, node and task name. An empty list matches everything.
    pub fn find(
        state: &State,
        services: &[String],
        nodes: &[String],
        tasks: &[String],
    ) -> Result<Self, Rejection> {
        let services = services.iter().map(|text| find_service(state, text).map(|service| service.id));
        let nodes = nodes.iter().map(|text| find_node(state, text).map(|node| node.id));
        let tasks = tasks.iter().map(|text| find_task(state, text).map(|task| task.id));
        Ok(Self {
            services: services.collect::<Result<_, _>>()?,
            nodes: nodes.collect::<Result<_, _>>()?,
            tasks: tasks.collect::<Result<_, _>>()?,
        })
    }

    /// The selected tasks, sorted by ID.
    pub fn select_from<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Arc<Task>> {
        // The tasks of a single service are found without scanning all others.
        let single_service = self.services.first().filter(|_| self.services.len() == 1);
        let all_tasks = single_service.is_none().then(|| state.tasks()).into_iter().flatten();
        all_tasks
            .chain(single_service.into_iter().flat_map(|service| state.tasks_of(*service)))
            .filter(move |task| self.matches(task))
    }

    fn matches(&self, task: &Task) -> bool {
        (self.services.is_empty() || self.services.contains(&task.service))
            && (self.nodes.is_empty() || task.node.is_some_and(|node| self.nodes.contains(&node)))
            && (self.tasks.is_empty() || self.tasks.contains(&task.id))
    }
}

/// The task, service or node that `text` names. With an empty `kind`, a service wins over a node and a node
/// over a task.
pub fn find_any(state: &State, text: &str, kind: &str) -> Result<ObjectRef, Rejection> {
    let service = || find_service(state, text).map(|service| ObjectRef::Service(service.id));
    let node = || find_node(state, local_name(text)).map(|node| ObjectRef::Node(node.id));
    let task = || find_task(state, text).map(|task| ObjectRef::Task(task.id));
    match kind {
        "service" => return service(),
        "node" => return node(),
        "task" => return task(),
        "" => {}
        other => {
            let message = format!("unknown object type `{other}`; expected task, service, node or cron");
            return Err(Rejection::Invalid(message));
        }
    }
    for result in [service(), node(), task()] {
        if !matches!(result, Err(Rejection::NotFound(_))) {
            return result;
        }
    }
    let task_names: Vec<String> = state.tasks().map(|task| task.name()).collect();
    let hints = [
        service_hint(state, text),
        typo_hint(local_name(text), state.nodes().map(|node| node.hostname.as_str())),
        name_hint(text, task_names.iter().map(String::as_str)),
    ];
    let hint = hints.into_iter().find(|hint| !hint.is_empty()).unwrap_or_default();
    Err(Rejection::NotFound(format!("no such task, service or node: {text}{hint}")))
}

/// The error if `text` names neither a service nor a task.
pub fn no_such_service_or_task(state: &State, text: &str) -> Rejection {
    Rejection::NotFound(format!("no such service or task: {text}{}", service_hint(state, text)))
}

fn service_hint(state: &State, text: &str) -> String {
    if state.cron_job(text).is_some() {
        return CRON_HINT.into();
    }
    name_hint(text, state.services().map(|service| service.spec.name.as_str()))
}

/// Suggests a similar name from the namespace of `name`.
pub(crate) fn name_hint<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known = known.into_iter().filter(|known| same_namespace(name, known)).map(local_name);
    closest_word(local_name(name), known)
        .map_or(String::new(), |local| format!("; did you mean `{}`?", sibling(name, local)))
}

/// Finds the candidate that `text` names. A full id takes precedence over a name, and a name over an id prefix.
fn find<T: Clone>(kind: &str, text: &str, candidates: Vec<(String, String, &T)>) -> Result<T, Rejection> {
    find_with_descriptions(kind, text, candidates, |id, _| id.to_owned(), |_, _| false)
}

/// Like [`find`]; `describe` helps the user to choose among several matches.
fn find_with_descriptions<T: Clone>(
    kind: &str,
    text: &str,
    candidates: Vec<(String, String, &T)>,
    describe: impl Fn(&str, &T) -> String,
    is_shared_with: impl Fn(&T, &str) -> bool,
) -> Result<T, Rejection> {
    let QualifiedName { namespace, local } = QualifiedName::parse(text);
    if local.is_empty() {
        return Err(Rejection::Invalid(format!("no {kind} specified; provide its name, id or id prefix")));
    }
    let in_scope = || {
        candidates.iter().filter(|(_, name, object)| {
            local == text || namespace_of(name) == namespace || is_shared_with(object, namespace)
        })
    };
    if let Some((_, _, object)) = in_scope().find(|(id, _, _)| id == local) {
        return Ok(T::clone(object));
    }
    for matches in [
        candidates.iter().filter(|(_, name, _)| name == text).collect::<Vec<_>>(),
        candidates.iter().filter(|(_, name, _)| name == QualifiedName::normalize(text)).collect(),
        in_scope().filter(|(id, _, _)| id.starts_with(local)).collect(),
    ] {
        match matches.as_slice() {
            [] => {}
            [(_, _, object)] => return Ok(T::clone(object)),
            several => {
                let ids: Vec<String> =
                    several.iter().take(3).map(|(id, _, object)| describe(id, object)).collect();
                let count = several.len();
                let ids = ids.join(", ");
                return Err(Rejection::Invalid(format!(
                    "`{text}` is ambiguous: it matches {count} {kind}s ({ids}{}); use a longer ID",
                    if count > 3 { ", …" } else { "" },
                )));
            }
        }
    }
    let text = QualifiedName::normalize(text);
    let hint = name_hint(text, candidates.iter().map(|(_, name, _)| name.as_str()));
    Err(Rejection::NotFound(format!("no such {kind}: {text}{hint}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UpdateOrder;
    use crate::testing::{Testbed, spec, testbed, with_task};

    #[test]
    fn an_ambiguous_node_name_shows_which_node_is_down() {
        let mut testbed = Testbed::new();
        let old = testbed.node("n1", 64);
        let new = testbed.node("n1", 64);
        testbed.alter(old, |node| node.status = crate::model::NodeStatus::Down);
        let error = find_node(&testbed.state, "n1").expect_err("two nodes have the name").to_string();
        assert!(
            error.contains(&format!("{old} is down")) && error.contains(&format!("{new} is ready")),
            "{error}"
        );
    }

    #[test]
    fn a_lookup_among_several_kinds_suggests_a_similar_name() {
        let mut testbed = Testbed::new();
        testbed.node("worker", 64);
        testbed.service(spec("web", 1));
        let error = |text| find_any(&testbed.state, text, "").expect_err("nothing has the name").to_string();
        assert_eq!(error("wbe"), "no such task, service or node: wbe; did you mean `web`?");
        assert_eq!(error("wroker"), "no such task, service or node: wroker; did you mean `worker`?");
        assert_eq!(error("first; second"), "no such task, service or node: first; second");
        let error = no_such_service_or_task(&testbed.state, "wbe").to_string();
        assert_eq!(error, "no such service or task: wbe; did you mean `web`?");
    }

    #[test]
    fn tasks_are_listed_by_service_node_and_name() {
        let mut testbed = testbed();
        testbed.service(spec("web", 2));
        testbed.service(spec("db", 1));
        testbed.tick();
        let count = |services: &[&str], nodes: &[&str], tasks: &[&str]| {
            let texts = |texts: &[&str]| texts.iter().map(ToString::to_string).collect::<Vec<_>>();
            let requested =
                TaskSelection::find(&testbed.state, &texts(services), &texts(nodes), &texts(tasks));
            requested.map(|requested| requested.select_from(&testbed.state).count())
        };
        assert_eq!(count(&[], &[], &[]), Ok(3));
        assert_eq!(count(&["web"], &["n1"], &[]), Ok(2));
        assert_eq!(count(&["web", "db"], &[], &["web.1", "db.1"]), Ok(2));
        assert_eq!(count(&["web"], &["m1"], &[]), Ok(0));
        assert!(matches!(count(&["cache"], &[], &[]), Err(Rejection::NotFound(_))));
    }

    #[test]
    fn a_slots_name_means_its_live_task_and_for_exec_its_running_one() {
        let mut testbed = Testbed::new();
        testbed.node("n1", 64);
        let mut web = spec("web", 1);
        web.update.order = UpdateOrder::StartFirst;
        let service = testbed.service(web.clone());
        testbed.settle();
        testbed.update(with_task(web, |task| task.containers[0].image = "other".into()));
        testbed.tick();
        let [old, new] = testbed.tasks(service).try_into().expect("the new task is there beside the old one");
        let found = |testbed: &Testbed| {
            [find_task, find_running_task].map(|find| find(&testbed.state, "web.1").expect("there is one").id)
        };
        assert_eq!(found(&testbed), [new.id, old.id]);
        testbed.report(new.id, Observed::Failed);
        assert_eq!(found(&testbed), [old.id, old.id]);
        testbed.report(old.id, Observed::Failed);
        assert_eq!(found(&testbed), [new.id, new.id]);
    }
}
