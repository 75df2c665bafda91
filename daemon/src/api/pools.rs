//! Parses the address pools in a request.

use rswarm_control::model::{Settings, Subnet};
use rswarm_proto::v1 as pb;
use tonic::Status;

/// Applies the request's address pools and prefix length to the settings.
pub(super) fn apply(
    mut settings: Settings,
    requested: Option<&pb::AddressPools>,
) -> Result<Settings, Status> {
    let Some(pb::AddressPools { pools, prefix }) = requested else { return Ok(settings) };
    if !pools.is_empty() {
        settings.address_pools =
            pools.iter().map(|pool| parse_subnet("address pool", pool)).collect::<Result<_, _>>()?;
    }
    if *prefix != 0 {
        // Saturate on overflow: admission rejects any prefix length above 29 anyway.
        settings.address_pool_prefix = u8::try_from(*prefix).unwrap_or(u8::MAX);
    }
    Ok(settings)
}

pub(super) fn parse_subnet(label: &str, text: &str) -> Result<Subnet, Status> {
    text.parse()
        .map_err(|error| Status::invalid_argument(format!("{label} `{}`: {error}", text.escape_debug())))
}
