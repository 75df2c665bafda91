//! Decides whether an API call or a service uses the cluster's shared images or a namespace's private images. Only
//! cluster admins can change shared images. Other users change private images, which are never used by a service with
//! more privileges than the namespace's editors.

use crate::admission::host_access;
use crate::admission::{CronAction, OwnedObjects, Request, admit, find_service};
use crate::model::{
    AccessRole, ApiSocket, ContainerSpec, DEFAULT_NAMESPACE, ServiceSpec, namespace_of, qualify,
};
use crate::reconcile::namespaces::check_image;
use crate::rejection::Rejection;
use crate::rules::access::{Action, Caller};
use crate::rules::images::{image_namespace, registry_host};
use crate::state::{Proposal, State};
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// The metadata services of Alibaba Cloud and AWS that have no link-local address.
const METADATA_V4: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// The namespace whose images and registry logins a call uses; `None` for the shared images and the node's logins.
pub fn select_namespace(caller: &Caller, action: Action) -> Result<Option<&str>, Rejection> {
    caller.require_in_scope(action)?;
    match caller.scope.as_deref() {
        None | Some(DEFAULT_NAMESPACE) if caller.can(Action::ManageSharedImages, DEFAULT_NAMESPACE) => {
            Ok(None)
        }
        Some(scope) => Ok(Some(scope)),
        None if caller.can(action, DEFAULT_NAMESPACE) => Ok(Some(DEFAULT_NAMESPACE)),
        None => {
            let granted = caller.grants().iter().map(|grant| grant.namespace.as_str());
            let granted: BTreeSet<&str> = granted.filter(|namespace| caller.can(action, namespace)).collect();
            match Vec::from_iter(granted)[..] {
                [only] => Ok(Some(only)),
                ref several => Err(Rejection::Invalid(format!(
                    "images and registry logins belong to a namespace: select one of {} with --namespace",
                    several.join(", ")
                ))),
            }
        }
    }
}

/// The namespaces whose images a call lists.
pub fn listed_namespaces(caller: &Caller) -> Vec<Option<&str>> {
    match select_namespace(caller, Action::ReadObjects) {
        Ok(namespace) => vec![namespace],
        Err(_) => {
            let granted = caller.grants().iter().map(|grant| grant.namespace.as_str());
            granted.filter(|namespace| caller.sees_namespace(namespace)).map(Some).collect()
        }
    }
}

/// The namespace that gets the image when a task of this service is committed.
pub fn commit_namespace<'a>(caller: &Caller, service: &'a str) -> Option<&'a str> {
    image_namespace(service, !caller.is_cluster_admin())
}

/// Whether the image names of a submitted spec may refer to private images.
pub fn allows_private_images(state: &State, caller: &Caller, spec: &ServiceSpec) -> bool {
    let namespace = namespace_of(&spec.name);
    if namespace == DEFAULT_NAMESPACE {
        return !caller.is_cluster_admin();
    }
    if is_at_most_editor(caller, namespace) {
        return true;
    }
    // Admission has not yet decided which Docker API socket each container gets, so assume the most privileged kind.
    let mut spec = spec.clone();
    Arc::make_mut(&mut spec.task).containers.iter_mut().for_each(|it| it.options.api = ApiSocket::Node);
    is_allowed_for_editors(state, &spec)
}

fn is_at_most_editor(caller: &Caller, namespace: &str) -> bool {
    caller.grants().iter().all(|grant| grant.namespace == namespace && grant.role <= AccessRole::Editor)
}

fn is_allowed_for_editors(state: &State, spec: &ServiceSpec) -> bool {
    host_access::check_spec(state, &Caller::user("", AccessRole::Editor, namespace_of(&spec.name)), spec)
        .is_ok()
}

/// The services in a request that use private images, but have more privileges than a namespace editor once admission
/// has resolved their networks, volumes and secrets.
pub fn find_privileged_private_image_users(
    state: &State,
    caller: &Caller,
    request: &mut Request,
    now: Timestamp,
) -> Vec<String> {
    let specs = submitted_specs(state, request).into_iter().map(|(spec, _)| spec);
    let marked = specs.filter(|spec| spec.task.containers.iter().any(|it| it.uses_private_images));
    let mut names: Vec<String> = marked.map(|spec| spec.name.clone()).collect();
    names.retain(|name| {
        let namespace = namespace_of(name);
        namespace != DEFAULT_NAMESPACE
            && caller.can(Action::WriteService, namespace)
            && !is_at_most_editor(caller, namespace)
    });
    if names.is_empty() {
        return names;
    }
    // Ignore a rejection here; it is reported when the request goes through admission.
    let Ok((changes, _)) = admit(state, request, now) else { return Vec::new() };
    let mut after = state.clone();
    if after.apply(state.applied_index() + 1, &Proposal { changes, proposed_at: now }).is_ok() {
        names.retain(|name| {
            OwnedObjects::declared_spec(&after, name).is_some_and(|spec| {
                !is_allowed_for_editors(&after, spec) && host_access::check_spec(&after, caller, spec).is_ok()
            })
        });
    }
    names
}

/// Sets [`ContainerSpec::uses_private_images`], overriding the client's value. An unchanged task spec keeps the flag,
/// because changing it would replace the tasks.
pub fn mark_private_images(
    state: &State,
    caller: &Caller,
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
) {
    if before.is_some_and(|before| before.task == spec.task) {
        return;
    }
    let is_allowed = allows_private_images(state, caller, spec);
    for (index, container) in Arc::make_mut(&mut spec.task).containers.iter_mut().enumerate() {
        let is_pinned = container.pinned_image().contains('@');
        let previous = before.and_then(|before| before.task.matching_container(index, &container.name));
        container.uses_private_images = match previous.filter(|previous| has_same_image(previous, container))
        {
            Some(previous) => {
                let only_restarts = !caller.can(Action::WriteService, namespace_of(&spec.name));
                previous.uses_private_images && (is_pinned || is_allowed || only_restarts)
            }
            None => is_allowed && !is_builtin(&container.image),
        };
    }
}

/// Whether two containers have the same image name and digest.
pub fn has_same_image(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    one.image == other.image && one.image_digest == other.image_digest
}

fn is_builtin(image: &str) -> bool {
    image.split([':', '@']).next() == Some("rswarm/demo")
}

/// The service specs in a request, each paired with the stored spec that it replaces. The names of a stack's services
/// are qualified with the stack's namespace.
pub fn submitted_specs<'r, 's>(
    state: &'s State,
    request: &'r mut Request,
) -> Vec<(&'r mut ServiceSpec, Option<&'s ServiceSpec>)> {
    let qualified = |namespace: &str, spec: &'r mut ServiceSpec| {
        if namespace != DEFAULT_NAMESPACE && !spec.name.contains('/') {
            spec.name = qualify(namespace, &spec.name);
        }
        let before = OwnedObjects::declared_spec(state, &qualify(DEFAULT_NAMESPACE, &spec.name));
        (spec, before)
    };
    match request {
        Request::By { request, .. } | Request::WithOptions { request, .. } => submitted_specs(state, request),
        Request::Batch(steps) => {
            steps.iter_mut().flat_map(|it| submitted_specs(state, &mut it.request)).collect()
        }
        Request::CreateService { spec, .. } => vec![(spec, None)],
        Request::UpdateService { service, spec, .. } => {
            let name = find_service(state, service).map(|it| it.spec.name.clone()).unwrap_or_default();
            vec![(qualified(namespace_of(&name), spec).0, OwnedObjects::declared_spec(state, &name))]
        }
        Request::ChangeCronJob {
            name,
            action: CronAction::Create { job, .. } | CronAction::Update { job, .. },
            ..
        } => {
            vec![qualified(namespace_of(name), job)]
        }
        Request::ApplySet(set) => {
            let namespace = namespace_of(&set.owner);
            set.services.iter_mut().map(|it| qualified(namespace, &mut it.spec)).collect()
        }
        _ => Vec::new(),
    }
}

/// Checks that a namespace may log in to a registry: policy must allow at least some of the registry's images.
pub fn check_registry_login_allowed(state: &State, namespace: &str, registry: &str) -> Result<(), Rejection> {
    let policies =
        [state.cluster().map(|it| &it.settings.policy), state.namespace(namespace).map(|it| &it.policy)];
    let prefixes = policies.into_iter().flatten().flat_map(|policy| &policy.allowed_registries);
    let mut images = prefixes.map(|prefix| format!("{prefix}/image"));
    if images.any(|image| registry_host(&image) == registry && check_image(state, namespace, &image).is_ok())
    {
        return Ok(());
    }
    check_image(state, namespace, &format!("{registry}/image"))
}

/// Whether an address leads to the node itself, or to its cloud's metadata service.
pub fn is_host_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.octets()[0] == 0 || v4 == METADATA_V4,
        IpAddr::V6(v6) => {
            v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified() || v6 == METADATA_V6
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Grant;

    fn editor(namespace: &str) -> Caller {
        Caller::user("ann", AccessRole::Editor, namespace)
    }

    #[test]
    fn only_a_cluster_admin_changes_shared_images() {
        let grants = ["blog", "shop"].map(|namespace| Grant::new(AccessRole::Editor, namespace));
        for (mut caller, scope, expected) in [
            (Caller::root(), None, Some(None)),
            (Caller::root(), Some("default"), Some(None)),
            (Caller::root(), Some("shop"), Some(Some("shop"))),
            (editor("*"), None, Some(Some("default"))),
            (editor("shop"), None, Some(Some("shop"))),
            (editor("shop"), Some("blog"), None),
            (Caller::new(editor("").identity, grants.into()), None, None),
        ] {
            caller.scope = scope.map(Into::into);
            assert_eq!(select_namespace(&caller, Action::WriteImage).ok(), expected, "{caller:?}");
        }
    }

    #[test]
    fn a_service_that_can_do_more_than_an_editor_ignores_private_names() {
        for (caller, name, is_on_host, expected) in [
            (editor("shop"), "shop/web", false, true),
            (editor("default"), "web", false, true),
            (Caller::root(), "shop/web", false, true),
            (Caller::root(), "shop/web", true, false),
            (Caller::root(), "web", false, false),
        ] {
            let container = ContainerSpec { uses_private_images: !expected, ..ContainerSpec::new("app") };
            let mut spec = ServiceSpec::new(name, 1, container);
            Arc::make_mut(&mut spec.task).set_host_network(is_on_host);
            mark_private_images(&State::default(), &caller, &mut spec, None);
            assert_eq!(spec.task.containers[0].uses_private_images, expected, "{name} {caller:?}");
        }
    }

    #[test]
    fn a_pinned_image_stays_private_whoever_deploys_it_again() {
        let mut spec = ServiceSpec::new("web", 1, ContainerSpec::new("app@sha256:aa"));
        let mut before = spec.clone();
        mark_private_images(&State::default(), &editor("default"), &mut before, None);
        mark_private_images(&State::default(), &Caller::root(), &mut spec, Some(&before));
        assert_eq!(spec, before);
    }

    #[test]
    fn loopback_and_link_local_addresses_belong_to_the_host() {
        let is_host = |text: &str| is_host_address(text.parse().expect("an address"));
        assert!("127.0.0.9 0.0.0.0 169.254.1.1 ::1 :: fe80::1 ::ffff:169.254.1.1".split(' ').all(is_host));
        assert!(!"10.0.0.1 192.0.2.1 2001:db8::1".split(' ').any(is_host));
    }
}
