//! HTTP routing: which service handles a request, and with which middlewares.
//!
//! A service has [routes](Route): a [rule](Rule) that selects requests, and [middlewares](Middleware) that change or
//! reject them. Routes come from [Traefik's labels](labels), or from a native address with [options]. A [`Router`]
//! finds the route of a request. Managers use the same code to explain routes as gateways do to serve them.
//!
//! This crate does no I/O: the gateway handles connections, passwords and certificates.

#![forbid(unsafe_code)]

pub mod address;
pub mod htpasswd;
pub mod labels;
mod matcher;
mod middleware;
pub mod options;
mod pattern;
mod redirect;
mod rewrite;
mod route;
mod router;
mod rule;
mod settings;
mod units;

pub use matcher::{Matcher, Request};
pub use middleware::{
    BasicAuth, ClientKey, Cors, ForwardAuth, HeaderChanges, IpAllowList, IpStrategy, Limit, Maintenance,
    Middleware,
};
pub use pattern::Pattern;
pub use redirect::Redirect;
pub use rewrite::{PathRewrite, Rewritten};
pub use route::{EntryPoints, LabelRouter, Protocol, Route, Target, Timeouts};
pub use router::Router;
pub use rule::{HostRule, ParseRuleError, PathMatch, PathRule, Rule};
pub use settings::{AddressBlock, GatewaySettings, LabelSettings, ParseAddressBlockError};
