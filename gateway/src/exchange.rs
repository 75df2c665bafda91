//! One request and its answer: the search for the route, its middlewares in their order, and the service.

use crate::body::{Body, Broken, Holding, Patient, empty, reply};
use crate::counts::Tally;
use crate::forward::{self, Answered};
use crate::gateway::Gateway;
use crate::guests::Place;
use crate::headers;
use crate::log::Line;
use crate::origin::{self, Arrival, Origin};
use crate::silence::Activity;
use crate::upgrade::{self, Upgrade};
use crate::view::{Load, Service, View};
use crate::{compress, tunnel};
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, EXPECT, HOST, HeaderMap, HeaderValue, LOCATION, TRANSFER_ENCODING,
    UPGRADE, WWW_AUTHENTICATE,
};
use http::uri::{Authority, PathAndQuery};
use http::{Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use rswarm_routes::{
    AddressChange, BasicAuth, ForwardAuth, HeaderChanges, Middleware, Redirect, Route, Target, address,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

/// The client's side of a connection.
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    /// The port at which the client has arrived.
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    /// The host for which the client has got a certificate.
    pub(crate) server_name: Option<String>,
    pub(crate) activity: Arc<Activity>,
    /// The connection's place among all, which a tunnel keeps.
    pub(crate) place: Arc<Place>,
}

/// A request while middlewares change it.
struct Exchange<'a> {
    client: &'a Client,
    origin: Origin<'a>,
    service: &'a Service,
    view: &'a View,
    request: Request<Body>,
    path: String,
    /// The path and the query as the client sees them.
    rest: &'a str,
    answers: Vec<&'a HeaderChanges>,
    is_compressed: bool,
}

impl Client {
    fn arrival(&self) -> Arrival {
        Arrival { peer: self.address.ip(), port: self.port, is_tls: self.is_tls }
    }
}

impl Gateway {
    /// Answers a request, counts it, and writes it down if that is wanted.
    pub(crate) async fn account(&self, client: &Client, request: Request<Incoming>) -> Response<Body> {
        let begun = Instant::now();
        let view = self.view();
        let line = view.settings.log.then(|| {
            let address = origin::client(client.address.ip(), request.headers(), &view.settings);
            Line::new(address, &authority(&request).unwrap_or_default(), &request)
        });
        drop(view);
        let mut response = self.answer(client, request).await;
        let tally = response.extensions_mut().remove::<Arc<Tally>>();
        if let Some(tally) = &tally {
            tally.add(response.status(), begun.elapsed());
        }
        let Some(line) = line else { return response };
        let by = tally.as_ref().map(|tally| (tally.service.as_str(), tally.version));
        line.follow(response, by, begun, self.log.clone()).map(|body| body.boxed_unsync())
    }

    /// Answers a request. The answer contains the count of the service's version that gives it.
    async fn answer(&self, client: &Client, mut request: Request<Incoming>) -> Response<Body> {
        let Some(authority) = authority(&request).filter(|_| !upgrade::is_for_proxies(&request)) else {
            return reply(StatusCode::BAD_REQUEST, "the request names no host, or more than one");
        };
        if request.headers().contains_key(TRANSFER_ENCODING) && client.activity.names_length() {
            // Another server on the way may believe the other length, and see another request in the body.
            return reply(StatusCode::BAD_REQUEST, "the request names two lengths");
        }
        let asked =
            address::host(&authority).and_then(|host| Ok((host, address::path(request.uri().path())?)));
        let (host, path) = match asked {
            Ok(asked) => asked,
            Err(why) => return reply(StatusCode::BAD_REQUEST, &why.to_string()),
        };
        // Browsers use a connection for all hosts of its certificate, though some may have one of their own.
        let is_another = |name: &String| *name != host && !self.certificates.are_shared(name, &host);
        if client.server_name.as_ref().is_some_and(is_another) {
            return reply(StatusCode::MISDIRECTED_REQUEST, "this host has another certificate");
        }
        let view = self.view();
        if let Some(text) = view.answer(&host, &path) {
            return reply(StatusCode::OK, text);
        }
        let Some((service, route)) = view.find(client.is_tls, &host, &path) else {
            return reply(StatusCode::NOT_FOUND, "no service answers at this address");
        };
        let upgrade = Upgrade::take(&mut request);
        let rest = request.uri().path_and_query().map_or("/", PathAndQuery::as_str).to_owned();
        let origin = Origin::new(client.arrival(), &authority, request.headers(), &view.settings);
        let patience = self.patience.within;
        let mut request = request.map(|body| match body.is_end_stream() {
            true => empty(),
            false => Patient::new(body, patience).boxed_unsync(),
        });
        let head = request.headers_mut();
        headers::strip(head);
        headers::join_cookies(head);
        // The gateway has told the client to go on by asking for the body.
        head.remove(EXPECT);
        origin.introduce(head);
        let (answers, is_compressed) = (Vec::new(), false);
        let exchange = Exchange {
            client,
            origin,
            service,
            view: &view,
            request,
            path,
            rest: &rest,
            answers,
            is_compressed,
        };
        let mut response = exchange.run(self, route, upgrade).await.unwrap_or_else(|early| *early);
        if response.extensions().get::<Arc<Tally>>().is_none() {
            response.extensions_mut().insert(service.tally.clone());
        }
        response
    }
}

/// The host that a request is for, as the client has written it.
fn authority(request: &Request<Incoming>) -> Option<String> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let host = hosts.next().map(HeaderValue::to_str).transpose().ok()?;
    if hosts.next().is_some() {
        return None;
    }
    request.uri().authority().map(Authority::as_str).or(host).map(str::to_owned)
}

impl<'a> Exchange<'a> {
    /// Carries the request out. An error is an answer, too: that of a middleware.
    async fn run(
        mut self,
        gateway: &Gateway,
        route: &'a Route,
        upgrade: Option<Upgrade>,
    ) -> Result<Response<Body>, Box<Response<Body>>> {
        for middleware in &route.middlewares {
            if let Err(mut early) = self.pass(gateway, middleware).await {
                self.answers
                    .iter()
                    .for_each(|changes| headers::change(early.headers_mut(), &changes.response));
                return Err(early);
            }
        }
        let uri = self.request.uri();
        let rest = match (uri.path_and_query(), uri.query()) {
            (Some(rest), _) if rest.as_str().starts_with('/') && rest.path() == self.path => Ok(rest.clone()),
            (_, Some(query)) => format!("{}?{query}", self.path).parse::<PathAndQuery>(),
            (_, None) => self.path.parse(),
        };
        let rest = rest.map_err(|_| Box::new(reply(StatusCode::BAD_REQUEST, "the path is not valid")))?;
        forward::address(&mut self.request, route.target, self.origin.host, rest);
        if let Some(upgrade) = &upgrade {
            upgrade.ask(self.request.headers_mut(), [gateway.number(), gateway.number()]);
        }
        let token = route.cookie.as_ref().and_then(|name| headers::cookie(self.request.headers(), name));
        let usual = token.as_ref().and_then(|token| self.service.with_token(token));
        let sent = gateway.forward(self.service, route.target, usual, self.request).await;
        let Answered { mut response, task, load } =
            sent.map_err(|failure| Box::new(reply(failure.status(), "the service does not answer")))?;
        let mut response = if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let protocol = response.headers().get(UPGRADE).cloned();
            let (Some(upgrade), Some(protocol)) = (upgrade, protocol) else {
                return Err(Box::new(reply(
                    StatusCode::BAD_GATEWAY,
                    "the service answers in another protocol",
                )));
            };
            let task_side = hyper::upgrade::on(&mut response);
            let mut response = response.map(|_| empty());
            headers::strip(response.headers_mut());
            upgrade.accept(&mut response, protocol);
            // A connection of HTTP/2 is not idle as long as one of its streams is a tunnel.
            let busy = upgrade.is_stream.then(|| self.client.activity.begin());
            tunnel::open(upgrade.side, task_side, (load, self.client.place.clone(), busy));
            response
        } else {
            passed_on(response, load)
        };
        if let Some(name) = route.cookie.as_ref().filter(|_| token.is_none_or(|token| token != task.token()))
        {
            headers::give_cookie(response.headers_mut(), name, &task.token(), self.origin.is_tls);
        }
        response.extensions_mut().insert(task.tally);
        self.answers.iter().for_each(|changes| headers::change(response.headers_mut(), &changes.response));
        Ok(if self.is_compressed { compress::compress(response, &gateway.encoders) } else { response })
    }

    /// Lets the request pass a middleware.
    async fn pass(
        &mut self,
        gateway: &Gateway,
        middleware: &'a Middleware,
    ) -> Result<(), Box<Response<Body>>> {
        match middleware {
            Middleware::BasicAuth(auth) => self.check_password(gateway, auth).await,
            Middleware::ForwardAuth(auth) => self.ask(gateway, auth).await,
            Middleware::Redirect(redirect) => self.redirect(redirect),
            Middleware::Headers(changes) => {
                headers::change(self.request.headers_mut(), &changes.request);
                self.answers.push(changes);
                Ok(())
            }
            Middleware::Address(change) => {
                self.go_to(change);
                Ok(())
            }
            Middleware::Compress => {
                self.is_compressed = compress::is_understood(self.request.headers());
                Ok(())
            }
            Middleware::Missing(_) => Err(Box::new(reply(
                StatusCode::SERVICE_UNAVAILABLE,
                "a middleware of this address is missing",
            ))),
        }
    }

    async fn check_password(
        &mut self,
        gateway: &Gateway,
        auth: &BasicAuth,
    ) -> Result<(), Box<Response<Body>>> {
        let head = self.request.headers_mut();
        let Some(user) = gateway.passwords.user(head, auth).await else {
            let mut refused = reply(StatusCode::UNAUTHORIZED, "a name and a password are needed");
            let realm = format!("Basic realm=\"{}\"", auth.realm);
            headers::set(refused.headers_mut(), WWW_AUTHENTICATE.as_str(), &realm);
            return Err(Box::new(refused));
        };
        if auth.is_removed {
            head.remove(AUTHORIZATION);
        }
        if !auth.user_header.is_empty() {
            headers::set(head, &auth.user_header, &user);
        }
        Ok(())
    }

    fn redirect(&self, redirect: &Redirect) -> Result<(), Box<Response<Body>>> {
        let host = without_port(self.origin.host);
        let Some(target) = redirect.target(self.origin.scheme(), host, self.rest) else { return Ok(()) };
        let keeps_method = ![Method::GET, Method::HEAD].contains(self.request.method());
        let status = match (redirect.is_permanent(), keeps_method) {
            (true, false) => StatusCode::MOVED_PERMANENTLY,
            (true, true) => StatusCode::PERMANENT_REDIRECT,
            (false, false) => StatusCode::FOUND,
            (false, true) => StatusCode::TEMPORARY_REDIRECT,
        };
        let mut response = reply(status, "this is at another address");
        headers::set(response.headers_mut(), LOCATION.as_str(), &target);
        Err(Box::new(response))
    }

    fn go_to(&mut self, change: &AddressChange) {
        let (path, prefix) = change.apply(&self.path);
        self.path = path;
        if let Some(prefix) = prefix {
            headers::set(self.request.headers_mut(), "x-forwarded-prefix", &prefix);
        }
    }

    /// Asks another service whether the request gets through.
    async fn ask(&mut self, gateway: &Gateway, auth: &ForwardAuth) -> Result<(), Box<Response<Body>>> {
        let failed = || {
            Box::new(reply(
                StatusCode::BAD_GATEWAY,
                "the service that decides about requests does not answer",
            ))
        };
        let uri: Uri = auth.address.parse().map_err(|_| failed())?;
        let (Some(authority), Some(rest)) = (uri.authority(), uri.path_and_query()) else {
            return Err(failed());
        };
        let decides = self.view.near(self.service, authority.host()).ok_or_else(failed)?;
        let mut question = Request::new(empty());
        let head = question.headers_mut();
        for (name, value) in self.request.headers() {
            let is_asked = auth.request_headers.iter().any(|asked| asked.eq_ignore_ascii_case(name.as_str()));
            if is_asked || auth.request_headers.is_empty() || name.as_str().starts_with("x-forwarded-") {
                head.append(name, value.clone());
            }
        }
        head.remove(CONTENT_LENGTH);
        headers::set(head, "x-forwarded-method", self.request.method().as_str());
        headers::set(head, "x-forwarded-uri", self.rest);
        let target = Target { port: authority.port_u16().unwrap_or(80), ..Target::default() };
        forward::address(&mut question, target, authority.as_str(), rest.clone());
        let answered = gateway.forward(decides, target, None, question).await;
        let Answered { response, load, .. } = answered.map_err(|_| failed())?;
        if !response.status().is_success() {
            return Err(Box::new(passed_on(response, load)));
        }
        copy(response.headers(), self.request.headers_mut(), &auth.response_headers);
        Ok(())
    }
}

/// Copies these fields, and removes those that are not there. Otherwise clients could set them.
fn copy(from: &HeaderMap, into: &mut HeaderMap, names: &[String]) {
    for name in names {
        headers::set(into, name, from.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default());
    }
}

/// The answer of a task, which counts as its load until the client has it.
fn passed_on(mut response: Response<Incoming>, load: Load) -> Response<Body> {
    headers::strip(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    response.map(|body| Holding::new(body.map_err(|error| -> Broken { error.into() }), load).boxed_unsync())
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|c| c.is_ascii_digit()) => host,
        _ => authority,
    }
}
