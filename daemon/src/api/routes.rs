//! Lists HTTP routes with their status.

use super::certificates;
use rswarm_base::{clock, host_certificates};
use rswarm_control::model::{Service, Settings};
use rswarm_control::report::route_status::{
    CertificateStatus, RouteInspector, RouteProblem, cluster_warnings, settings_warnings,
};
use rswarm_control::rules::access::{Action, Caller};
use rswarm_control::rules::certificates::Issuer;
use rswarm_control::rules::http;
use rswarm_control::state::State;
use rswarm_proto::convert::Invalid;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::list_routes_request::Probe;
use rswarm_proto::v1::list_routes_response::Warning;
use rswarm_routes::{Middleware, Redirect, Request, Route};
use std::collections::BTreeSet;
use tonic::Status;

/// Applies the HTTP settings in a cluster update request.
pub(super) fn apply_http_settings(
    settings: &mut Settings,
    request: &pb::UpdateClusterRequest,
) -> Result<(), Status> {
    let invalid = |error: Invalid| Status::invalid_argument(error.to_string());
    settings.http_labels = request.http_labels.unwrap_or(settings.http_labels);
    if let Some(acme) = &request.acme {
        settings.acme = certificates::requested_acme_settings(acme.clone());
    }
    if let Some(gateways) = &request.gateways {
        settings.gateways = gateways.clone().try_into().map_err(invalid)?;
    }
    if let Some(http) = &request.http {
        settings.http = http.clone().try_into().map_err(invalid)?;
    }
    Ok(())
}

/// Lists the routes that the caller may see. Their status is computed from the full `state`, across all namespaces.
pub(super) fn list_for(
    state: &State,
    caller: &Caller,
    request: &pb::ListRoutesRequest,
) -> Result<pb::ListRoutesResponse, Status> {
    if request.preview.is_some() {
        // A preview requires permission to manage the settings, because they would apply to all namespaces.
        caller.require_in_scope(Action::ManageSettings).map_err(super::control::rejected)?;
        return list(state, request);
    }
    let mut response = list(state, request)?;
    response.routes.retain(|route| caller.sees(&route.service));
    response.warnings.retain(|warning| caller.sees(&warning.service));
    response.is_redirected &= !response.routes.is_empty();
    Ok(response)
}

fn list(state: &State, request: &pb::ListRoutesRequest) -> Result<pb::ListRoutesResponse, Status> {
    let cluster = state.cluster().ok_or_else(|| Status::unavailable("the cluster is not initialized"))?;
    let mut settings = cluster.settings.clone();
    if let Some(preview) = &request.preview {
        apply_http_settings(&mut settings, preview)?;
        let update =
            rswarm_control::admission::Request::UpdateSettings { version: None, settings: settings.clone() };
        rswarm_control::admission::admit(state, &update, state.cluster_time())
            .map_err(super::control::rejected)?;
    }
    let routed_services = http::routed_services_with(state, &settings);
    let (usable, _) = host_certificates::load_all(state);
    let inspector = RouteInspector::new(state, &settings, &routed_services, &usable, clock::now());
    let mut webhooks = inspector.webhooks().map(|(sync, route, problem)| pb::RouteStatus {
        address: format!(
            "{}{}",
            state.sync(sync).and_then(|it| it.webhook_host()).unwrap_or_default(),
            route.rule.path.path
        ),
        ..route_status(
            state,
            &format!("{sync} (sync webhook)"),
            &route,
            inspector.route_certificate(&route),
            problem,
        )
    });
    let web_ui = inspector.web_ui().map(|(route, problem)| pb::RouteStatus {
        http: false,
        is_restricted: true,
        ..route_status(state, "(web UI)", &route, inspector.route_certificate(&route), problem)
    });
    if let Some(probe) = &request.probe {
        if let Some(route) = webhooks.find(|it| it.address == format!("{}{}", probe.host, probe.path)) {
            return Ok(pb::ListRoutesResponse { routes: vec![route], ..Default::default() });
        }
        if http::ui::host(state) == Some(probe.host.as_str()) {
            return Ok(pb::ListRoutesResponse { routes: Vec::from_iter(web_ui), ..Default::default() });
        }
        return Ok(explain_routing(state, &inspector, probe));
    }
    let before = if request.preview.is_some() { http::routed_services(state) } else { Vec::new() };
    let mut warnings = settings_warnings(&before, &routed_services);
    let before = before.iter().flat_map(|routed| routed.routes.iter().map(|route| (routed.service, route)));
    let served: BTreeSet<_> = before.filter_map(|(service, route)| route_identity(service, route)).collect();
    let routes =
        routed_services.iter().flat_map(|routed| routed.routes.iter().map(|route| (routed.service, route)));
    let routes = routes.map(|(service, route)| pb::RouteStatus {
        is_new: request.preview.is_some()
            && route_identity(service, route).is_some_and(|it| !served.contains(&it)),
        ..route_status(
            state,
            &service.spec.name,
            route,
            inspector.route_certificate(route),
            inspector.route_problem(service, route),
        )
    });
    warnings.extend(cluster_warnings(state, &settings, &routed_services, request.preview.is_some()));
    let warnings = warnings.into_iter().map(|(service, text)| Warning { service, text }).collect();
    Ok(pb::ListRoutesResponse {
        routes: routes.chain(webhooks).chain(web_ui).collect(),
        warnings,
        is_redirected: false,
    })
}

/// Identifies a route by its service, router and rule. Returns `None` if the route is blocked.
fn route_identity<'a>(
    service: &'a Service,
    route: &'a Route,
) -> Option<(&'a str, Option<&'a str>, &'a rswarm_routes::Rule)> {
    let router = route.router.as_ref().map(|router| router.name.as_str());
    route.blocked_reason().is_none().then_some((&service.spec.name, router, &route.rule))
}

fn explain_routing(state: &State, inspector: &RouteInspector<'_>, probe: &Probe) -> pb::ListRoutesResponse {
    let headers = |name: &str| {
        let pairs = probe.headers.iter().filter_map(|header| header.split_once(':'));
        pairs
            .filter(|(known, _)| known.trim().eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim().into())
            .collect()
    };
    let get = Request::get(probe.is_tls, &probe.host, &probe.path);
    let peer = probe.client_ip.parse().unwrap_or(get.peer);
    let request = Request { query: &probe.query, method: &probe.method, peer, headers: &headers, ..get };
    let routes = inspector.explain_request(&request).map(|explanation| {
        let certificate = explanation.uses_tls.then(|| inspector.certificate_status(&probe.host));
        let mut route = explanation.route.clone();
        route.middlewares.retain(|it| {
            !(probe.is_tls && matches!(it, Middleware::Redirect { to, .. } if *to == Redirect::https()))
        });
        (
            route_status(state, &explanation.service.spec.name, &route, certificate, explanation.problem),
            explanation.is_redirected,
        )
    });
    let (route, is_redirected) = routes.unzip();
    pb::ListRoutesResponse {
        routes: Vec::from_iter(route),
        warnings: Vec::new(),
        is_redirected: is_redirected == Some(true),
    }
}

fn route_status(
    state: &State,
    service: &str,
    route: &Route,
    certificate: Option<CertificateStatus<'_>>,
    problem: Option<RouteProblem>,
) -> pb::RouteStatus {
    let certificate = certificate.map(|status| {
        let failure = status.order_record.and_then(|managed| managed.failure.as_ref());
        pb::route_status::Certificate {
            expires_at_ms: status
                .served_certificate
                .map_or(0, |served| served.validity.end.saturating_mul(1000)),
            renew_at_ms: status.renews_at().map_or(0, |at| at.0),
            is_ordered: status.order_record.is_some_and(|managed| managed.order.is_some()),
            is_internal: status
                .order_record
                .is_some_and(|managed| managed.issuer == Issuer::Internal.id(state)),
            failure: failure.map(|failure| failure.message.clone()).unwrap_or_default(),
            retry_at_ms: failure.map_or(0, |failure| failure.next_at().0),
        }
    });
    pb::RouteStatus {
        address: route.rule.to_string(),
        condition: route.router.as_ref().map(|router| router.condition_text.clone()).unwrap_or_default(),
        service: service.to_owned(),
        port: route.target.port.into(),
        http: route.entry_points.accept(false),
        https: route.entry_points.accept(true),
        steps: route.middlewares.iter().map(ToString::to_string).collect(),
        is_restricted: route.restricts_access() && !matches!(problem, Some(RouteProblem::Bypassed(_))),
        problem: problem.map(|problem| problem.to_string()).unwrap_or_default(),
        certificate,
        from_labels: route.router.is_some(),
        is_new: false,
    }
}
