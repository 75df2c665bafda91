//! Saturating arithmetic on all resources that quotas limit.

use crate::model::{QuotaResource, TaskSpec};
use std::ops::{Index, IndexMut};

/// An amount of each [`QuotaResource`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts([u64; QuotaResource::ALL.len()]);

impl Amounts {
    /// The quota usage of one task. For `cpu` and `memory`, that is its reservation, or its limit if it has no
    /// reservation.
    pub fn of_task(spec: &TaskSpec) -> Self {
        let reserved_or_limit = |reserved, limit| if reserved == 0 { limit } else { reserved };
        let gpus =
            spec.resources.generic.iter().filter(|(kind, _)| kind.to_ascii_lowercase().contains("gpu"));
        let mut amounts = Self::default();
        amounts[QuotaResource::Tasks] = 1;
        amounts[QuotaResource::Cpu] =
            spec.peak_amount(|limits, reserved| reserved_or_limit(reserved.nano_cpus, limits.nano_cpus));
        amounts[QuotaResource::Memory] = spec
            .peak_amount(|limits, reserved| reserved_or_limit(reserved.memory_bytes, limits.memory_bytes));
        amounts[QuotaResource::CpuLimits] = spec.peak_amount(|limits, _| limits.nano_cpus);
        amounts[QuotaResource::MemoryLimits] = spec.peak_amount(|limits, _| limits.memory_bytes);
        amounts[QuotaResource::Gpus] = gpus.map(|(_, count)| *count).fold(0, u64::saturating_add);
        amounts
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn max(self, other: Self) -> Self {
        self.combine(other, u64::max)
    }

    pub(crate) fn times(self, count: u64) -> Self {
        Self(self.0.map(|amount| amount.saturating_mul(count)))
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|at| operation(self.0[at], other.0[at])))
    }
}

impl Index<QuotaResource> for Amounts {
    type Output = u64;

    fn index(&self, resource: QuotaResource) -> &u64 {
        &self.0[resource as usize]
    }
}

impl IndexMut<QuotaResource> for Amounts {
    fn index_mut(&mut self, resource: QuotaResource) -> &mut u64 {
        &mut self.0[resource as usize]
    }
}
