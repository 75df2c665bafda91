//! Huge page limits by page size. They are set in whichever cgroup hierarchy has the hugetlb controller, which on a
//! hybrid host can be the unified hierarchy.

use std::fs;
use std::io;
use std::path::Path;

use crate::cgroup::{Cgroup, CgroupLayout, Limits, enable_controllers};

const CONTROLLER: &str = "hugetlb";
/// The sysfs directory that lists the supported huge page sizes.
const HUGEPAGES_DIR: &str = "/sys/kernel/mm/hugepages";

/// Formats a page size as cgroup files and OCI runtimes do, such as `2MB`.
pub fn name(size: u64) -> String {
    match size {
        size if size >= 1 << 30 => format!("{}GB", size >> 30),
        size if size >= 1 << 20 => format!("{}MB", size >> 20),
        size => format!("{}KB", size >> 10),
    }
}

/// Parses a page size such as `2MB` into bytes.
pub fn size(name: &str) -> Option<u64> {
    let end = name.find(|c: char| !c.is_ascii_digit())?;
    let shift = match &name[end..] {
        "KB" => 10,
        "MB" => 20,
        "GB" => 30,
        _ => return None,
    };
    name[..end].parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// The sizes of huge pages that this kernel has, in bytes, smallest first.
pub fn supported_sizes() -> Vec<u64> {
    let entries = fs::read_dir(HUGEPAGES_DIR).into_iter().flatten().flatten();
    let size = |name: &str| {
        name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<u64>().ok()?.checked_mul(1024)
    };
    let mut sizes: Vec<u64> = entries.filter_map(|entry| size(entry.file_name().to_str()?)).collect();
    sizes.sort_unstable();
    sizes
}

/// Returns the total and available (neither in use nor reserved) number of huge pages of this size.
pub fn page_counts(size: u64) -> (u64, u64) {
    let directory = Path::new(HUGEPAGES_DIR).join(format!("hugepages-{}kB", size >> 10));
    let number = |file: &str| -> u64 {
        let text = fs::read_to_string(directory.join(file)).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    };
    (number("nr_hugepages"), number("free_hugepages").saturating_sub(number("resv_hugepages")))
}

impl CgroupLayout {
    /// The reason why huge pages of this size cannot be limited on this host, or `None` if they can.
    pub fn huge_pages_problem(&self, size: u64) -> Option<String> {
        let of = name(size);
        if self.hugetlb_hierarchy().is_none() {
            return Some(format!(
                "huge pages of {of} cannot be limited on this node: the {CONTROLLER} cgroup controller is unavailable"
            ));
        }
        let available = supported_sizes();
        (!available.contains(&size)).then(|| {
            let available = available.into_iter().map(name).collect::<Vec<_>>().join(", ");
            let available = if available.is_empty() { "none" } else { &available };
            format!("this node has no huge pages of {of}: its kernel has {available}")
        })
    }

    /// The name of the hierarchy with the hugetlb controller; empty for the unified hierarchy.
    fn hugetlb_hierarchy(&self) -> Option<&'static str> {
        if self.controllers.iter().any(|(name, _)| name == CONTROLLER) {
            return Some(CONTROLLER);
        }
        let controllers = fs::read_to_string(self.unified.as_ref()?.join("cgroup.controllers")).ok()?;
        controllers.split_whitespace().any(|name| name == CONTROLLER).then_some("")
    }
}

impl Cgroup {
    /// Limits huge page usage and reservations. A limit below the current usage is rejected.
    pub fn limit_huge_pages(&self, limits: &Limits) -> io::Result<()> {
        if limits.huge_pages.is_empty() {
            return Ok(());
        }
        let controller = self.layout.hugetlb_hierarchy().unwrap_or(CONTROLLER);
        if let (true, Some(root)) = (controller.is_empty(), &self.layout.unified) {
            // Enable the controller only where it is needed, because it adds a dozen files to each cgroup.
            let mut at = root.clone();
            for part in Path::new(&self.path) {
                enable_controllers(&at, &[CONTROLLER]);
                at.push(part);
            }
        }
        for (size, bytes) in &limits.huge_pages {
            let (max, reserved) = limit_file_names(controller, &name(*size));
            self.set(controller, &max, &bytes.to_string(), true).map_err(|error| match error.kind() {
                io::ErrorKind::ResourceBusy => io::Error::new(
                    error.kind(),
                    format!(
                        "the container uses more than {} MiB in huge pages of {}",
                        bytes >> 20,
                        name(*size)
                    ),
                ),
                _ => error,
            })?;
            // With a reservation limit, a process that maps too much gets an error up front instead of being killed
            // on first access. Older kernels only limit usage. Existing reservations are unaffected.
            let _ = self.set(controller, &reserved, &bytes.to_string(), false);
        }
        Ok(())
    }

    /// Removes the limits for page sizes that are no longer in `limits`.
    pub fn clear_stale_huge_page_limits(&self, limits: &Limits) {
        let Some(controller) = self.layout.hugetlb_hierarchy() else { return };
        for size in supported_sizes().into_iter().filter(|size| !limits.huge_pages.contains_key(size)) {
            let unlimited = if controller.is_empty() { "max" } else { "-1" };
            let (max, reserved) = limit_file_names(controller, &name(size));
            for file in [max, reserved] {
                let _ = self.set(controller, &file, unlimited, false);
            }
        }
    }
}

/// The names of the cgroup files that limit huge page usage and reservations.
fn limit_file_names(controller: &str, size: &str) -> (String, String) {
    let max = if controller.is_empty() { "max" } else { "limit_in_bytes" };
    (format!("{CONTROLLER}.{size}.{max}"), format!("{CONTROLLER}.{size}.rsvd.{max}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_sizes_use_the_kernel_names() {
        for (bytes, text) in [(64 << 10, "64KB"), (2 << 20, "2MB"), (512 << 20, "512MB"), (16 << 30, "16GB")]
        {
            assert_eq!(name(bytes), text);
            assert_eq!(size(text), Some(bytes));
        }
        for text in ["", "2", "MB", "2TB", "-2MB", "99999999999999999999GB", "18446744073709551615GB"] {
            assert_eq!(size(text), None, "{text}");
        }
    }
}
