//! Translates the objects of a namespace into services, secrets, configs and registry credentials.

mod context;
pub(crate) mod labels;
pub mod namespace;
pub mod network;
mod placement;
pub mod pod;
mod scaling;
mod schedule;
#[cfg(test)]
mod tests;
mod workloads;

pub use crate::names::{TEMPLATE_HASH_LABEL, service_name, template_hash};
pub use context::{Context, FileObject, Workload};
pub(crate) use workloads::NATIVE_FIELDS;

use crate::diagnostic::Diagnostics;
use crate::object::Object;
use crate::support::Support;
use std::collections::BTreeMap;

pub(crate) const FIELDS: &[&[Support]] =
    &[pod::FIELDS, network::FIELDS, workloads::FIELDS, placement::FIELDS, scaling::FIELDS, namespace::FIELDS];

/// The result of translating a namespace's Kubernetes objects to rswarm's model.
pub struct Translation<'a> {
    /// The services and cron jobs.
    pub workloads: Vec<Workload<'a>>,
    /// The secrets, configs and credentials.
    pub file_objects: Vec<FileObject<'a>>,
    /// The namespace-wide network configuration.
    pub network: network::NetworkPlan,
}

/// Translates all objects. The result for an object with an error or a missing reference must not be applied.
pub fn translate<'a>(context: &Context<'a>, diagnostics: &mut Diagnostics) -> Translation<'a> {
    let mut workloads: Vec<_> = context.all().filter_map(workloads::begin).collect();
    let mut names = BTreeMap::new();
    for workload in &mut workloads {
        if let Some(other) = names.insert(workload.service.spec.name.clone(), workload.object) {
            for (one, other) in [(workload.object, other), (other, workload.object)] {
                diagnostics.error(
                    &one.at("metadata.name"),
                    format!("{} has the same name; rename one of them", other.key()),
                );
            }
        }
        fill_workload(context, workload, diagnostics);
    }
    scaling::translate(context, &mut workloads, diagnostics);
    pod::check_claims(context, diagnostics);
    let mut file_objects = pod::file_objects(context, diagnostics);
    let network = network::translate(context, &mut workloads, &mut file_objects, diagnostics);
    Translation { workloads, file_objects, network }
}

/// Translates one workload, without what Services, routes and policies add to it.
pub(crate) fn translate_workload<'a>(context: &Context<'a>, object: &'a Object) -> Option<Workload<'a>> {
    let diagnostics = &mut Diagnostics::default();
    let mut workload = workloads::begin(object)?;
    fill_workload(context, &mut workload, diagnostics);
    scaling::translate(context, std::slice::from_mut(&mut workload), diagnostics);
    Some(workload)
}

fn fill_workload(context: &Context<'_>, workload: &mut Workload<'_>, diagnostics: &mut Diagnostics) {
    pod::translate(context, workload, diagnostics);
    workloads::finish(context, workload, diagnostics);
    placement::translate(context, workload, diagnostics);
}
