//! The options of a native route (a route not defined by Traefik labels), such as `allow=10.0.0.0/8` or
//! `basic-auth=users`. The order in which they are given does not matter: checks that need no password run first, and
//! redirects run last.

use crate::{
    BasicAuth, ClientKey, ForwardAuth, HeaderChanges, IpAllowList, IpStrategy, Limit, Maintenance,
    Middleware, PathRewrite, Protocol, Redirect, Route, units,
};
use std::collections::BTreeMap;

/// The names of all options.
pub const OPTION_NAMES: [&str; 18] = [
    "allow",
    "basic-auth",
    "burst",
    "compress",
    "exact-path",
    "forward-auth",
    "forward-auth-header",
    "header",
    "idle-timeout",
    "maintenance",
    "max-body",
    "protocol",
    "rate-limit",
    "redirect",
    "redirect-temporary",
    "request-header",
    "strip-prefix",
    "timeout",
];
/// The options that may be repeated.
pub const REPEATABLE: [&str; 4] = ["allow", "forward-auth-header", "header", "request-header"];

/// Splits a `name=value` option into its name and value. A flag has an empty value.
pub fn split(option: &str) -> (&str, &str) {
    option.split_once('=').unwrap_or((option, ""))
}

/// Adds the middlewares, timeouts and protocol of these options to a route.
///
/// # Errors
/// If an option is unknown, repeated, or has an invalid value.
pub fn apply(options: &[String], route: &mut Route) -> Result<(), String> {
    let options = Options::new(options)?;
    let mut middlewares = Vec::new();
    let changes =
        HeaderChanges { request: options.headers("request-header")?, response: options.headers("header")? };
    middlewares.extend((changes != HeaderChanges::default()).then_some(Middleware::Headers(changes)));
    let ranges = options.parse_all("allow", |range| range.parse().map_err(|error| format!("{error}")))?;
    let list = IpAllowList { ranges, strategy: IpStrategy::Client, reject_status: 403 };
    middlewares.extend((!list.ranges.is_empty()).then_some(Middleware::IpAllowList(list)));
    middlewares.extend(options.parse_one("maintenance", parse_maintenance)?.flatten());
    middlewares.extend(options.rate_limit(route)?);
    middlewares.extend(options.parse_one("basic-auth", parse_basic_auth)?);
    middlewares.extend(options.forward_auth()?);
    middlewares.extend(options.parse_one("max-body", units::parse_bytes)?.map(Middleware::BodyLimit));
    middlewares.extend(options.redirect(route)?);
    if options.parse_one("strip-prefix", parse_flag)? == Some(true) {
        let prefix = route.rule.path.path.trim_end_matches('/');
        if prefix.is_empty() {
            return Err("strip-prefix: the route has no path".into());
        }
        middlewares.push(Middleware::Rewrite(PathRewrite::StripPrefix(vec![prefix.to_owned()])));
    }
    middlewares
        .extend((options.parse_one("compress", parse_flag)? == Some(true)).then_some(Middleware::Compress));
    if options.parse_one("exact-path", parse_flag)? == Some(true) {
        let path = Some(route.rule.path.path.as_str()).filter(|path| !path.is_empty());
        route.rule.path = crate::PathRule::new(path.unwrap_or("/"), crate::PathMatch::Exact);
    }
    route.middlewares.extend(middlewares);
    route.timeouts.response = options.parse_one("timeout", units::parse_duration)?;
    route.timeouts.idle = options.parse_one("idle-timeout", units::parse_duration)?;
    route.target.protocol = options.parse_one("protocol", parse_protocol)?.unwrap_or(route.target.protocol);
    Ok(())
}

struct Options<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Options<'a> {
    fn new(options: &'a [String]) -> Result<Self, String> {
        let mut by_key: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, value) in options.iter().map(|option| split(option)) {
            if !OPTION_NAMES.contains(&name) {
                return Err(format!("unknown option `{name}`; the options are {}", OPTION_NAMES.join(", ")));
            }
            if by_key.contains_key(name) && !REPEATABLE.contains(&name) {
                return Err(format!("{name} is given twice"));
            }
            by_key.entry(name).or_default().push(value);
        }
        Ok(Self(by_key))
    }

    fn parse_all<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
        let values = self.0.get(name).into_iter().flatten();
        values.map(|value| parse(value).map_err(|error| format!("{name}: {error}"))).collect()
    }

    fn parse_one<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        Ok(self.parse_all(name, parse)?.pop())
    }

    fn headers(&self, name: &str) -> Result<BTreeMap<String, String>, String> {
        let headers = self.parse_all(name, |text| {
            let (name, value) = text.split_once(':').ok_or(format!("`{text}` is not NAME:VALUE"))?;
            if value.contains(char::is_control) {
                return Err(format!("the value of {name} has a control character"));
            }
            Ok((header_name(name)?, value.trim().to_owned()))
        })?;
        let count = headers.len();
        Some(BTreeMap::from_iter(headers))
            .filter(|it| it.len() == count)
            .ok_or(format!("{name}: a header is set twice"))
    }

    fn rate_limit(&self, route: &Route) -> Result<Option<Middleware>, String> {
        let count = |text: &str| text.parse::<u32>().ok().filter(|count| *count > 0);
        let rate = self.parse_one("rate-limit", |text| {
            let (number, period) = text.split_once('/').unwrap_or((text, "s"));
            let period =
                units::parse_duration(period).or_else(|_| units::parse_duration(&format!("1{period}")));
            count(number).zip(period.ok()).ok_or(format!("`{text}` is not a rate, such as 10/s or 100/m"))
        })?;
        let burst =
            self.parse_one("burst", |text| count(text).ok_or(format!("`{text}` is not a positive number")))?;
        let Some((count, period)) = rate else {
            return if burst.is_some() { Err("burst needs rate-limit".into()) } else { Ok(None) };
        };
        let key = ClientKey::Ip(IpStrategy::Client);
        let limit = Limit { amount: burst.unwrap_or(count), key, scope: route.rule.to_string() };
        Ok(Some(Middleware::RateLimit { limit, interval: period / count }))
    }

    fn forward_auth(&self) -> Result<Option<Middleware>, String> {
        let response_headers = self.parse_all("forward-auth-header", header_name)?;
        let auth = self.parse_one("forward-auth", |url| {
            let auth = ForwardAuth { address: url.to_owned(), ..ForwardAuth::default() };
            let is_valid = auth.split().is_some() && !url.contains(char::is_whitespace);
            is_valid.then_some(auth).ok_or(format!("`{url}` is not a URL, such as http://auth:9091/verify"))
        })?;
        match auth {
            None if !response_headers.is_empty() => Err("forward-auth-header needs forward-auth".into()),
            auth => Ok(auth.map(|auth| Middleware::ForwardAuth(ForwardAuth { response_headers, ..auth }))),
        }
    }

    fn redirect(&self, route: &Route) -> Result<Option<Middleware>, String> {
        let target = |url: &str| {
            let has_prefix = ["http://", "https://", "/"].iter().any(|prefix| url.starts_with(prefix));
            let is_valid = has_prefix && !url.ends_with("//") && url.bytes().all(|c| c.is_ascii_graphic());
            let to = Redirect::Url { prefix: route.rule.path.path.clone(), url: url.to_owned() };
            is_valid.then_some(to).ok_or(format!("`{url}` is not a URL, such as https://example.com"))
        };
        match (self.parse_one("redirect", target)?, self.parse_one("redirect-temporary", target)?) {
            (Some(_), Some(_)) => Err("redirect and redirect-temporary are mutually exclusive".into()),
            (Some(to), None) => Ok(Some(Middleware::Redirect { to, is_permanent: true })),
            (None, to) => Ok(to.map(|to| Middleware::Redirect { to, is_permanent: false })),
        }
    }
}

fn header_name(name: &str) -> Result<String, String> {
    let name = name.trim().to_ascii_lowercase();
    let is_token = |c: u8| c.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&c);
    if name.is_empty() || !name.bytes().all(is_token) {
        return Err(format!("`{name}` is not a header name"));
    }
    if crate::labels::is_framing_header(&name) {
        return Err(format!("cannot change the header {name}: the gateway sets it"));
    }
    Ok(name)
}

fn parse_flag(value: &str) -> Result<bool, String> {
    match value {
        "" | "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(format!("`{value}` is neither true nor false")),
    }
}

fn parse_maintenance(value: &str) -> Result<Option<Middleware>, String> {
    let config = parse_flag(value).is_err().then(|| value.to_owned());
    let page = Maintenance { config, html: String::new() };
    Ok((value != "false").then_some(Middleware::Maintenance(page)))
}

fn parse_basic_auth(secret: &str) -> Result<Middleware, String> {
    if secret.is_empty() || secret.contains(':') {
        return Err("expected the name of a secret that holds an htpasswd file".into());
    }
    let secret = Some(secret.to_owned());
    let realm = "restricted".to_owned();
    Ok(Middleware::BasicAuth(BasicAuth { secret, realm, ..BasicAuth::default() }))
}

fn parse_protocol(name: &str) -> Result<Protocol, String> {
    match name {
        "http" => Ok(Protocol::Http1),
        "h2c" => Ok(Protocol::Http2),
        "https" => Ok(Protocol::Https),
        _ => Err(format!("`{name}` is not http, https or h2c")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn steps(options: &str) -> Result<Vec<String>, String> {
        let mut route = Route::new("a.test/x".parse().expect("a rule"), 80);
        apply(&options.split(' ').map(str::to_owned).collect::<Vec<_>>(), &mut route)?;
        Ok(route.middlewares.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn checks_run_in_a_fixed_order() {
        let options = "strip-prefix max-body=1k basic-auth=users rate-limit=120/m allow=::1 allow=10.0.0.0/8";
        let expected = [
            "allows only clients in ::1, 10.0.0.0/8",
            "allows a request every 500ms, in bursts of 120",
            "requires a password from the secret users",
            "rejects bodies over 1024 bytes",
            "rewrites the path",
        ];
        assert_eq!(steps(options).expect("they are valid"), expected);
    }

    #[test]
    fn no_option_is_accepted_without_an_effect() {
        for (options, error) in [
            ("alow=::1", "unknown option `alow`"),
            ("allow=", "allow: `` is not a CIDR block"),
            ("burst=5", "needs rate-limit"),
            ("rate-limit=0/s", "not a rate"),
            ("rate-limit=5/x", "not a rate"),
            ("basic-auth=ann:secret", "the name of a secret"),
            ("forward-auth=auth:9091", "not a URL"),
            ("forward-auth-header=X-User", "needs forward-auth"),
            ("header=Content-Length:1", "cannot change the header content-length"),
            ("header=A:1 header=a:2", "set twice"),
            ("timeout=1s timeout=2s", "given twice"),
            ("redirect=b.test", "not a URL"),
        ] {
            assert!(steps(options).is_err_and(|it| it.contains(error)), "{options}: {:?}", steps(options));
        }
    }

    proptest! {
        #[test]
        fn no_value_makes_the_parser_panic(name in proptest::sample::select(&OPTION_NAMES[..]), value in "[0-9a-z./:ü]{0,24}") {
            let _ = steps(&format!("{name}={value}"));
        }
    }
}
