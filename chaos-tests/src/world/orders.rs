//! The leader's ACME orders, in the same steps as the daemon. A step starts once the previous one is committed, so
//! that a new leader can resume; everything else is lost with the leadership.

use super::acme::{self, Certificate};
use super::certified::brought;
use super::leader::Ticket;
use super::machine::Power;
use super::{Event, M, Planted, World};
use crate::invariants::{self, has_gateway};
use rswarm_control::admission::{self, ContentSpec, Request, RequestResult};
use rswarm_control::certificates::{self, ChallengeMethod, OrderError};
use rswarm_control::model::{
    ACME_LABEL, CERTIFICATE_LABEL, ChallengeResponse, Content, ContentKind, HostCertificate, RedactedBytes,
};
use rswarm_control::{Change, ContentId, PayloadId, Proposal, State, Timestamp};
use std::sync::Arc;
use std::time::Duration;

/// How often leaders check for certificates that are due.
const POLL_INTERVAL: u64 = 500;
/// The maximum number of concurrent orders per leader.
const CONCURRENCY_MAX: usize = 10;
/// How long a leader waits for the challenge response to reach the gateways.
const PROPAGATION_TIMEOUT: u64 = 5_000;
const DAY: Duration = Duration::from_secs(86_400);

/// The next step of the work on a host's certificate.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Resume the recorded order, or generate a key for a new one.
    Begin,
    /// Record an order with this key.
    Record(PayloadId),
    /// Place the order.
    Place,
    /// Fetch the challenge for the host.
    Prove { url: String },
    /// Ask the CA to validate the challenge, once the gateways have the response.
    Check { url: String, answer: ChallengeResponse, since: u64 },
    /// Ask the CA to validate the DNS record.
    CheckRecord { url: String },
    /// Fetch the certificate.
    Fetch { url: String },
    /// Store the certificate, whose payload has been uploaded.
    Store { payload: PayloadId, certificate: Certificate },
    /// Record the certificate in this secret.
    Keep { secret: ContentId, certificate: Certificate },
    /// Record a failure.
    Fail(OrderError),
    /// Forget a host that has no route.
    Forget,
}

/// The result of a step, with the next one.
enum Taken {
    /// These changes are proposed. The next step begins when they are in the state.
    Wrote(Vec<Change>, Option<Step>),
    /// A request was sent to the CA.
    Requested(Step),
}

impl World {
    /// Lets leaders begin the work that is due.
    pub(super) fn check_certificates(&mut self) {
        self.after(POLL_INTERVAL, Event::Certificates);
        for m in 0..self.machines.len() {
            if self.acts(m) {
                self.begin_orders(m);
            }
        }
    }

    fn begin_orders(&mut self, m: M) {
        let clock = self.reading(m);
        let machine = &self.machines[m];
        let leadership = machine.leadership.as_ref().filter(|leadership| leadership.seated);
        let (Some(leadership), Some(replica)) = (leadership, machine.replica.as_ref()) else { return };
        let (term, state) = (leadership.term, replica.state.clone());
        let now = clock.after(&state);
        let hurries = self.options.planted == Some(Planted::IgnoresPauses);
        let due = certificates::due_work(
            &state,
            &brought(&state),
            if hurries { now.after(DAY) } else { now },
            Duration::ZERO,
        );
        let gone = due.hosts_to_delete.into_iter().map(|host| (host, Step::Forget));
        let begun = due.hosts_to_order.into_iter().map(|host| (host, Step::Begin));
        for (host, step) in imported(&state).into_iter().chain(gone).chain(begun) {
            let Some(leadership) = self.leadership(m, term) else { return };
            if leadership.orders.len() < CONCURRENCY_MAX && !leadership.orders.contains_key(&host) {
                leadership.orders.insert(host.clone(), step);
                self.after(1, Event::Order { m, term, host });
            }
        }
    }

    /// Takes the next step of the work on a host's certificate.
    pub(super) fn order(&mut self, m: M, term: u64, host: String) {
        let clock = self.reading(m);
        let step = self.leadership(m, term).and_then(|leadership| leadership.orders.get(&host).cloned());
        let (Some(step), Some(replica)) = (step, self.machines[m].replica.as_ref()) else { return };
        let state = replica.state.clone();
        let at = clock.after(&state);
        let taken = self.take_step(&state, at, &host, step);
        let http = self.http.as_ref();
        if let Some(message) = http.and_then(|http| http.acme_server.exceeded(&host, self.now)) {
            self.fail(invariants::AUTHORITY_IS_SPARED, message);
        }
        match taken {
            Ok(Taken::Requested(next)) => self.follow(m, term, host, Some(next)),
            Ok(Taken::Wrote(changes, next)) if changes.is_empty() => self.follow(m, term, host, next),
            Ok(Taken::Wrote(changes, next)) => {
                self.propose(m, Proposal { changes, proposed_at: at }, Ticket::Order { host, next });
            }
            Err(failure) => {
                self.note(|| format!("the order for {host} fails: {}", failure.message));
                self.follow(m, term, host, Some(Step::Fail(failure)));
            }
        }
    }

    /// Continues once a step's changes have been applied, or have turned out to be stale.
    pub(super) fn order_written(
        &mut self,
        m: M,
        term: u64,
        host: String,
        next: Option<Step>,
        is_stale: bool,
    ) {
        let step = self.leadership(m, term).and_then(|leadership| leadership.orders.get(&host).cloned());
        let next = match step {
            _ if !is_stale => next,
            Some(
                Step::Record(_) | Step::Place | Step::Prove { .. } | Step::Check { .. } | Step::Keep { .. },
            ) => {
                let message = "another leader has changed the order".into();
                Some(Step::Fail(OrderError { message, ..OrderError::default() }))
            }
            again => again,
        };
        self.follow(m, term, host, next);
    }

    fn follow(&mut self, m: M, term: u64, host: String, next: Option<Step>) {
        let Some(delay) = self.http.as_mut().map(|http| http.acme_server.delay()) else { return };
        let Some(leadership) = self.leadership(m, term) else { return };
        match next {
            None => drop(leadership.orders.remove(&host)),
            Some(next) => {
                leadership.orders.insert(host.clone(), next);
                self.after(delay, Event::Order { m, term, host });
            }
        }
    }

    fn take_step(
        &mut self,
        state: &State,
        at: Timestamp,
        host: &str,
        step: Step,
    ) -> Result<Taken, OrderError> {
        let gateways = match &step {
            Step::Check { answer: response, .. } => self.gateways(response),
            _ => Vec::new(),
        };
        let (now, calm) = (self.now, self.quiet);
        let goes_on = self.options.planted != Some(Planted::OrdersAnew);
        let known = state.certificate(host).map(|known| HostCertificate::clone(known));
        let known = known.unwrap_or_else(|| HostCertificate::new(host));
        let Some(http) = self.http.as_mut() else { return Err(OrderError::default()) };
        let acme_server = &mut http.acme_server;
        Ok(match step {
            Step::Begin => {
                let begun = known.order.filter(|order| goes_on && !order.url.is_empty());
                match begun {
                    Some(begun) => Taken::Requested(Step::Prove { url: begun.url }),
                    None => {
                        let (changes, key) = add(state, &acme_server.key(), at)?;
                        Taken::Wrote(changes, Some(Step::Record(key)))
                    }
                }
            }
            Step::Record(key) => Taken::Wrote(vec![known.begin(key, at).into_change()], Some(Step::Place)),
            Step::Place => {
                let url = acme_server.place(host, now, calm)?;
                let accepted = known.accept(&url, Vec::new()).into_change();
                Taken::Wrote(vec![accepted], Some(Step::Prove { url }))
            }
            Step::Prove { url } => {
                if acme_server.is_proven(&url, calm)? {
                    return Ok(Taken::Requested(Step::Fetch { url }));
                }
                let by_tls = match certificates::challenge_method(state, host) {
                    Some(ChallengeMethod::Dns(_)) => {
                        acme_server.write_record(&url);
                        return Ok(Taken::Requested(Step::CheckRecord { url }));
                    }
                    Some(proof) => proof == ChallengeMethod::Tls,
                    None => {
                        let message = "nobody writes records for this domain".into();
                        return Err(OrderError { message, ..OrderError::default() });
                    }
                };
                let response = acme::answer(host, &url, by_tls);
                let accepted = known.accept(&url, vec![response.clone()]).into_change();
                Taken::Wrote(vec![accepted], Some(Step::Check { url, answer: response, since: now }))
            }
            Step::Check { url, answer: response, since } => {
                if now < since + PROPAGATION_TIMEOUT && gateways.contains(&false) {
                    return Ok(Taken::Requested(Step::Check { url, answer: response, since }));
                }
                acme_server.check(&url, &gateways, calm)?;
                Taken::Requested(Step::Fetch { url })
            }
            Step::CheckRecord { url } => {
                acme_server.check_record(&url, calm)?;
                Taken::Requested(Step::Fetch { url })
            }
            Step::Fetch { url } => {
                let certificate = acme_server.issue(&url, now)?;
                let (changes, payload) = add(state, &certificate.to_string(), at)?;
                Taken::Wrote(changes, Some(Step::Store { payload, certificate }))
            }
            Step::Store { payload, certificate } => {
                let (changes, secret) = store(state, &known, payload, at)?;
                Taken::Wrote(changes, Some(Step::Keep { secret, certificate }))
            }
            Step::Keep { secret, certificate } => {
                let renew_at = certificates::renewal_time(host, &certificate.valid, None);
                let expires_at = Timestamp(certificate.valid.end * 1_000);
                Taken::Wrote(vec![known.issue(secret, expires_at, renew_at, at).into_change()], None)
            }
            Step::Fail(failure) => Taken::Wrote(
                vec![
                    known.with_failure(&failure, at).downgrade_to_level(state.feature_level()).into_change(),
                ],
                None,
            ),
            Step::Forget => match known.secret.filter(|secret| state.content(*secret).is_some()) {
                Some(secret) => {
                    let (kind, content) = (ContentKind::Secret, secret.to_string());
                    let (changes, _) = admit(state, &Request::RemoveContent { kind, content }, at)?;
                    Taken::Wrote(changes, Some(Step::Forget))
                }
                None => {
                    let HostCertificate { host, version, .. } = known;
                    Taken::Wrote(vec![Change::SetCertificate { host, version, certificate: None }], None)
                }
            },
        })
    }

    /// For each gateway that the CA may contact, whether it has the challenge response.
    fn gateways(&self, response: &ChallengeResponse) -> Vec<bool> {
        let answers = self.machines.iter().filter_map(|machine| {
            let node = self.log.truth.node(machine.node?).filter(|node| has_gateway(node));
            let is_asked = machine.power == Power::On
                && !machine.leaving
                // After faults stop, every gateway receives the challenge response in time.
                && (!self.quiet || machine.agent.has_session());
            let table = machine.agent.table.as_ref();
            node.filter(|_| is_asked)
                .map(|_| table.is_some_and(|table| table.challenge_responses.contains(response)))
        });
        answers.collect()
    }
}

/// The imported certificates that the cluster has yet to take over.
fn imported(state: &State) -> Vec<(String, Step)> {
    let of = |content: &Arc<Content>| {
        let host = content.labels.get(ACME_LABEL).filter(|host| state.certificate(host).is_none())?;
        let certificate = Certificate::of(state, content)?;
        Some((host.clone(), Step::Keep { secret: content.id, certificate }))
    };
    state.contents().filter_map(of).collect()
}

fn admit(
    state: &State,
    request: &Request,
    at: Timestamp,
) -> Result<(Vec<Change>, RequestResult), OrderError> {
    let rejected = |rejected: admission::Rejection| OrderError {
        message: rejected.to_string(),
        ..OrderError::default()
    };
    admission::admit(state, request, at).map_err(rejected)
}

fn add(state: &State, text: &str, at: Timestamp) -> Result<(Vec<Change>, PayloadId), OrderError> {
    match admit(state, &Request::AddPayload(RedactedBytes(text.as_bytes().into())), at)? {
        (changes, RequestResult::Payload(payload)) => Ok((changes, payload)),
        _ => Err(OrderError { message: "no bytes were added".into(), ..OrderError::default() }),
    }
}

/// Stores a certificate as a new version of its host's secret, or as a new secret.
fn store(
    state: &State,
    known: &HostCertificate,
    payload: PayloadId,
    at: Timestamp,
) -> Result<(Vec<Change>, ContentId), OrderError> {
    let secret = known.secret.and_then(|secret| state.content(secret));
    // A leader that was lost may have stored a certificate, and not recorded it.
    let is_of_host = |content: &&Arc<Content>| content.labels.get(ACME_LABEL) == Some(&known.host);
    let request = match secret.or_else(|| state.contents().find(is_of_host)) {
        Some(secret) => Request::UpdateContent {
            kind: ContentKind::Secret,
            content: secret.id.to_string(),
            version: None,
            labels: None,
            payload: Some(payload),
        },
        None => Request::CreateContent(secret_of(&known.host, payload)),
    };
    match admit(state, &request, at)? {
        (changes, RequestResult::Content(secret)) => Ok((changes, secret)),
        _ => Err(OrderError { message: "nothing was stored".into(), ..OrderError::default() }),
    }
}

/// The secret with a host's certificate, which the cluster renews.
pub(super) fn secret_of(host: &str, payload: PayloadId) -> ContentSpec {
    let labels = [(CERTIFICATE_LABEL, ""), (ACME_LABEL, host)];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let name = certificates::secret_name(host);
    ContentSpec { kind: ContentKind::Secret, name, labels, template: false, payload }
}
