//! Translates an HTTPRoute to routes of the built-in gateway. Its parent Gateways supply only hostnames and
//! certificates.

use super::routes::{EXACT_PATH, ROUTES_MAX, RouteTranslator};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use std::collections::BTreeSet;

/// The Gateway API's limit on the items of most lists.
const ITEMS_MAX: usize = 64;

pub(super) fn translate<'a>(routes: &mut RouteTranslator<'a, '_>, route: &'a Object) {
    let spec = route.at("spec");
    reject_unsupported_fields(&spec, "parentRefs hostnames rules", routes.diagnostics);
    let origins = origins(routes, &spec);
    let count: usize = spec["rules"].items().iter().map(|rule| rule["matches"].items().len().max(1)).sum();
    if count > ROUTES_MAX || origins.len().max(spec["parentRefs"].items().len()) > ITEMS_MAX {
        return routes.diagnostics.error(
            &spec,
            format!("use at most {ROUTES_MAX} matches, and {ITEMS_MAX} hostnames and parents"),
        );
    }
    for rule in spec.at("rules").list() {
        reject_unsupported_fields(&rule, "name matches filters backendRefs timeouts", routes.diagnostics);
        let Some(backend) = backend(routes, &rule) else { continue };
        let options = options(&rule, routes.diagnostics);
        let mut conditions = rule.at("matches").list();
        conditions.extend(conditions.is_empty().then(|| rule.at("matches")));
        for condition in conditions {
            reject_unsupported_fields(&condition, "path", routes.diagnostics);
            let path = condition["path"]["value"].as_str().unwrap_or("/");
            let mut options = options.clone();
            options.retain(|option| option != "strip-prefix" || path != "/");
            match (condition["path"]["type"].text(), path.starts_with('/')) {
                ("" | "PathPrefix", true) => {}
                ("Exact", true) => options.push(EXACT_PATH.into()),
                _ => routes
                    .diagnostics
                    .error(&condition.at("path"), "expected PathPrefix or Exact, and a path such as /api"),
            }
            origins.iter().for_each(|origin| {
                routes.add(&format!("{origin}{path}"), &backend, &backend["port"], options.clone())
            });
        }
    }
}

/// The HTTPRoute's hostnames, prefixed with `https://` if all the listeners that it attaches to use HTTPS.
fn origins(routes: &mut RouteTranslator<'_, '_>, spec: &Field<'_>) -> BTreeSet<String> {
    let mut listeners = Vec::new();
    for parent in spec.at("parentRefs").list().into_iter().take(ITEMS_MAX) {
        if !["", "Gateway"].contains(&parent["kind"].text()) {
            routes
                .diagnostics
                .error(&parent, "routes inside a service mesh are not supported; name a Gateway");
        }
        let gateway =
            routes.context.get("Gateway", parent["name"].text()).filter(|_| is_same_namespace(&parent));
        if gateway.is_none() {
            routes.diagnostics.warn(
                &parent,
                "the Gateway is not in this namespace, so every node serves the route over HTTP and HTTPS",
            );
        }
        let is_attached = |listener: &Field<'_>| {
            [("sectionName", "name"), ("port", "port")]
                .iter()
                .all(|(own, its)| parent.get(own).is_none_or(|it| *it == listener[its]))
        };
        listeners
            .extend(gateway.into_iter().flat_map(|it| it.at("spec.listeners").list()).filter(is_attached));
    }
    for secret in
        listeners.iter().flat_map(|it| it.at("tls.certificateRefs").list()).filter(is_same_namespace)
    {
        routes.add_certificate(&secret.at("name"));
    }
    let mut hosts = spec["hostnames"].strings();
    if hosts.is_empty() {
        hosts.extend(listeners.iter().map(|it| it["hostname"].as_str().unwrap_or("*").to_owned()));
        hosts.extend(listeners.is_empty().then(|| "*".to_owned()));
    }
    let is_secure = !listeners.is_empty() && listeners.iter().all(|it| it["protocol"] == "HTTPS");
    hosts.into_iter().map(|host| if is_secure { format!("https://{host}") } else { host }).collect()
}

fn is_same_namespace(reference: &Field<'_>) -> bool {
    ["", reference.object.namespace()].contains(&reference["namespace"].text())
}

fn backend<'a>(routes: &mut RouteTranslator<'_, '_>, rule: &Field<'a>) -> Option<Field<'a>> {
    let mut backends = rule.at("backendRefs").list().into_iter().filter(|it| it["weight"] != 0);
    let Some(backend) = backends.next() else {
        if rule["filters"].items().iter().any(|it| it["requestRedirect"]["scheme"] == "https") {
            routes.diagnostics.warn(rule, "has no effect: routes of HTTPS listeners already redirect HTTP");
        } else {
            routes.diagnostics.error(rule, "a rule needs a Service in `backendRefs`");
        }
        return None;
    };
    if let Some(second) = backends.next() {
        routes
            .diagnostics
            .error(&second, "a route targets one Service; make it select both workloads, or use `rswarm service update --canary`");
    }
    if !is_same_namespace(&backend) || !["", "Service"].contains(&backend["kind"].text()) {
        routes.diagnostics.error(&backend, "the backend must be a Service in the same namespace");
    }
    reject_unsupported_fields(&backend, "group kind name namespace port weight", routes.diagnostics);
    Some(backend)
}

fn options(rule: &Field<'_>, diagnostics: &mut Diagnostics) -> Vec<String> {
    let timeout = rule["timeouts"]["backendRequest"].as_str().or(rule["timeouts"]["request"].as_str());
    let mut options = Vec::from_iter(timeout.filter(|it| *it != "0s").map(|it| format!("timeout={it}")));
    for filter in rule.at("filters").list() {
        let (option, changes) = match filter["type"].text() {
            "RequestHeaderModifier" => ("request-header", filter.at("requestHeaderModifier")),
            "ResponseHeaderModifier" => ("header", filter.at("responseHeaderModifier")),
            "URLRewrite"
                if matches!(filter["urlRewrite"]["path"]["replacePrefixMatch"].as_str(), Some("" | "/")) =>
            {
                reject_unsupported_fields(&filter.at("urlRewrite"), "path", diagnostics);
                options.push("strip-prefix".into());
                continue;
            }
            _ => {
                diagnostics.error(&filter, "filters can only modify headers, or replace the prefix with `/`");
                continue;
            }
        };
        if let Some(added) = changes.at("add").present() {
            diagnostics.warn(&added, "added headers replace existing headers, like `set`");
        }
        let headers = changes["set"].items().iter().chain(changes["add"].items());
        options.extend(headers.map(|it| format!("{option}={}:{}", it["name"].text(), it["value"].text())));
        options.extend(changes["remove"].items().iter().map(|name| format!("{option}={}:", name.text())));
    }
    if options.iter().map(String::len).sum::<usize>() > 8192 {
        diagnostics.error(&rule.at("filters"), "the headers exceed 8 KiB");
        options.clear();
    }
    options
}

fn reject_unsupported_fields(field: &Field<'_>, supported: &str, diagnostics: &mut Diagnostics) {
    for (key, value) in field.map() {
        if supported.split(' ').all(|it| it != key) && !value.as_array().is_some_and(Vec::is_empty) {
            diagnostics.error(
                &value,
                format!("this field is not supported; use only {}", supported.replace(' ', ", ")),
            );
        }
    }
}
