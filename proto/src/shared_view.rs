//! Lets a list call return the caller's view of the state by reference, if client and handler share a process. That
//! saves encoding and decoding thousands of objects. The call is authenticated and authorized like any other, and a
//! handler in another process responds as usual.

use rswarm_control::model::DEFAULT_NAMESPACE;
use rswarm_control::rules::access::{Caller, View};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tonic::Request;

const HEADER: &str = "rswarm-view-slot";

type Slots = BTreeMap<u64, Option<View>>;

fn slots() -> MutexGuard<'static, Slots> {
    static SLOTS: Mutex<Slots> = Mutex::new(BTreeMap::new());
    SLOTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A slot in which an in-process handler places the caller's view of the cluster state, for one call.
#[derive(Debug)]
pub struct ViewSlot(u64);

impl ViewSlot {
    /// Creates a request, and the slot through which its handler can share the cluster state.
    pub fn request<T>(message: T) -> (Request<T>, Self) {
        // The key is random, so that other clients cannot fill the slot.
        let key = RandomState::new().hash_one(HEADER);
        slots().insert(key, None);
        let mut request = Request::new(message);
        request.metadata_mut().insert(HEADER, key.into());
        (request, Self(key))
    }

    /// Takes the cluster state if the handler has shared it, in which case the gRPC response is empty.
    pub fn take(self) -> Option<View> {
        slots().remove(&self.0).flatten()
    }
}

impl Drop for ViewSlot {
    fn drop(&mut self) {
        slots().remove(&self.0);
    }
}

/// Puts the caller's view into the request's slot, and returns whether it did.
pub fn share<T>(request: &Request<T>, caller: &Caller, view: &View) -> bool {
    // Do not share the state with a caller scoped to a non-default namespace: its object names need translation, which
    // works only on encoded messages.
    if caller.scope.as_deref().is_some_and(|scope| scope != DEFAULT_NAMESPACE) {
        return false;
    }
    let key = request.metadata().get(HEADER).and_then(|key| key.to_str().ok()?.parse::<u64>().ok());
    key.and_then(|key| slots().get_mut(&key).map(|slot| *slot = Some(view.clone()))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rswarm_control::rules::access;
    use std::sync::Arc;

    #[test]
    fn a_view_reaches_only_the_waiting_client_of_its_own_call() {
        let mut caller = Caller::root();
        let view = access::view(&Arc::default(), &caller);
        let ((request, slot), (other_request, other_slot)) = (ViewSlot::request(()), ViewSlot::request(()));
        assert!(share(&request, &caller, &view));
        assert!(slot.take().is_some_and(|shared| std::ptr::eq(&*shared, &*view)));
        assert!(!share(&request, &caller, &view) && !share(&Request::new(()), &caller, &view));
        caller.scope = Some("shop".into());
        assert!(!share(&other_request, &caller, &view));
        assert!(other_slot.take().is_none());
    }
}
