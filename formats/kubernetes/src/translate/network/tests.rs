use super::Context;
use crate::diagnostic::Diagnostics;
use rswarm_control::state::State;

/// The endpoint settings of the Pods `api` and `web` and of placeholders, one per line, then the diagnostics.
fn translate(api_version: &str, kind: &str, body: &str) -> String {
    let pod = |name| {
        format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{app: {name}}}}}, \
             spec: {{containers: [{{name: c, image: i, ports: [{{name: http, containerPort: 8080}}]}}]}}}}"
        )
    };
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}";
    let metadata = if body.starts_with("metadata") { "" } else { "metadata: {name: x}, " };
    let object = format!("{{apiVersion: {api_version}, kind: {kind}, {metadata}{body}}}");
    let objects = crate::manifest::objects(&[pod("api"), pod("web"), service.into(), object].join("\n---\n"));
    let state = State::default();
    let mut diagnostics = Diagnostics::default();
    let mut translation =
        crate::translate::translate(&Context::new("default", &state, &objects), &mut diagnostics);
    let requests =
        translation.network.connect(&state, &|_| false, &Default::default(), &mut translation.workloads);
    let mut lines = Vec::from_iter(requests.iter().map(|it| format!("{it:?}")));
    for spec in translation.workloads.iter().map(|it| &it.service.spec) {
        let name = &spec.name;
        let endpoint = &spec.endpoint;
        lines.extend(endpoint.named.iter().map(|it| format!("{name}: {it}")));
        lines.extend(endpoint.http.iter().map(|it| format!("{name}: {it}")));
        lines.extend(endpoint.ports.iter().map(|it| format!("{name}: {:?}:{}", it.published, it.target)));
        lines.push(format!(
            "{name} allows {}",
            Vec::from_iter(endpoint.allow.iter().map(ToString::to_string)).join(" ")
        ));
    }
    lines.extend(diagnostics.0.iter().map(|it| format!("{:?} {}", it.severity, it.path)));
    lines.join("\n")
}

fn check(api_version: &str, kind: &str, body: &str, expected: &str) {
    let found = translate(api_version, kind, body);
    assert!(found.lines().any(|line| line == expected), "{body}: no `{expected}` in\n{found}");
    assert_eq!(found.contains("Error "), expected.starts_with("Error "), "{body}:\n{found}");
}

#[test]
fn services_become_named_endpoints_and_published_ports() {
    for (spec, expected) in [
        ("selector: {app: api}", "api: x=81:8080/tcp"),
        (
            "selector: {app: api}, clusterIP: None, publishNotReadyAddresses: true",
            "api: x=headless,unready,_tcp=8080",
        ),
        ("selector: {app: api}, type: NodePort", "api: None:8080"),
        ("selector: {app: api}, type: LoadBalancer", "api: Some(81):8080"),
        ("selector: {app: gone}", "x_service: x=none"),
        ("type: ExternalName, externalName: db.test", "x_service: x=cname:db.test"),
        ("type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]", "Error spec.loadBalancerSourceRanges"),
    ] {
        check(
            "v1",
            "Service",
            &format!("spec: {{ports: [{{port: 81, targetPort: http}}], {spec}}}"),
            expected,
        );
    }
    check(
        "v1",
        "Service",
        "metadata: {name: api}, spec: {selector: {app: web}, ports: [{port: 1}]}",
        "api: api=none",
    );
}

#[test]
fn ingresses_become_routes_and_never_lose_their_protection() {
    for (annotation, path, kind, expected) in [
        ("ssl-redirect: 'false'", "/", "Prefix", "web: a.test=8080"),
        ("proxy-body-size: 8m", "/a", "Exact", "web: https://a.test/a=8080,max-body=8m,exact-path"),
        (
            "rewrite-target: /$2",
            "/a(/|$)(.*)",
            "ImplementationSpecific",
            "web: https://a.test/a=8080,strip-prefix",
        ),
        ("whitelist-source-range: 10.0.0.0/8", "/", "Prefix", "web: https://a.test=8080,allow=10.0.0.0/8"),
        ("auth-type: basic", "/", "Prefix", "web: https://a.test=8080,maintenance"),
        ("auth-url: x", "/", "Prefix", "Error metadata.annotations.nginx.ingress.kubernetes.io/auth-url"),
        ("use-regex: 'true'", "/[ab]", "ImplementationSpecific", "Error spec.rules[0].http.paths[0].path"),
    ] {
        let body = format!(
            "metadata: {{name: x, annotations: {{nginx.ingress.kubernetes.io/{annotation}}}}}, spec: {{tls: [{{hosts: [a.test]}}], \
             rules: [{{host: a.test, http: {{paths: [{{path: '{path}', pathType: {kind}, \
             backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}"
        );
        check("networking.k8s.io/v1", "Ingress", &body, expected);
    }
}

#[test]
fn a_route_without_a_backend_keeps_its_path() {
    for backend in ["name: gone, port: {number: 80}", "name: web, port: {number: 81}"] {
        let body = format!(
            "spec: {{rules: [{{host: a.test, http: {{paths: [{{path: /admin, pathType: Prefix, backend: {{service: {{{backend}}}}}}}]}}}}]}}"
        );
        check("networking.k8s.io/v1", "Ingress", &body, "x_ingress: a.test/admin");
    }
}

#[test]
fn http_routes_match_only_hosts_and_paths() {
    for (rule, expected) in [
        ("matches: [{path: {value: /a}}]", "web: a.test/a=8080"),
        (
            "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [a]}}]",
            "web: a.test=8080,request-header=a:",
        ),
        ("matches: [{method: GET}]", "Error spec.rules[0].matches[0].method"),
    ] {
        let body = format!(
            "spec: {{hostnames: [a.test], rules: [{{backendRefs: [{{name: web, port: 80}}], {rule}}}]}}"
        );
        check("gateway.networking.k8s.io/v1", "HTTPRoute", &body, expected);
    }
}

#[test]
fn network_policies_become_allow_lists() {
    for (spec, expected) in [
        ("ingress: []", "web allows (none)"),
        ("ingress: []", "UpdateNetwork { network: \"default\", isolated: true }"),
        ("ingress: [{ports: [{port: http}]}], egress: [{}]", "web allows (none) **:8080/tcp"),
        ("ingress: [{from: [{podSelector: {}}]}]", "web allows (none) default/*"),
        ("ingress: [{from: [{podSelector: {matchLabels: {app: api}}}]}]", "web allows (none) default/api"),
        (
            "ingress: [{from: [{podSelector: {}, namespaceSelector: {matchLabels: {a: b}}}]}]",
            "web allows (none)",
        ),
        ("ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]", "Error spec.ingress[0].from[0]"),
        ("policyTypes: [Egress]", "Error spec.egress"),
    ] {
        check(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            &format!("spec: {{podSelector: {{}}, {spec}}}"),
            expected,
        );
    }
}
