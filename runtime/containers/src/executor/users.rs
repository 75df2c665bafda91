//! Host ID ranges for user namespaces. Each container with a user namespace holds its own range while it exists.

use crate::files::IdRange;
use std::collections::BTreeSet;
use std::str::FromStr;

/// The number of host UIDs and GIDs mapped into each container's user namespace.
const IDS_PER_CONTAINER: u32 = 1 << 16;

/// The host IDs that can be allocated to containers, as `FIRST:COUNT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserIds {
    first_host_id: u32,
    count: u32,
}

/// A range that is conventionally unused: above the ranges of `/etc/subuid` and of systemd's containers.
impl Default for UserIds {
    fn default() -> Self {
        Self { first_host_id: 0x7000_0000, count: 0x0ffe_0000 }
    }
}

impl FromStr for UserIds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers = text
            .split_once(':')
            .and_then(|(first, count)| Some((first.parse::<u32>().ok()?, count.parse::<u32>().ok()?)));
        let (first, count) =
            numbers.ok_or_else(|| format!("`{text}` is not FIRST:COUNT, for example 1879048192:6553600"))?;
        if first == 0 {
            return Err(format!("`{text}` must not include ID 0 (the host's root)"));
        }
        if count < IDS_PER_CONTAINER {
            return Err(format!("`{text}` is too small: each container needs {IDS_PER_CONTAINER} IDs"));
        }
        match first.checked_add(count) {
            Some(_) => Ok(Self { first_host_id: first, count }),
            None => Err(format!("`{text}` exceeds the maximum ID")),
        }
    }
}

impl UserIds {
    /// The first range that overlaps none of `used_ranges`.
    pub(super) fn find_free_range(self, used_ranges: impl Iterator<Item = IdRange>) -> Option<IdRange> {
        let used_ranges: BTreeSet<u32> = used_ranges.map(|ids| ids.first).collect();
        let firsts =
            (0..self.count / IDS_PER_CONTAINER).map(|index| self.first_host_id + index * IDS_PER_CONTAINER);
        let free = |first: &u32| {
            // If the configured first ID has changed, a previously allocated range may overlap two current ranges.
            let overlap_min = first.saturating_sub(IDS_PER_CONTAINER - 1);
            let overlap_max = first.saturating_add(IDS_PER_CONTAINER - 1);
            used_ranges.range(overlap_min..=overlap_max).next().is_none()
        };
        firsts.into_iter().find(free).map(|first| IdRange { first, count: IDS_PER_CONTAINER })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_container_has_a_range_that_no_other_has() {
        let ids: UserIds = "100000:140000".parse().unwrap();
        let one = IdRange { first: 100_000, count: IDS_PER_CONTAINER };
        let two = IdRange { first: 165_536, count: IDS_PER_CONTAINER };
        assert_eq!(ids.find_free_range([].into_iter()), Some(one));
        assert_eq!(ids.find_free_range([one].into_iter()), Some(two));
        assert_eq!(ids.find_free_range([one, two].into_iter()), None);
        let across = IdRange { first: 120_000, count: IDS_PER_CONTAINER };
        assert_eq!(ids.find_free_range([across].into_iter()), None);
    }

    #[test]
    fn an_invalid_range_is_rejected() {
        for text in ["", "5", "a:b", "0:65536", "100000:1", "4294967295:65536"] {
            assert!(text.parse::<UserIds>().is_err(), "{text}");
        }
        let ids = UserIds::default();
        assert_eq!(format!("{}:{}", ids.first_host_id, ids.count).parse(), Ok(ids));
    }
}
