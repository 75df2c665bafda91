//! Routes over HTTP, as users ask for them.

use rswarm_routes::{Middleware, Protocol, Redirect, Route, Rule};
use std::fmt;
use std::str::FromStr;

declare! {
    /// Requests that a service answers: `example.com`, `example.com/api=8080`, `https://example.com`,
    /// `grpc://example.com=50051`.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct HttpRoute [level 6] [wire HttpRoute] {
        /// The host, and the beginning of the paths unless all belong to the service. A scheme may stand before it.
        pub address: String,
        /// The port in the containers.
        pub port: u16,
    }
}

/// The error for a text that is no route.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotAnHttpRoute(String);

/// The scheme of addresses that need TLS. Other clients are sent there.
const HTTPS: &str = "https://";
/// The scheme of addresses at which tasks speak HTTP/2 without TLS.
const GRPC: &str = "grpc://";

impl HttpRoute {
    /// The port of a route that names none.
    pub const PORT: u16 = 80;

    /// The host and the paths, by which routes differ.
    pub fn place(&self) -> &str {
        self.address.strip_prefix(self.scheme()).unwrap_or(&self.address)
    }

    fn scheme(&self) -> &'static str {
        [HTTPS, GRPC].into_iter().find(|scheme| self.address.starts_with(scheme)).unwrap_or_default()
    }

    /// The route for gateways.
    pub fn route(&self) -> Result<Route, NotAnHttpRoute> {
        let rule = self.place().parse::<Rule>().map_err(|error| NotAnHttpRoute(error.to_string()))?;
        let mut route = Route::new(rule, self.port);
        match self.scheme() {
            HTTPS => {
                let redirect = Redirect::Scheme { scheme: "https".into(), port: None, is_permanent: true };
                route.middlewares.push(Middleware::Redirect(redirect));
            }
            GRPC => route.target.protocol = Protocol::Http2,
            _ => {}
        }
        Ok(route)
    }
}

impl FromStr for HttpRoute {
    type Err = NotAnHttpRoute;

    fn from_str(text: &str) -> Result<Self, NotAnHttpRoute> {
        // A path may contain a `=` of its own.
        let is_port = |port: &str| !port.is_empty() && port.bytes().all(|c| c.is_ascii_digit());
        let (address, port) = match text.rsplit_once('=').filter(|(_, port)| is_port(port)) {
            None => (text, Self::PORT),
            Some((address, port)) => match port.parse() {
                Ok(port) if port != 0 => (address, port),
                _ => return Err(NotAnHttpRoute(format!("`{text}` is no route: {port} is not a port"))),
            },
        };
        let route = Self { address: address.to_owned(), port };
        let rule = route.route()?.rule;
        Ok(Self { address: format!("{}{rule}", route.scheme()), port })
    }
}

impl fmt::Display for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)?;
        // Without a port, the end of a path such as `/x=1` would be read as one.
        let is_clear = self.port == Self::PORT && !self.address.contains('=');
        if is_clear { Ok(()) } else { write!(f, "={}", self.port) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_read_and_written() {
        for (text, address, port, shown) in [
            ("a.test", "a.test", 80, "a.test"),
            ("A.test/api=8080", "a.test/api", 8080, "a.test/api=8080"),
            ("a.test/x=y", "a.test/x=y", 80, "a.test/x=y=80"),
            ("a.test/x=1=80", "a.test/x=1", 80, "a.test/x=1=80"),
            ("*.a.test=80", "*.a.test", 80, "*.a.test"),
            ("https://A.test/api=81", "https://a.test/api", 81, "https://a.test/api=81"),
            ("grpc://a.test", "grpc://a.test", 80, "grpc://a.test"),
        ] {
            let route: HttpRoute = text.parse().expect(text);
            assert_eq!(route, HttpRoute { address: address.into(), port });
            assert_eq!(route.to_string(), shown);
        }
        for text in ["", "=80", "a.test=0", "a.test=70000", "http://a.test", "https://", "a.test:80"] {
            let error = text.parse::<HttpRoute>().expect_err(text);
            assert!(error.to_string().contains("is no route"), "{error}");
        }
    }

    #[test]
    fn a_scheme_says_how_clients_come_and_what_tasks_speak() {
        let route = |text: &str| text.parse::<HttpRoute>().and_then(|route| route.route()).expect(text);
        let plain = route("a.test/x");
        let mut grpc = plain.clone();
        grpc.target.protocol = Protocol::Http2;
        assert_eq!(route("grpc://a.test/x"), grpc);
        let secure = route("https://a.test/x");
        assert_eq!((&secure.rule, secure.target), (&plain.rule, plain.target));
        let [Middleware::Redirect(redirect)] = &secure.middlewares[..] else { panic!("{secure:?}") };
        assert_eq!(redirect.target("http", "a.test", "/x/y").as_deref(), Some("https://a.test/x/y"));
        assert_eq!(redirect.target("https", "a.test", "/x/y"), None);
    }
}
