//! Conversions for the generic resources of nodes.

use super::{Invalid, OnWire, Problem};
use rswarm_control::model::{GenericResources, format_generic_resources, parse_node_resources};

impl OnWire<Vec<String>> for GenericResources {
    fn to_wire(&self) -> Vec<String> {
        format_generic_resources(self)
    }

    fn from_wire(wire: Vec<String>) -> Result<Self, Invalid> {
        Ok(parse_node_resources(&wire).map_err(|error| Problem::Malformed(error.to_string()))?)
    }
}
