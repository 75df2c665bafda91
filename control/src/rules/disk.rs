//! Disk usage thresholds for image garbage collection and for disk pressure, under which a node receives no new tasks.

/// Percentage points by which usage has to fall below a threshold before its effect ends.
const HYSTERESIS_PERCENT: u64 = 2;
/// Percentage points below its threshold at which image garbage collection stops.
const GC_MARGIN_PERCENT: u64 = 5;
const DEFAULT_GC_PERCENT: u8 = 85;
const DEFAULT_PRESSURE_PERCENT: u8 = 95;
/// With the default threshold, a disk with this much free space is not under pressure, however large it is.
const SUFFICIENT_FREE_BYTES: u64 = 5 << 30;

/// The usage of a file system. As in `df`, space that is reserved for root is neither used nor available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes in use.
    pub used_bytes: u64,
    /// Bytes that can still be written.
    pub available_bytes: u64,
    /// Inodes in use; 0 if the file system does not count them.
    pub used_inodes: u64,
    /// Inodes that can still be created.
    pub available_inodes: u64,
}

impl DiskUsage {
    /// The used share of the space, in percent, rounded down.
    pub fn space_percent(self) -> u64 {
        used_percent(self.used_bytes, self.available_bytes)
    }

    /// The used share of the inodes, in percent, rounded down.
    pub fn inode_percent(self) -> u64 {
        used_percent(self.used_inodes, self.available_inodes)
    }

    fn highest_percent(self) -> u64 {
        self.space_percent().max(self.inode_percent())
    }
}

/// The resource that is running out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPressure {
    /// Disk space.
    Space,
    /// Inodes.
    Inodes,
}

/// The configured thresholds, in percent of the disk. `None` is the default, and 100 turns a threshold off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// Unused images are removed at or above this usage.
    pub image_gc: Option<u8>,
    /// The node receives no new tasks at or above this usage.
    pub pressure: Option<u8>,
}

impl Thresholds {
    /// The threshold of disk pressure.
    pub fn pressure_percent(self) -> u8 {
        self.pressure.unwrap_or(DEFAULT_PRESSURE_PERCENT)
    }

    /// Whether the disk is under pressure. `was_under_pressure` keeps the result from flapping.
    pub fn detect_pressure(self, usage: DiskUsage, was_under_pressure: bool) -> Option<DiskPressure> {
        let threshold = Some(u64::from(self.pressure_percent())).filter(|percent| *percent < 100)?;
        let (threshold, sufficient_bytes) = if was_under_pressure {
            (
                threshold.saturating_sub(HYSTERESIS_PERCENT).max(1),
                SUFFICIENT_FREE_BYTES + SUFFICIENT_FREE_BYTES / 10,
            )
        } else {
            (threshold, SUFFICIENT_FREE_BYTES)
        };
        let has_enough_space = self.pressure.is_none() && usage.available_bytes >= sufficient_bytes;
        if usage.space_percent() >= threshold && !has_enough_space {
            return Some(DiskPressure::Space);
        }
        (usage.inode_percent() >= threshold).then_some(DiskPressure::Inodes)
    }

    /// Whether unused images are ever removed.
    pub fn has_gc(self) -> bool {
        self.image_gc != Some(100)
    }

    /// Whether to remove an image. If `is_collecting`, removal continues until `GC_MARGIN_PERCENT` below the threshold.
    pub fn needs_gc(self, usage: DiskUsage, is_collecting: bool) -> bool {
        let threshold = u64::from(self.image_gc.unwrap_or(DEFAULT_GC_PERCENT));
        let margin = if is_collecting { GC_MARGIN_PERCENT } else { 0 };
        threshold < 100 && usage.highest_percent() >= threshold.saturating_sub(margin)
    }
}

fn used_percent(used: u64, available: u64) -> u64 {
    let percent = (u128::from(used) * 100).checked_div(u128::from(used) + u128::from(available));
    percent.map_or(0, |percent| u64::try_from(percent).unwrap_or(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(gib: u64, percent: u64) -> DiskUsage {
        let used_bytes = (gib << 30) / 100 * percent + 1024;
        DiskUsage {
            used_bytes,
            available_bytes: (gib << 30).saturating_sub(used_bytes),
            ..DiskUsage::default()
        }
    }

    #[test]
    fn pressure_begins_at_the_threshold_and_ends_below_it() {
        let pressure = |percent, was| Thresholds::default().detect_pressure(disk(20, percent), was).is_some();
        assert_eq!([pressure(94, false), pressure(95, false)], [false, true]);
        assert_eq!([pressure(93, true), pressure(92, true)], [true, false]);
    }

    #[test]
    fn a_large_disk_with_plenty_of_space_is_only_under_pressure_if_configured_so() {
        assert_eq!(Thresholds::default().detect_pressure(disk(2000, 97), false), None);
        let strict = Thresholds { pressure: Some(95), ..Thresholds::default() };
        assert_eq!(strict.detect_pressure(disk(2000, 97), false), Some(DiskPressure::Space));
    }

    #[test]
    fn inodes_count_like_space() {
        let usage = DiskUsage { used_inodes: 99, available_inodes: 1, ..disk(2000, 10) };
        assert_eq!(Thresholds::default().detect_pressure(usage, false), Some(DiskPressure::Inodes));
        assert!(Thresholds::default().needs_gc(usage, false));
    }

    #[test]
    fn collection_continues_below_its_threshold_and_100_turns_both_off() {
        let needs = |percent, is_collecting| Thresholds::default().needs_gc(disk(20, percent), is_collecting);
        assert_eq!(
            [needs(84, false), needs(85, false), needs(80, true), needs(79, true)],
            [false, true, true, false]
        );
        let off = Thresholds { image_gc: Some(100), pressure: Some(100) };
        assert!(!off.needs_gc(disk(20, 100), true) && off.detect_pressure(disk(20, 100), true).is_none());
    }
}
