//! Differences between maps that share their unchanged parts.

use imbl::ordmap::DiffItem;

/// The value before and after a change.
pub(crate) fn before_and_after<'a, K, V>(change: DiffItem<'a, 'a, K, V>) -> (Option<&'a V>, Option<&'a V>) {
    match change {
        DiffItem::Add(_, new) => (None, Some(new)),
        DiffItem::Remove(_, old) => (Some(old), None),
        DiffItem::Update { old: (_, old), new: (_, new) } => (Some(old), Some(new)),
    }
}
