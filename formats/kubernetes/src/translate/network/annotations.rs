//! The annotations of an Ingress. Those of ingress-nginx become route options where there is an equivalent.

use super::routes::RouteTranslator;
use crate::object::Object;
use rswarm_control::model::Labels;

const PREFIXES: [&str; 2] = ["nginx.ingress.kubernetes.io/", "ingress.kubernetes.io/"];
/// Substrings of an annotation's domain prefix that mark it as configuring an ingress controller or certificates.
const CONTROLLER_KEYWORDS: &str =
    "ingress nginx traefik haproxy konghq contour apisix cert-manager external-dns gke.io";
/// Substrings of an ingress annotation's name that suggest it restricts access.
const ACCESS_CONTROL_KEYWORDS: &str = "auth jwt allowlist allow-list whitelist denylist deny-list blacklist blocklist source-range \
    cidr snippet middlewares plugins security waf tls.options internal private verify-client client-ca client-cert mtls acl \
    satisfy block- inbound";
/// Values that keep an Ingress off the public network, such as that of an AWS load balancer's scheme.
const PRIVATE_VALUES: [&str; 4] = ["internal", "private", "intranet", "vpn"];
/// The names of Traefik's entry points for ports 80 and 443 in its chart and its examples. Any other may be private.
const PUBLIC_ENTRY_POINTS: [&str; 4] = ["web", "websecure", "http", "https"];
/// The maximum length of an annotation value that is converted to route options, which are copied into every route.
const OPTION_BYTES_MAX: usize = 4096;

/// The value of an ingress-nginx annotation.
pub(super) fn nginx_annotation<'a>(ingress: &'a Object, name: &str) -> Option<&'a str> {
    PREFIXES.iter().find_map(|prefix| ingress.annotation(&format!("{prefix}{name}")))
}

/// Converts an Ingress's annotations to the options that all its routes share.
pub(super) fn options(routes: &mut RouteTranslator<'_, '_>, ingress: &Object) -> Vec<String> {
    let mut options = Vec::new();
    for (key, field) in ingress.at("metadata.annotations").map() {
        let (domain, name) = key.split_once('/').unwrap_or((key, key));
        if !contains_any_keyword(domain, CONTROLLER_KEYWORDS) {
            continue;
        }
        let known = PREFIXES
            .iter()
            .find_map(|prefix| key.strip_prefix(prefix))
            .filter(|_| field.text().len() <= OPTION_BYTES_MAX);
        match (known.unwrap_or_default(), field.text().trim()) {
            ("whitelist-source-range" | "allowlist-source-range", ranges) => {
                options.extend(ranges.split(',').map(|range| format!("allow={}", range.trim())));
            }
            ("auth-type", "basic") => {
                let secret = nginx_annotation(ingress, "auth-secret").unwrap_or_default();
                let secret = secret.strip_prefix(&format!("{}/", routes.context.namespace)).unwrap_or(secret);
                let name = routes.add_secret(secret, &["auth"], "htpasswd", Labels::new());
                if name.is_none() {
                    routes.diagnostics.missing(
                        &field,
                        format!("requests get 503 until Secret {secret} has the key `auth`"),
                    );
                }
                // If the Secret is missing, keep the route in maintenance mode. Dropping it would let a less specific
                // route serve the protected path.
                options.push(name.map_or("maintenance".into(), |name| format!("basic-auth={name}")));
            }
            ("auth-secret", _) if nginx_annotation(ingress, "auth-type").is_some() => {}
            ("rewrite-target" | "use-regex" | "ssl-redirect" | "force-ssl-redirect", _)
            | ("proxy-body-size", "0")
            | ("auth-secret-type", "auth-file") => {}
            ("proxy-body-size", size) => options.push(format!("max-body={size}")),
            ("proxy-read-timeout", seconds) => options.push(format!("timeout={seconds}")),
            ("limit-rps", rate) => options.push(format!("rate-limit={rate}/s")),
            ("limit-rpm", rate) => options.push(format!("rate-limit={rate}/m")),
            ("backend-protocol", "GRPC") => options.push("protocol=h2c".into()),
            ("backend-protocol", name @ ("HTTP" | "HTTPS")) => {
                options.push(format!("protocol={}", name.to_lowercase()))
            }
            ("canary", "true") => routes
                .diagnostics
                .error(&field, "a route targets one Service; make it select both workloads, or use `rswarm service update --canary`"),
            (_, value) if may_restrict_access(name, value) => {
                let reason = "this annotation may restrict access, and is not supported; remove it, or use ingress-nginx's \
                    `allowlist-source-range` or `auth-type: basic`";
                routes.diagnostics.error(&field, reason);
            }
            _ => routes.diagnostics.warn(&field, "has no effect: the built-in gateway serves all Ingresses"),
        }
    }
    options.sort();
    options.dedup();
    options
}

fn may_restrict_access(name: &str, value: &str) -> bool {
    if name.replace('-', "").contains("entrypoint") {
        return !value.split(',').all(|entry_point| PUBLIC_ENTRY_POINTS.contains(&entry_point.trim()));
    }
    let is_set = !["", "false"].contains(&value);
    PRIVATE_VALUES.iter().any(|private| value.eq_ignore_ascii_case(private))
        || is_set && name != "auth-realm" && contains_any_keyword(name, ACCESS_CONTROL_KEYWORDS)
}

fn contains_any_keyword(text: &str, words: &str) -> bool {
    words.split_whitespace().any(|word| text.contains(word))
}
