//! Allow lists: which services may open connections to the tasks of a service.

use super::{Protocol, QualifiedName, local_name, sibling};
use crate::util::spelling::sanitize_for_display;
use std::fmt;
use std::str::FromStr;

declare! {
    /// An entry of a service's allow list: `web`, `web:5432`, `web:53/udp`.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct Allow [level 4] [wire Allow] {
        /// The name of the service whose tasks may connect. It need not exist yet, and can be in another namespace.
        pub from: String,
        /// The only port of the containers that is allowed; `None` allows all ports and protocols.
        pub port: Option<(u16, Protocol)> [wire protocol, port],
        /// Restricts which tasks of the client service may connect, as in `db[slot=0]:5432`; `None` allows all.
        pub tasks: Option<super::TaskSelector> [level 7],
    }
}

/// The error for an invalid allow list entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid allow list entry `{0}`: expected SERVICE, SERVICE:PORT or SERVICE:PORT/udp")]
pub struct ParseAllowError(String);

impl Allow {
    /// The client name for all services of a namespace.
    pub const NAMESPACE: &str = "*";
    /// The client name for all services of all namespaces.
    pub const EVERYONE: &str = "**";
    /// The client name that matches no service, for an allow list that denies everything.
    pub const NOBODY: &str = "(none)";
    /// Maximum number of entries in an allow list.
    pub const LIST_MAX: usize = 128;

    /// Whether the entry's client is `*`, `**` or `(none)` rather than a service name.
    pub fn is_pattern(&self) -> bool {
        [Self::NAMESPACE, Self::EVERYONE, Self::NOBODY].contains(&local_name(&self.from))
    }

    /// The normalized name of the client service, or a [wildcard pattern](Self::patterns_matching).
    pub fn client(&self) -> &str {
        if local_name(&self.from) == Self::EVERYONE {
            Self::EVERYONE
        } else {
            QualifiedName::normalize(&self.from)
        }
    }

    /// The patterns that match a service.
    pub fn patterns_matching(service: &str) -> [String; 2] {
        [sibling(service, Self::NAMESPACE), Self::EVERYONE.to_owned()]
    }

    /// Whether the entry matches the service or cron job with this name.
    pub fn allows_client(&self, name: &str) -> bool {
        self.client() == name || Self::patterns_matching(name).iter().any(|group| group == self.client())
    }

    /// Whether the entry allows connections to this port.
    pub fn allows_port(&self, port: u16, protocol: Protocol) -> bool {
        self.port.is_none_or(|allowed| allowed == (port, protocol))
    }
}

impl FromStr for Allow {
    type Err = ParseAllowError;

    fn from_str(text: &str) -> Result<Self, ParseAllowError> {
        let parse_error = || ParseAllowError(sanitize_for_display(text));
        let (from, port) = match text.split_once(':') {
            None => (text, None),
            Some((from, port)) => (from, Some(parse_port(port).ok_or_else(parse_error)?)),
        };
        let (from, tasks) = match from.strip_suffix(']').and_then(|it| it.split_once('[')) {
            None => (from, None),
            Some((from, tasks)) => (from, Some(tasks.parse().map_err(|_| parse_error())?)),
        };
        let local = local_name(from);
        let lacks_port = local != from && port.is_none() && ["tcp", "udp"].contains(&local);
        if local.is_empty() || local.contains('/') || lacks_port {
            return Err(parse_error());
        }
        Ok(Self { from: from.to_owned(), port, tasks })
    }
}

/// `5432`, `5432/tcp` or `53/udp`.
pub(super) fn parse_port(text: &str) -> Option<(u16, Protocol)> {
    let (port, protocol) = match text.split_once('/') {
        None => (text, Protocol::Tcp),
        Some((port, "tcp")) => (port, Protocol::Tcp),
        Some((port, "udp")) => (port, Protocol::Udp),
        Some(_) => return None,
    };
    let port = port.parse().ok().filter(|port| *port != 0)?;
    Some((port, protocol))
}

impl fmt::Display for Allow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.from)?;
        if let Some(tasks) = &self.tasks {
            write!(f, "[{tasks}]")?;
        }
        match self.port {
            Some((port, protocol)) => write!(f, ":{port}/{protocol}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_and_written() {
        let entry = |from: &str, port| Ok(Allow { from: from.into(), port, tasks: None });
        let table = [
            ("web", entry("web", None), "web"),
            ("web:80", entry("web", Some((80, Protocol::Tcp))), "web:80/tcp"),
            ("web:80/tcp", entry("web", Some((80, Protocol::Tcp))), "web:80/tcp"),
            ("a-b:53/udp", entry("a-b", Some((53, Protocol::Udp))), "a-b:53/udp"),
        ];
        for (text, entry, rendered) in table {
            assert_eq!(text.parse::<Allow>(), entry, "{text}");
            assert_eq!(entry.expect("it is one").to_string(), rendered);
        }
        for text in ["", ":80", "web:", "web:0", "web:80/sctp", "web:x", "web:70000", "web/tcp", "web:80:1"] {
            let error = text.parse::<Allow>().expect_err(text);
            assert!(error.to_string().contains("SERVICE:PORT"));
        }
    }
}
