//! A container's requests and limits.

use super::PodTranslator;
use crate::object::Field;
use crate::quantity::{nanos, units};
use rswarm_control::model::{ContainerSpec, Resources};
use serde_json::Value;

/// The smallest CPU and memory amounts that admission control accepts.
const NANO_CPUS_MIN: u64 = 1_000_000;
const MEMORY_BYTES_MIN: u64 = 4 << 20;

/// An entry of a container's `limits` or `requests`. A request defaults to its limit.
pub(super) fn resource_quantity<'a>(container: &'a Value, side: &str, name: &str) -> &'a Value {
    container["resources"][side].get(name).unwrap_or(&container["resources"]["limits"][name])
}

impl PodTranslator<'_> {
    pub(super) fn set_resources(&mut self, from: &Field<'_>, container: &mut ContainerSpec) {
        let at_least = |amount: Option<u64>, min| amount.filter(|it| *it > 0).map_or(0, |it| it.max(min));
        [container.resources.limits, container.resources.reservations] =
            ["limits", "requests"].map(|side| Resources {
                nano_cpus: at_least(nanos(resource_quantity(from, side, "cpu")), NANO_CPUS_MIN),
                memory_bytes: at_least(units(resource_quantity(from, side, "memory")), MEMORY_BYTES_MIN),
            });
        for side in ["requests", "limits"] {
            for (name, field) in from.at("resources").at(side).map() {
                let page_size = name.strip_prefix("hugepages-").and_then(|size| units(&size.into()));
                match (name, if name == "cpu" { nanos(&field) } else { units(&field) }, page_size) {
                    (_, None, _) => self.diagnostics.error(&field, "the quantity is negative or too large"),
                    ("memory", Some(1..MEMORY_BYTES_MIN), _) if side == "limits" => {
                        self.diagnostics
                            .error(&field, "must be at least 4Mi; note that `m` means thousandths of a byte");
                    }
                    ("cpu" | "memory", ..) | (_, Some(0), _) => {}
                    ("ephemeral-storage", bytes, _) if side == "limits" => {
                        container.options.ephemeral_bytes = bytes
                    }
                    ("ephemeral-storage", ..) => self.diagnostics.warn(&field, "disk space is not reserved"),
                    _ if page_size.is_none() && !name.contains('/') => {
                        self.diagnostics.error(
                            &field,
                            "expected cpu, memory, ephemeral-storage, hugepages-SIZE or VENDOR/NAME",
                        );
                    }
                    _ if !self.task.containers.is_empty() => {
                        self.diagnostics.error(
                            &field,
                            "only the first container gets devices and huge pages; list this container first",
                        );
                    }
                    (_, Some(bytes), Some(size)) => {
                        _ = self.task.resources.bounds.huge_pages.insert(size, bytes)
                    }
                    (_, Some(count), None) => _ = self.task.resources.generic.insert(name.into(), count),
                }
            }
        }
    }
}
