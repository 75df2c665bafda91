//! Untrusted protocol lines between the daemon and a shim, for the fuzzer and for the test that replays its
//! inputs.

use rswarm_shim::protocol::{ExitRecord, LaunchOptions, Reply, Request, StartOutcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A line that can be parsed has the same meaning after it is written and parsed again.
pub fn line(bytes: &[u8]) {
    same::<Request>(bytes);
    same::<Reply>(bytes);
    same::<StartOutcome>(bytes);
    same::<ExitRecord>(bytes);
    same::<LaunchOptions>(bytes);
}

fn same<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(parsed) = serde_json::from_slice::<T>(bytes) else { return };
    let output = serde_json::to_vec(&parsed).expect("it can be said");
    let again: T = serde_json::from_slice(&output).expect("it can be heard");
    assert_eq!(serde_json::to_vec(&again).expect("it can be said"), output);
}
