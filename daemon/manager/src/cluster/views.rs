//! Caches the per-caller [views](access::view) of the latest state, because computing one takes time proportional to
//! the cluster's size.

use rswarm_control::rules::access::{self, Caller, View, ViewKey};
use rswarm_control::state::State;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The maximum number of cached per-caller views.
const VIEWS_MAX: usize = 32;

/// The most recently computed per-caller views of the state, oldest first.
#[derive(Default)]
pub(super) struct ViewCache(Mutex<VecDeque<Entry>>);

struct Entry {
    source: Weak<State>,
    key: ViewKey,
    view: View,
}

impl ViewCache {
    pub(super) fn view(&self, state: Arc<State>, caller: &Caller) -> View {
        if caller.is_cluster_admin() && caller.sees_everything() {
            return access::view(&state, caller);
        }
        let entries = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let source = Arc::downgrade(&state);
        let key = ViewKey::new(caller);
        if let Some(entry) = entries().iter().find(|entry| entry.source.ptr_eq(&source) && entry.key == key) {
            return entry.view.clone();
        }
        let view = access::view(&state, caller);
        let mut entries = entries();
        entries.retain(|entry| entry.source.strong_count() > 0 && entry.key != key);
        if entries.len() == VIEWS_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry { source, key, view: view.clone() });
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::model::AccessRole;

    #[test]
    fn a_view_is_shared_only_for_equal_grants_and_the_same_state() {
        let cache = ViewCache::default();
        let state = Arc::new(State::default());
        let view = |state: &Arc<State>, name: &str, namespace: &str| {
            cache.view(state.clone(), &Caller::user(name, AccessRole::Viewer, namespace))
        };
        let first = view(&state, "ann", "shop");
        assert!(std::ptr::eq(&*first, &*view(&state, "bob", "shop")));
        assert!(!std::ptr::eq(&*first, &*view(&state, "ann", "blog")));
        assert!(!std::ptr::eq(&*first, &*view(&Arc::default(), "ann", "shop")));
        (0..100).for_each(|number| drop(view(&state, "ann", &format!("n{number}"))));
        assert_eq!(cache.0.lock().expect("nothing has panicked").len(), VIEWS_MAX);
    }
}
