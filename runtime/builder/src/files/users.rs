//! Resolves `USER[:GROUP]` in an image's own `/etc/passwd` and `/etc/group`.

use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::{Entry, Kind, Tree, follow_symlinks};
use crate::cache::Cache;

const FILE_BYTES_MAX: u64 = 10 << 20;

/// Resolves `USER[:GROUP]` to a UID and a GID. As in BuildKit, the GID defaults to a named user's primary group, or to
/// a numeric user's UID.
pub fn resolve_owner(cache: &Cache, tree: &dyn Tree, owner: &str) -> Result<(u32, u32)> {
    let (user, group) = owner.split_once(':').unwrap_or((owner, ""));
    let (uid, primary) = find_ids(cache, tree, "user", "/etc/passwd", user)?;
    Ok((uid, if group.is_empty() { primary } else { find_ids(cache, tree, "group", "/etc/group", group)?.0 }))
}

/// Looks up a name in `/etc/passwd` or `/etc/group`. Returns its ID and the number in the next column (a user's primary
/// GID), which defaults to the ID.
fn find_ids(cache: &Cache, tree: &dyn Tree, kind: &str, file: &str, name: &str) -> Result<(u32, u32)> {
    // Reject `u32::MAX`, which `chown` interprets as "leave unchanged".
    let parse = |text: &str| text.parse().ok().filter(|id| *id != u32::MAX);
    if let Some(id) = parse(name).or(matches!(name, "" | "root").then_some(0)) {
        return Ok((id, id));
    }
    let mut content = Vec::new();
    if let Some((_, Entry { kind: Kind::File { data, .. }, .. })) = follow_symlinks(tree, Path::new(file))? {
        data.open(cache)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    }
    let found = String::from_utf8_lossy(&content).lines().find_map(|line| {
        let mut columns = line.strip_prefix(name)?.strip_prefix(':')?.split(':').skip(1);
        let id = parse(columns.next()?)?;
        Some((id, columns.next().and_then(parse).unwrap_or(id)))
    });
    found.with_context(|| {
        format!("no {kind} `{name}` in the image's {file}: create it in an earlier step, or use a number")
    })
}
