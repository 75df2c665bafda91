//! Translates an Ingress to routes of the built-in gateway. Where the Ingress API leaves behavior unspecified, this
//! follows ingress-nginx.

use super::annotations::{self, nginx_annotation};
use super::routes::{EXACT_PATH, RouteTranslator};
use crate::json::Json;
use crate::object::{Field, Object};
use std::collections::BTreeSet;

/// Path endings that match all subpaths, each with the `rewrite-target` that strips the prefix before it.
const WILDCARDS: [(&str, &str); 7] = [
    ("(/|$)(.*)", "/$2"),
    ("/?(.*)", "/$1"),
    ("/(.*)", "/$1"),
    ("(/.*)", "$1"),
    ("/.*", "/"),
    ("/*", "/"),
    ("", "/"),
];

pub(super) fn translate<'a>(routes: &mut RouteTranslator<'a, '_>, ingress: &'a Object) {
    let options = annotations::options(routes, ingress);
    let class = ingress.at("spec.ingressClassName").present();
    let class =
        class.unwrap_or_else(|| ingress.at("metadata.annotations").entry("kubernetes.io/ingress.class"));
    if ["internal", "private", "tailscale"].iter().any(|word| class.text().contains(word)) {
        routes.diagnostics.error(&class, "routes are served on all addresses of every node; remove this class, and restrict clients with `nginx.ingress.kubernetes.io/allowlist-source-range`");
    }
    let mut secured = BTreeSet::new();
    for tls in ingress.at("spec.tls").list() {
        secured.extend(tls["hosts"].strings());
        if let Some(secret) = tls.at("secretName").present() {
            routes.add_certificate(&secret);
        }
    }
    let origin = |host: &str| {
        let has_tls = secured.contains(host)
            || host.split_once('.').is_some_and(|(_, domain)| secured.contains(&format!("*.{domain}")));
        let redirects = has_tls && nginx_annotation(ingress, "ssl-redirect") != Some("false")
            || nginx_annotation(ingress, "force-ssl-redirect") == Some("true")
            || ingress.annotation("kubernetes.io/ingress.allow-http") == Some("false");
        format!("{}{}", if redirects { "https://" } else { "" }, if host.is_empty() { "*" } else { host })
    };
    let mut hosts = BTreeSet::new();
    let mut covered = BTreeSet::new();
    for rule in ingress.at("spec.rules").list() {
        let host = rule.at("host").text();
        hosts.insert(host);
        for entry in rule.at("http.paths").list() {
            match parse_path(&entry) {
                Ok((path, more)) => {
                    covered.extend((["", "/"].contains(&path) && more.is_empty()).then_some(host));
                    add(
                        routes,
                        &(origin(host) + path),
                        &entry.at("backend"),
                        [options.clone(), more].concat(),
                    );
                }
                Err(why) => routes.diagnostics.error(&entry.at("path"), why),
            }
        }
    }
    if let Some(backend) = ingress.at("spec.defaultBackend").present() {
        hosts.extend(hosts.is_empty().then_some(""));
        hosts.difference(&covered).for_each(|host| add(routes, &origin(host), &backend, options.clone()));
    }
}

fn add<'a>(routes: &mut RouteTranslator<'a, '_>, address: &str, backend: &Field<'a>, options: Vec<String>) {
    let service = backend.at("service");
    routes.add(address, &service, service["port"].get("name").unwrap_or(&service["port"]["number"]), options);
}

/// Converts an Ingress path to a route path and its path-specific options (`exact-path`, `strip-prefix`).
fn parse_path<'a>(entry: &Field<'a>) -> Result<(&'a str, Vec<String>), &'static str> {
    let text = entry.at("path").text();
    let (path, strip) = WILDCARDS
        .iter()
        .find_map(|(end, target)| Some((text.strip_suffix(end)?, *target)))
        .unwrap_or_default();
    if path.contains(['(', '[', '*', '?', '|', '$', '^', '\\']) || !path.is_empty() && !path.starts_with('/')
    {
        return Err(
            "expected a path such as /api; a regular expression is allowed only as a suffix, as in /api(/|$)(.*)",
        );
    }
    let mut options = Vec::from_iter((entry["pathType"] == "Exact").then(|| EXACT_PATH.to_owned()));
    match nginx_annotation(entry.object, "rewrite-target") {
        Some(target) if target != strip && path != "/" => {
            return Err(
                "`rewrite-target` can only strip a prefix: use the path /api(/|$)(.*) with the target /$2",
            );
        }
        Some(target) if !["/", "$1", "/$1", "/$2"].contains(&target) => {
            return Err("`rewrite-target` cannot add a prefix; remove it");
        }
        Some(_) if path.len() > 1 => options.push("strip-prefix".into()),
        _ => {}
    }
    Ok((path, options))
}
