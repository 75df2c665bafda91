//! The simulated user's HTTP changes: the ACME server, gateway settings, routes and imported certificates. One run
//! in eight includes them, with a separate random generator so that other runs are unaffected. In a quarter of
//! those, the user also has a DNS provider token and a wildcard route.

use super::acme::{AcmeServer, Certificate};
use super::orders::secret_of;
use super::rng::Rng;
use super::{Event, InjectedBug, Options, World};
use crate::invariants::has_gateway;
use rswarm_control::admission::{FileObjectSpec, NodeUpdate, Request};
use rswarm_control::model::{
    ACME_LABEL, Acme, AddressBlock, ContainerSpec, FileObjectKind, HTTP_LABEL, HttpRoute, Labels, NodeStatus,
    RedactedBytes, ServiceSpec, Settings,
};
use rswarm_control::rules::certificates::dns::SOLVER_LABEL;
use rswarm_control::{PayloadId, level};

/// The service that always has routes, unless the user has just removed it.
const FRONT_SERVICE: &str = "front";
/// Hosts that no service has at the beginning.
const EXTRA_HOSTS: [&str; 3] = ["old.test", "other.test", USER_MANAGED_HOST];
/// The host for which the user has a certificate that the cluster does not renew.
const USER_MANAGED_HOST: &str = "own.test";
/// The bytes of the token for the provider's API, and the secret's name.
const TOKEN: (&str, &str) = ("token for records", "dns");
/// The age and the total lifetime of an imported certificate, in days.
const IMPORTED_DAYS: (u64, u64) = (10, 90);

/// The CA, and the random generator for the user's changes.
pub(super) struct Http {
    rng: Rng,
    pub acme_server: AcmeServer,
    /// Whether the cluster can use the DNS-01 challenge.
    has_dns_provider: bool,
}

impl Http {
    /// The HTTP state of a run, if the run includes HTTP changes.
    pub(super) fn of(seed: u64, options: &Options) -> Option<Self> {
        let is_enabled = match options.injected_bug {
            None => options.operations && matches!(seed % 16, 5 | 13),
            Some(injected_bug) => {
                matches!(injected_bug, InjectedBug::OrdersAnew | InjectedBug::IgnoresPauses)
            }
        };
        let mut rng = Rng::new(seed ^ 0x0443_0080);
        let acme_server = AcmeServer::new(Rng::new(rng.next()));
        is_enabled.then_some(Self { rng, acme_server, has_dns_provider: seed % 32 == 21 })
    }
}

impl World {
    /// Makes the user's next change.
    pub(super) fn change_http(&mut self) {
        let Some(http) = self.http.as_mut() else { return };
        let delay = http.rng.between(300, 5_000);
        let mut rng = Rng::new(http.rng.next());
        if self.faults_stopped {
            return;
        }
        self.schedule(delay, Event::Http);
        if self.configure_acme() || self.create_front_service() || self.upload_dns_token() {
            return;
        }
        match rng.below(100) {
            0..=39 => self.change_settings(|settings| change_gateways(&mut rng, settings)),
            40..=54 => self.import_certificate(&mut rng),
            55..=59 => self.request(Request::RenewCertificates { hosts: vec!["front.test".into()] }, None),
            _ => self.change_routes(&mut rng),
        }
    }

    fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        let Some(cluster) = self.log.committed_state.cluster() else { return };
        let mut settings = cluster.settings.clone();
        change(&mut settings);
        self.request(Request::UpdateSettings { version: None, settings }, None);
    }

    /// Configures the ACME server if the cluster supports one and has none. `false` if there is nothing to do.
    fn configure_acme(&mut self) -> bool {
        let has_one =
            self.log.committed_state.cluster().is_none_or(|cluster| cluster.settings.acme.is_some());
        if has_one || self.log.committed_state.feature_level() < level::ACME_CERTIFICATES {
            return false;
        }
        let acme = Acme {
            email: "ann@front.test".into(),
            server: "https://ca.test/directory".into(),
            ..Acme::default()
        };
        self.change_settings(|settings| settings.acme = Some(acme));
        true
    }

    /// Creates the service with routes if there is none. `false` if there is nothing to do.
    fn create_front_service(&mut self) -> bool {
        let state = &self.log.committed_state;
        if state.feature_level() < level::HTTP_ROUTES || state.service_by_name(FRONT_SERVICE).is_some() {
            return false;
        }
        let mut spec = ServiceSpec::new(FRONT_SERVICE, 2, ContainerSpec::new("steady:0"));
        spec.endpoint.http = ["front.test", "front.test/api", "www.front.test"].map(route).into();
        if self.http.as_ref().is_some_and(|http| http.has_dns_provider) {
            spec.endpoint.http.push(route("*.front.test"));
        }
        self.request(Request::CreateService { spec, networks: Vec::new() }, None);
        true
    }

    /// Uploads the DNS provider token if one is needed. [`Self::import`] makes it a secret. `false` if there is nothing
    /// to do.
    fn upload_dns_token(&mut self) -> bool {
        let state = &self.log.committed_state;
        let (bytes, name) = TOKEN;
        let is_wanted = self.http.as_ref().is_some_and(|http| http.has_dns_provider)
            && state.feature_level() >= level::ACME_CERTIFICATES
            && state.file_object_by_name(FileObjectKind::Secret, name).is_none();
        if is_wanted {
            self.request(Request::AddPayload(RedactedBytes(bytes.as_bytes().into())), None);
        }
        is_wanted
    }

    /// Adds a certificate from elsewhere. [`Self::import`] makes it a secret.
    fn import_certificate(&mut self, rng: &mut Rng) {
        let host = rng.pick(&EXTRA_HOSTS).unwrap_or(USER_MANAGED_HOST);
        let (age, lifetime) = IMPORTED_DAYS;
        let from = (self.now / 1_000).saturating_sub(age * 86_400);
        let Some(http) = self.http.as_mut() else { return };
        let certificate = http.acme_server.certify(host, from, lifetime).to_string();
        self.request(Request::AddPayload(RedactedBytes(certificate.as_bytes().into())), None);
    }

    /// The follow-up request after uploading an imported certificate or the token; `None` for other payloads.
    pub(super) fn import(&self, payload: PayloadId) -> Option<Request> {
        let bytes = &self.log.committed_state.payload(payload)?.bytes.0;
        let (token, name) = TOKEN;
        if **bytes == *token.as_bytes() {
            let labels = Labels::from([(SOLVER_LABEL.to_owned(), "cloudflare".to_owned())]);
            let kind = FileObjectKind::Secret;
            let name = name.to_owned();
            let secret = FileObjectSpec { kind, name, labels, template: false, payload };
            return Some(Request::CreateFileObject(secret));
        }
        let certificate = Certificate::read(bytes)?;
        let mut secret = secret_of(&certificate.host, payload);
        if certificate.host == USER_MANAGED_HOST {
            secret.name = USER_MANAGED_HOST.into();
            secret.labels.remove(ACME_LABEL);
        }
        Some(Request::CreateFileObject(secret))
    }

    /// Gives a service another route, takes one away, or gives it one by labels.
    fn change_routes(&mut self, rng: &mut Rng) {
        let services: Vec<_> = self.log.committed_state.services().collect();
        let Some(service) = rng.pick(&services) else { return };
        let mut spec = service.spec.clone();
        let host = rng.pick(&EXTRA_HOSTS).unwrap_or(USER_MANAGED_HOST);
        match rng.below(4) {
            0 => drop(spec.endpoint.http.pop()),
            1 => {
                let port = "traefik.http.services.other.loadbalancer.server.port";
                spec.labels.insert("traefik.http.routers.other.rule".into(), format!("Host(`{host}`)"));
                spec.labels.insert(port.into(), "80".into());
            }
            _ => spec.endpoint.http.push(route(host)),
        }
        let service = spec.name.clone();
        self.request(Request::UpdateService { service, version: None, spec, networks: Vec::new() }, None);
    }

    /// After faults stop, ensures that the cluster has an ACME server, and a gateway that the server can reach.
    pub(super) fn ensure_acme_setup(&mut self) {
        if self.http.is_none() || !self.requests.is_empty() || self.configure_acme() {
            return;
        }
        let ready = || self.log.committed_state.nodes().filter(|node| node.status == NodeStatus::Ready);
        let node = ready().next().filter(|_| !ready().any(|node| has_gateway(node)));
        if let Some(node) = node.map(|node| node.id.to_string()) {
            let labels_add = Labels::from([(HTTP_LABEL.to_owned(), "true".to_owned())]);
            let update = NodeUpdate { node, labels_add, ..NodeUpdate::default() };
            self.request(Request::UpdateNode(update), None);
        }
    }
}

fn route(address: &str) -> HttpRoute {
    HttpRoute { address: address.to_owned(), port: HttpRoute::DEFAULT_PORT, options: Vec::new() }
}

fn change_gateways(rng: &mut Rng, settings: &mut Settings) {
    let gateways = &mut settings.gateways;
    match rng.below(3) {
        0 => settings.http_labels = !settings.http_labels,
        1 => gateways.log = !gateways.log,
        _ if gateways.trusted.is_empty() => gateways.trusted.extend("10.0.0.0/8".parse::<AddressBlock>()),
        _ => gateways.trusted.clear(),
    }
}
