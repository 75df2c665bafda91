//! The warnings that users get when they create or change a service, with whichever client.

use crate::ids::ServiceId;
use crate::state::State;
use crate::{api_programs, conditions, host_network, nowhere, volumes, writers};

/// All warnings about a service as it is now.
pub fn service_warnings(state: &State, service: ServiceId) -> Vec<String> {
    let mut warnings = writers::warnings(state, service);
    warnings.extend(volumes::warnings(state, service));
    warnings.extend(nowhere::reasons(state, service));
    warnings.extend(host_network::warning(state, service));
    warnings.extend(api_programs::warning(state, service));
    warnings.extend(conditions::warnings(state, service));
    warnings
}
