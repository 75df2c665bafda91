//! Traefik's `headers` middleware: custom headers, security headers, CORS and allowed hosts.

use super::options::Options;
use crate::{Cors, HeaderChanges, Middleware, Pattern};

/// Boolean options, each with the response header and value that it sets.
const FLAG_HEADERS: [(&str, &str, &str); 3] = [
    ("framedeny", "x-frame-options", "DENY"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
];
/// Options whose value is copied into a response header.
const VALUE_HEADERS: [(&str, &str); 7] = [
    ("customframeoptionsvalue", "x-frame-options"),
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("permissionspolicy", "permissions-policy"),
    ("publickey", "public-key-pins"),
    ("referrerpolicy", "referrer-policy"),
];

/// Whether a header controls message framing. Changing it would corrupt the body.
pub(crate) fn is_framing_header(name: &str) -> bool {
    ["content-length", "transfer-encoding"].contains(&name)
}

pub(super) fn read(options: &mut Options<'_>) -> Result<Vec<Middleware>, String> {
    let mut changes = HeaderChanges::default();
    for (prefix, into) in
        [("customrequestheaders.", &mut changes.request), ("customresponseheaders.", &mut changes.response)]
    {
        let custom = options.take_prefixed(prefix).into_iter().filter(|(name, _)| !is_framing_header(name));
        into.extend(custom.map(|(name, value)| (name, value.to_owned())));
    }
    let flags = FLAG_HEADERS.into_iter().filter(|(option, ..)| options.is_on(option));
    changes.response.extend(flags.map(|(_, name, value)| (name.to_owned(), value.to_owned())));
    let values = VALUE_HEADERS.map(|(option, name)| (name.to_owned(), options.text(option).to_owned()));
    changes.response.extend(values.into_iter().filter(|(_, value)| !value.is_empty()));
    changes.response.extend(parse_hsts(options).map(|value| ("strict-transport-security".to_owned(), value)));
    let hosts = options.list("allowedhosts");
    let cors = parse_cors(options)?;
    if options.has_prefix("allow") {
        return Err("an option looks like a misspelled allowedHosts".into());
    }
    let middlewares = [
        (!hosts.is_empty()).then_some(Middleware::AllowedHosts(hosts)),
        (changes != HeaderChanges::default()).then_some(Middleware::Headers(changes)),
        (cors != Cors::default()).then_some(Middleware::Cors(cors)),
    ];
    Ok(middlewares.into_iter().flatten().collect())
}

fn parse_hsts(options: &mut Options<'_>) -> Option<String> {
    let subdomains = if options.is_on("stsincludesubdomains") { "; includeSubDomains" } else { "" };
    let preload = if options.is_on("stspreload") { "; preload" } else { "" };
    // Ignore `forceSTSHeader`, because the HSTS header is always sent; browsers ignore it without TLS (RFC 6797,
    // section 8.1).
    options.take_raw("forcestsheader");
    let seconds = options.text("stsseconds").parse::<u64>().ok().filter(|seconds| *seconds > 0)?;
    Some(format!("max-age={seconds}{subdomains}{preload}"))
}

fn parse_cors(options: &mut Options<'_>) -> Result<Cors, String> {
    let patterns = options.list("accesscontrolalloworiginlistregex");
    Ok(Cors {
        origins: options.list("accesscontrolalloworiginlist"),
        origin_patterns: patterns.iter().map(|it| Pattern::new(it)).collect::<Result<_, _>>()?,
        allow_credentials: options.is_on("accesscontrolallowcredentials"),
        allow_headers: options.list("accesscontrolallowheaders").join(","),
        allow_methods: options.list("accesscontrolallowmethods").join(","),
        expose_headers: options.list("accesscontrolexposeheaders").join(","),
        max_age: options.number("accesscontrolmaxage")?.unwrap_or_default(),
        adds_vary: options.is_on("addvaryheader"),
    })
}
