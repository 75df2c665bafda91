//! Generic resources of nodes.

use super::{Invalid, OnWire, Problem};
use rswarm_control::model::{Stocks, stock_texts, stocks};

impl OnWire<Vec<String>> for Stocks {
    fn to_wire(&self) -> Vec<String> {
        stock_texts(self)
    }

    fn from_wire(wire: Vec<String>) -> Result<Self, Invalid> {
        Ok(stocks(&wire).map_err(|error| Problem::Malformed(error.to_string()))?)
    }
}
