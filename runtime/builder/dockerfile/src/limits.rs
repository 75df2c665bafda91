//! Limits on the memory and time that a Dockerfile can consume.

use std::cell::Cell;

/// The largest Dockerfile or `.dockerignore` file.
pub const DOCKERFILE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of instructions in a build, including ONBUILD triggers.
pub const INSTRUCTIONS_MAX: usize = 10_000;
pub const STAGES_MAX: usize = 500;
pub const IMAGES_MAX: usize = 500;
/// The maximum number of flags on one instruction.
pub const FLAGS_MAX: usize = 256;
/// The maximum nesting depth of variable expansions, as in `${a:-${b:-…}}`.
pub const NESTING_MAX: usize = 32;
pub const VALUE_BYTES_MAX: usize = 1 << 20;
pub const PATH_BYTES_MAX: usize = 4096;
pub const PATTERNS_MAX: usize = 10_000;
pub const DIAGNOSTICS_MAX: usize = 100;

const PLAN_BYTES_MAX: usize = 32 << 20;
/// The approximate cost of an empty string in a collection.
const OVERHEAD_BYTES: usize = 32;

/// Limits the bytes that planning copies or scans. Otherwise a short Dockerfile could double a variable on each line,
/// or copy a large environment into thousands of steps.
#[derive(Default)]
pub struct Budget {
    spent_bytes: Cell<usize>,
}

impl Budget {
    pub fn spend(&self, bytes: usize) -> Result<(), String> {
        self.spent_bytes.set(self.spent_bytes.get().saturating_add(bytes).saturating_add(OVERHEAD_BYTES));
        if self.is_exhausted() {
            return Err(format!(
                "the Dockerfile expands to more than {} MiB; use fewer or smaller variables",
                PLAN_BYTES_MAX >> 20
            ));
        }
        Ok(())
    }

    pub fn is_exhausted(&self) -> bool {
        self.spent_bytes.get() > PLAN_BYTES_MAX
    }
}
