//! The few objects of a table that a step of the control loop has to look at.

use crate::reconcile::plan::PlanBuilder;
use crate::state::State;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;

/// The keys that matched the filter `F` in the table as it was last seen.
struct Selection<K, V, F> {
    table: OrdMap<K, Arc<V>>,
    keys: BTreeSet<K>,
    filter: PhantomData<fn(F)>,
}

impl<K, V, F> Default for Selection<K, V, F> {
    fn default() -> Self {
        Self { table: OrdMap::new(), keys: BTreeSet::new(), filter: PhantomData }
    }
}

impl PlanBuilder {
    /// The objects of a table that match a filter, by key. Only those that have changed since the last call are tested.
    ///
    /// The filter's type identifies the selection, so it must capture nothing, and serve only one table.
    pub(crate) fn select<K, V, F>(
        &mut self,
        table: fn(&State) -> &OrdMap<K, Arc<V>>,
        filter: F,
    ) -> Vec<Arc<V>>
    where
        K: Ord + Clone + Send + Sync + 'static,
        V: PartialEq + Send + Sync + 'static,
        F: Fn(&V) -> bool + 'static,
    {
        const { assert!(size_of::<F>() == 0) };
        let (selection, state) = self.cache_and_state::<Selection<K, V, F>>();
        let table = table(state);
        for change in selection.table.diff(table) {
            match change {
                DiffItem::Add(key, object) | DiffItem::Update { new: (key, object), .. }
                    if filter(object) =>
                {
                    selection.keys.insert(key.clone());
                }
                DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => {
                    selection.keys.remove(key);
                }
            }
        }
        selection.table = table.clone();
        selection.keys.iter().map(|key| table[key].clone()).collect()
    }
}
