//! The size of a huge page as the kernel and container runtimes write it: `2MB`.

/// Formats a page size in bytes as a name such as `2MB`.
pub fn name(size: u64) -> String {
    match size {
        size if size >= 1 << 30 => format!("{}GB", size >> 30),
        size if size >= 1 << 20 => format!("{}MB", size >> 20),
        size => format!("{}KB", size >> 10),
    }
}

/// The name of the generic resource that nodes advertise, and tasks reserve, for pages of this size.
pub fn kind(size: u64) -> String {
    format!("hugepages-{}", name(size))
}
