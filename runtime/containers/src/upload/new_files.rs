//! Finds the files that a command has left in the volume of a relative mount, where its user will not look.

use super::manifest::{Manifest, is_volatile};
use super::plan::{DATABASE_MARKERS, SQLITE_SUFFIXES};
use super::tree::Tree;
use rswarm_system::paths::PathSample;
use rustix::fs::{AtFlags, Dir, FileType, Statx, StatxFlags, statat, statx};
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// Keeps the search from delaying a command. It is breadth first, because exports are rarely deep.
const ENTRIES_MAX: usize = 20_000;

pub(super) fn find(tree: &Tree, uploaded: &Manifest, period: Duration) -> io::Result<PathSample> {
    let since = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(period);
    let mut found = PathSample::default();
    let mut budget = ENTRIES_MAX;
    let mut next = VecDeque::from([String::new()]);
    while budget > 0
        && let Some(parent) = next.pop_front()
    {
        let Some(directory) = tree.open_directory(&parent)? else { continue };
        if DATABASE_MARKERS
            .iter()
            .any(|marker| statat(&directory, *marker, AtFlags::SYMLINK_NOFOLLOW).is_ok())
        {
            continue;
        }
        for entry in Dir::read_from(&directory)?.take(budget) {
            budget -= 1;
            let entry = entry?;
            let name = entry.file_name().to_string_lossy();
            let path = format!("{parent}/{name}").trim_start_matches('/').to_owned();
            let is_journal = SQLITE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
            if name == "." || name == ".." || is_journal || is_volatile(&path) {
                continue;
            }
            let fields = StatxFlags::TYPE | StatxFlags::BTIME | StatxFlags::CTIME;
            let Ok(stat) = statx(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW, fields) else {
                continue;
            };
            match FileType::from_raw_mode(stat.stx_mode.into()) {
                FileType::Directory => next.push_back(path),
                FileType::RegularFile
                    if created_at(&stat) >= since && !uploaded.entries.contains_key(&path) =>
                {
                    found.add(&path)
                }
                _ => {}
            }
        }
    }
    Ok(found)
}

fn created_at(stat: &Statx) -> Duration {
    let has_birth_time = StatxFlags::from_bits_retain(stat.stx_mask).contains(StatxFlags::BTIME);
    let time = if has_birth_time { stat.stx_btime } else { stat.stx_ctime };
    Duration::new(time.tv_sec.try_into().unwrap_or_default(), time.tv_nsec)
}
