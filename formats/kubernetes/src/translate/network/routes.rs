//! Adds HTTP routes to the workloads behind Services, and declares the secrets that routes need.

use super::service::{Backend, Backends, find_backend, placeholder, protocol};
use super::{Context, FileObject, PodClass, Workload, pool};
use crate::diagnostic::Diagnostics;
use crate::json::Json;
use crate::object::{Field, Object};
use crate::translate::service_name;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rswarm_control::model::{CERTIFICATE_LABEL, FileObjectKind, HttpRoute, Labels, Protocol};
use serde_json::Value;

/// The route option that matches only the path itself.
pub(super) const EXACT_PATH: &str = "exact-path";
/// The maximum number of HTTP routes per service.
pub(super) const ROUTES_MAX: usize = 128;

/// The shared state for translating Ingresses and HTTPRoutes to gateway routes.
pub(super) struct RouteTranslator<'a, 'b> {
    pub context: &'b Context<'a>,
    pub workloads: &'b mut Vec<Workload<'a>>,
    pub file_objects: &'b mut Vec<FileObject<'a>>,
    pub diagnostics: &'b mut Diagnostics,
    pub backends: Backends<'a>,
}

impl<'a> RouteTranslator<'a, '_> {
    /// Routes an address to the Service that `backend` names. `port` is the name or number of one of its ports.
    pub fn add(&mut self, address: &str, backend: &Field<'a>, port: &Value, mut options: Vec<String>) {
        let (Backend { workload: index, target, targets }, app_protocol) =
            self.find_backend(backend, port).unwrap_or_else(|reason| {
                // Keep the route and respond with 503. Otherwise its requests would match a shorter prefix and bypass
                // this route's access restrictions.
                self.diagnostics.warn(backend, format!("the route responds with 503 until {reason}"));
                (self.unavailable_backend(backend.object), "")
            });
        if options.iter().all(|option| !option.starts_with("protocol=")) {
            match app_protocol {
                "kubernetes.io/h2c" | "grpc" => options.push("protocol=h2c".into()),
                "kubernetes.io/wss" | "https" => options.push("protocol=https".into()),
                _ => {}
            }
        }
        // A prefix matches with or without its trailing slash.
        let is_root = address.trim_start_matches("https://").matches('/').count() <= 1;
        let keeps_slash = !is_root && options.iter().any(|it| it == EXACT_PATH);
        let address = if keeps_slash { address } else { address.trim_end_matches('/') };
        let route = HttpRoute { address: address.to_owned(), port: target, options };
        if let Err(error) = route.to_gateway_route() {
            return self.diagnostics.error(backend, error.to_string());
        }
        let Workload { service, pods, .. } = &mut self.workloads[index];
        let routes = &mut service.spec.endpoint.http;
        // Gateways distinguish a workload's routes only by target port, so check whether another route to this port
        // selects different pods.
        let differs = |at: usize, by_ordinal: bool| {
            let is_same = |(class, target): &(&PodClass, &u16)| class.rules.route_targets[at] == **target;
            let pod_targets = Vec::from_iter(pods.iter().zip(&targets));
            let mut templates = pod_targets.split_inclusive(|(class, _)| class.ordinal.is_none());
            templates.any(|it| it.iter().any(|it| !is_same(it)) && (!by_ordinal || it.iter().any(is_same)))
        };
        let shared = Vec::from_iter((0..routes.len()).filter(|at| routes[*at].port == target));
        if shared.iter().any(|at| differs(*at, true)) {
            return self.diagnostics.error(backend, format!("another route leads to port {target} of other pods of this StatefulSet; give each pod a NodePort Service instead"));
        } else if shared.iter().any(|at| differs(*at, false)) {
            self.diagnostics.warn(
                backend,
                format!("until the rollout ends, all routes to port {target} lead to the same pods"),
            );
        }
        match routes.iter().position(|it| it.host_and_path() == route.host_and_path()) {
            None if routes.len() < ROUTES_MAX => {
                routes.push(route);
                pods.iter_mut()
                    .zip(targets)
                    .for_each(|(class, target)| class.rules.route_targets.push(target));
            }
            None => {
                self.diagnostics.error(backend, format!("a workload can have at most {ROUTES_MAX} routes"))
            }
            Some(at) if routes[at] == route => {}
            Some(at) if as_prefix(&routes[at]) == as_prefix(&route) => routes[at] = as_prefix(&route),
            Some(_) => self
                .diagnostics
                .error(backend, format!("{address} already has a different route; remove one")),
        }
    }

    /// Resolves a Service port to its backend and `appProtocol`. The error is the unmet condition, such as "Service web
    /// exists".
    fn find_backend(&mut self, backend: &Field<'_>, port: &Value) -> Result<(Backend, &'a str), String> {
        let name = backend["name"].text();
        let found = self.context.get("Service", name).zip(self.backends.get_mut(name));
        let (service, serving) = found.ok_or_else(|| format!("Service {name} exists"))?;
        let is_requested_port = |it: &Field<'_>| {
            (it["port"] == *port || it["name"] == *port) && protocol(it) == Some(Protocol::Tcp)
        };
        let found = service.at("spec.ports").list().into_iter().find(is_requested_port);
        let port = found.ok_or_else(|| format!("Service {name} has a TCP port {port}"))?;
        // A headless Service with several workloads gets its pool frontend only now, because only routes need one.
        if serving.len() > 1 {
            *serving = Vec::from_iter(pool::create(service, self.workloads).ok());
        }
        let found = find_backend(&port, serving, self.workloads);
        Ok((
            found.ok_or_else(|| format!("Service {name} selects a workload"))?,
            port.value["appProtocol"].text(),
        ))
    }

    /// A placeholder backend without tasks, for Ingress or HTTPRoute routes whose real backend is missing.
    fn unavailable_backend(&mut self, object: &'a Object) -> Backend {
        let workload =
            self.workloads.iter().position(|it| std::ptr::eq(it.object, object)).unwrap_or_else(|| {
                self.workloads.push(placeholder(object));
                self.workloads.len() - 1
            });
        Backend { workload, target: 80, targets: Vec::new() }
    }

    /// Gives gateways the certificate in the TLS Secret that a field names.
    pub fn add_certificate(&mut self, secret: &Field<'_>) {
        let labels = [(CERTIFICATE_LABEL.to_owned(), String::new())].into();
        if self.add_secret(secret.text(), &["tls.crt", "tls.key"], "certificate", labels).is_none() {
            let reason = "no Secret of this name has `tls.crt` and `tls.key`; `rswarm http enable` can obtain certificates instead";
            self.diagnostics.warn(secret, reason);
        }
    }

    /// Declares an rswarm secret that concatenates the values of `keys` in a Kubernetes Secret, and returns its name.
    /// Returns `None` if the Secret or a key is missing.
    pub fn add_secret(
        &mut self,
        secret: &str,
        keys: &[&str],
        purpose: &str,
        labels: Labels,
    ) -> Option<String> {
        let object = self.context.get("Secret", secret)?;
        let name = service_name(&format!("{secret}_{purpose}"));
        if !self.file_objects.iter().any(|it| it.kind == FileObjectKind::Secret && it.name == name) {
            let value = |key: &&str| {
                BASE64_STANDARD.decode(object.0["data"][*key].text()).ok().filter(|it| !it.is_empty())
            };
            let bytes = keys.iter().map(value).collect::<Option<Vec<_>>>()?.join(&b'\n');
            self.file_objects.push(FileObject {
                object,
                kind: FileObjectKind::Secret,
                name: name.clone(),
                labels,
                bytes,
            });
        }
        Some(name)
    }
}

fn as_prefix(route: &HttpRoute) -> HttpRoute {
    HttpRoute {
        options: route.options.iter().filter(|it| *it != EXACT_PATH).cloned().collect(),
        ..route.clone()
    }
}
