//! Parses middlewares from Traefik labels of the form `traefik.http.middlewares.NAME.KIND.OPTION`.

use super::options::Options;
use super::{Warning, access, headers};
use crate::{Middleware, PathRewrite, Pattern, Redirect};

/// The middleware kinds that are safe to ignore, because they do not affect whether a request is allowed.
const IGNORED_KINDS: [&str; 5] = ["circuitbreaker", "contenttype", "errors", "grpcweb", "retry"];
/// The middleware kinds that rswarm 0.1.0 supported. That release blocked routers that used any other kind.
const LEGACY_KINDS: [&str; 10] = [
    "addprefix",
    "basicauth",
    "chain",
    "compress",
    "forwardauth",
    "headers",
    "redirectregex",
    "redirectscheme",
    "replacepath",
    "stripprefix",
];
/// The maximum number of middleware definitions that one router may use, including those reached through `chain`
/// middlewares.
const CHAIN_MAX: usize = 100;

/// The definition of a middleware.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MiddlewareDefinition {
    steps: Vec<Middleware>,
    /// The names of the middlewares that this definition chains to.
    chain: Vec<String>,
    uses_new_features: bool,
}

/// The middlewares of a router.
#[derive(Default)]
pub(super) struct ResolvedMiddlewares {
    pub(super) middlewares: Vec<Middleware>,
    /// Whether any of these middlewares was unsupported in rswarm 0.1.0.
    pub(super) uses_new_features: bool,
}

impl MiddlewareDefinition {
    /// Whether the middleware sends requests to this forward auth URL.
    pub fn has_forward_auth_url(&self, url: &str) -> bool {
        self.steps.iter().any(|step| matches!(step, Middleware::ForwardAuth(auth) if auth.address == url))
    }

    pub(super) fn blocked(name: &str, reason: &str) -> Self {
        Self { steps: vec![Middleware::Blocked(format!("middleware {name}: {reason}"))], ..Self::default() }
    }

    pub(super) fn read(
        name: &str,
        kind: &str,
        mut options: Options<'_>,
        warnings: &mut Vec<Warning>,
    ) -> Self {
        let chain = if kind == "chain" { options.list("middlewares") } else { Vec::new() };
        let steps = match parse_access_control(kind, &mut options) {
            Some(step) => step.and_then(|step| options.reject_unread().map(|()| Vec::from_iter(step))),
            None => parse_transformation(kind, &mut options),
        };
        match steps {
            Ok(steps) => {
                options.warn("", "this option has no effect", warnings);
                Self { steps, chain, uses_new_features: !LEGACY_KINDS.contains(&kind) }
            }
            Err(reason) => Self::blocked(name, &reason),
        }
    }
}

/// Reads a middleware that controls access; `None` for other kinds.
fn parse_access_control(kind: &str, options: &mut Options<'_>) -> Option<Result<Option<Middleware>, String>> {
    Some(match kind {
        "basicauth" => access::parse_basic_auth(options).map(Some),
        "forwardauth" => access::parse_forward_auth(options).map(Some),
        "ipallowlist" | "ipwhitelist" => access::parse_ip_allow_list(options).map(Some),
        "inflightreq" => access::parse_in_flight_limit(options).map(Some),
        "ratelimit" => access::parse_rate_limit(options),
        "chain" => Ok(None),
        _ => return None,
    })
}

fn parse_transformation(kind: &str, options: &mut Options<'_>) -> Result<Vec<Middleware>, String> {
    let step = match kind {
        "headers" => return headers::read(options),
        "buffering" => {
            let limit = options.number("maxrequestbodybytes")?.filter(|bytes| *bytes > 0);
            return Ok(Vec::from_iter(limit.map(Middleware::BodyLimit)));
        }
        _ if IGNORED_KINDS.contains(&kind) => return Ok(Vec::new()),
        "compress" => {
            options.take_raw("");
            Middleware::Compress
        }
        "redirectscheme" | "redirectregex" => Middleware::Redirect {
            to: parse_redirect(kind, options)?,
            is_permanent: options.is_on("permanent"),
        },
        _ => Middleware::Rewrite(parse_rewrite(kind, options)?),
    };
    Ok(vec![step])
}

fn parse_redirect(kind: &str, options: &mut Options<'_>) -> Result<Redirect, String> {
    if kind == "redirectregex" {
        return Ok(Redirect::Regex {
            pattern: parse_regex(options)?,
            replacement: options.text("replacement").into(),
        });
    }
    let scheme = options.text("scheme").to_ascii_lowercase();
    if !["http", "https"].contains(&scheme.as_str()) {
        return Err("the redirect scheme is neither http nor https".into());
    }
    let port = Some(options.text("port")).filter(|port| !port.is_empty());
    let port = port.map(|port| port.parse().map_err(|_| format!("`{port}` is not a port"))).transpose()?;
    Ok(Redirect::Scheme { scheme, port })
}

fn parse_rewrite(kind: &str, options: &mut Options<'_>) -> Result<PathRewrite, String> {
    let mut path = |name: &str| {
        let path = Some(options.text(name)).filter(|path| path.starts_with('/'));
        path.map(str::to_owned).ok_or(format!("the {name} option does not begin with `/`"))
    };
    match kind {
        "addprefix" => path("prefix").map(PathRewrite::AddPrefix),
        "replacepath" => path("path").map(PathRewrite::Replace),
        "replacepathregex" => {
            Ok(PathRewrite::ReplaceRegex(parse_regex(options)?, options.text("replacement").into()))
        }
        "stripprefix" => {
            options.take_raw("forceslash");
            Ok(PathRewrite::StripPrefix(options.list("prefixes")))
        }
        "stripprefixregex" => {
            let patterns = options.list("regex").iter().map(|it| Pattern::new(it)).collect::<Result<_, _>>();
            patterns.map(PathRewrite::StripPrefixRegex)
        }
        _ => Err(format!("{kind} is not supported")),
    }
}

fn parse_regex(options: &mut Options<'_>) -> Result<Pattern, String> {
    Pattern::new(
        Some(options.text("regex")).filter(|it| !it.is_empty()).ok_or("the regex option is missing")?,
    )
}

/// Resolves middleware names, in order. A name may end with its provider, as in `auth@swarm`. Middlewares of other
/// providers, such as `auth@file`, must be defined under their full names, because a service's own `auth` may be
/// weaker. `scope` identifies the router, so that its limits get separate counters.
pub(super) fn resolve<'a>(
    names: &[String],
    scope: &str,
    find: impl Fn(&str) -> Option<&'a MiddlewareDefinition>,
) -> ResolvedMiddlewares {
    let mut resolved = ResolvedMiddlewares::default();
    // A stack: the next name is on top, so that a chain expands in place.
    let mut waiting: Vec<&str> = names.iter().rev().map(String::as_str).collect();
    for _ in 0..CHAIN_MAX {
        let Some(name) = waiting.pop() else { return resolved };
        let key = name.strip_suffix("@swarm").or_else(|| name.strip_suffix("@docker")).unwrap_or(name);
        let undefined = MiddlewareDefinition::blocked(name, "no service defines it");
        let definition = find(&key.to_ascii_lowercase());
        waiting.extend(definition.into_iter().flat_map(|it| &it.chain).rev().map(String::as_str));
        let definition = definition.unwrap_or(&undefined);
        resolved.uses_new_features |= definition.uses_new_features;
        for mut step in definition.steps.iter().cloned() {
            if let Middleware::RateLimit { limit, .. } | Middleware::InFlightLimit(limit) = &mut step {
                limit.scope = format!("{scope}/{}", resolved.middlewares.len());
            }
            resolved.middlewares.push(step);
        }
    }
    resolved.middlewares.push(Middleware::Blocked("the router's middleware chains form a cycle".into()));
    resolved
}
