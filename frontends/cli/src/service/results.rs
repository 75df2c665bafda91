//! Prints the results of applying a set of objects, such as a stack, and waits for its services.

use super::wait::{self, WaitTarget};
use crate::{Context, pb};
use anyhow::Result;
use pb::apply_set_response::{Done, Object};
use rswarm_client::{Client, decode_all};
use rswarm_control::model::Service;
use std::io::Write as _;
use std::time::Instant;

/// Prints a line for each object, then waits for services to converge or, if they were removed, for their tasks to
/// stop.
pub async fn print_results_and_wait(
    cx: &mut Context,
    client: &mut Client,
    response: pb::ApplySetResponse,
    options: &wait::WaitOptions,
) -> Result<()> {
    let pb::ApplySetResponse { objects, deferred, warnings, mut images, owner, release, .. } = response;
    // Deduplicate the image notes, because several services may use the same image.
    images.sort();
    images.dedup();
    cx.print_warnings(&warnings)?;
    if objects.iter().any(is_changed) {
        options.print_notes(cx, &images)?;
    }
    for object in objects.iter().filter(|object| !options.is_quiet() || is_changed(object)) {
        writeln!(cx.out, "{}", format_result(object))?;
    }
    cx.out.flush()?;
    options.print_notes(cx, &deferred.iter().map(format_deferred).collect::<Vec<_>>())?;

    let has_succeeded = wait_for_applied_objects(cx, client, &objects, (&owner, release), options).await?;
    if has_succeeded && !deferred.is_empty() {
        deferred.iter().try_for_each(|object| writeln!(cx.out, "{}", format_result(object)))?;
        cx.out.flush()?;
        wait_for_applied_objects(cx, client, &deferred, (&owner, 0), options).await?;
    }
    Ok(())
}

/// Waits for the services among `objects` to converge, then for `release` (stack name and release number) to finish.
/// Returns whether it has succeeded, rather than going on without the client.
pub async fn wait_for_applied_objects(
    cx: &mut Context,
    client: &mut Client,
    objects: &[Object],
    release: (&str, u64),
    options: &wait::WaitOptions,
) -> Result<bool> {
    let started = Instant::now();
    let services = objects.iter().filter(|object| object.kind == "service").map(wait_target).collect();
    let canaries = wait::wait_for_services(cx, client, services, options).await?;
    wait::wait_for_release(client, release, started, canaries, options).await?;
    Ok(!options.is_detached() && !canaries.awaits_promotion)
}

/// Prints the services that are updated because a secret or config changed, and waits for them.
pub async fn wait_for_updates(
    cx: &mut Context,
    client: &mut Client,
    names: &[String],
    options: &wait::WaitOptions,
) -> Result<()> {
    // Return early, because the manager treats an empty list of names as a request for all services.
    if names.is_empty() {
        return Ok(());
    }
    options.print_notes(cx, &[format!("updating {}", names.join(", "))])?;
    let services: Vec<Service> = decode_all(client.services(names).await?.services)?;
    let changed = |service: &Service| {
        WaitTarget::for_update(&service.spec.name, service.meta.version, service.revision)
    };
    wait::wait_for_all(cx, client, services.iter().map(changed).collect(), options).await
}

pub fn is_changed(object: &Object) -> bool {
    object.done() != Done::Unchanged
}

/// Formats the result line for one object.
pub fn format_result(object: &Object) -> String {
    let outcome = match object.done() {
        Done::Created => "created",
        Done::Updated => "updated",
        Done::Unchanged => "unchanged",
        Done::Removed => "removed",
        Done::Leaving => "will be removed after its last task stops",
        Done::Unspecified => "changed",
    };
    format!("{} {} {outcome}", object.kind, object.name)
}

/// Formats the line for an object whose pruning waits.
pub fn format_deferred(object: &Object) -> String {
    format!("{} {} stays until the deployment has succeeded", object.kind, object.name)
}

/// What to wait for after a service has been applied.
pub fn wait_target(object: &Object) -> WaitTarget {
    match object.done() {
        Done::Removed | Done::Leaving => WaitTarget::for_removal(&object.name, &object.id),
        Done::Created => WaitTarget::for_deployment(&object.name, object.version, 0),
        Done::Updated | Done::Unchanged | Done::Unspecified => {
            WaitTarget::for_deployment(&object.name, object.version, object.revision)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_has_a_line() {
        let object = |kind: &str, done: Done| {
            format_result(&Object {
                kind: kind.into(),
                name: "shop_x".into(),
                done: done.into(),
                ..Default::default()
            })
        };
        assert_eq!(object("service", Done::Created), "service shop_x created");
        assert_eq!(
            object("network", Done::Leaving),
            "network shop_x will be removed after its last task stops"
        );
    }
}
