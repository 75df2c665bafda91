//! The leader's ACME orders, in the same steps as the daemon. A step starts once the previous one is committed, so
//! that a new leader can resume; everything else is lost with the leadership.

use super::acme::{self, Certificate};
use super::certificate_checks::user_managed_hosts;
use super::leader::Ticket;
use super::machine::Power;
use super::{Event, InjectedBug, MachineIndex, World};
use crate::invariants::{self, has_gateway};
use rswarm_control::admission::{self, FileObjectSpec, Request, RequestResult};
use rswarm_control::model::{
    ACME_LABEL, CERTIFICATE_LABEL, ChallengeResponse, FileObject, FileObjectKind, HostCertificate,
    RedactedBytes,
};
use rswarm_control::rules::certificates::{self, ChallengeMethod, OrderError};
use rswarm_control::{Change, FileObjectId, PayloadId, Proposal, State, Timestamp};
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
    FetchChallenge { url: String },
    /// Ask the CA to validate the challenge, once the gateways have the response.
    Check { url: String, response: ChallengeResponse, since: u64, began_during_faults: bool },
    /// Ask the CA to validate the DNS record.
    CheckRecord { url: String },
    /// Fetch the certificate.
    Fetch { url: String },
    /// Store the certificate, whose payload has been uploaded.
    Store { payload: PayloadId, certificate: Certificate },
    /// Record the certificate in this secret.
    RecordCertificate { secret: FileObjectId, certificate: Certificate },
    /// Record a failure.
    Fail(OrderError),
    /// Forget a host that has no route.
    Forget,
}

/// The result of a step, with the next one.
enum StepResult {
    /// These changes are proposed. The next step begins when they are in the state.
    Wrote(Vec<Change>, Option<Step>),
    /// A request was sent to the CA.
    Requested(Step),
}

impl World {
    /// Starts the certificate work that is due on each leader.
    pub(super) fn check_certificates(&mut self) {
        self.schedule(POLL_INTERVAL, Event::Certificates);
        for m in 0..self.machines.len() {
            if self.is_running(m) {
                self.begin_orders(m);
            }
        }
    }

    fn begin_orders(&mut self, m: MachineIndex) {
        let clock = self.read_clock(m);
        let machine = &self.machines[m];
        let leadership = machine.leadership.as_ref().filter(|leadership| leadership.is_ready);
        let (Some(leadership), Some(replica)) = (leadership, machine.replica.as_ref()) else { return };
        let term = leadership.term;
        let state = replica.state.clone();
        let now = clock.proposal_time(&state);
        let ignores_backoff = self.options.injected_bug == Some(InjectedBug::IgnoresPauses);
        let due = certificates::due_work(
            &state,
            &user_managed_hosts(&state),
            if ignores_backoff { now.after(DAY) } else { now },
            Duration::ZERO,
        );
        let to_delete = due.hosts_to_delete.into_iter().map(|host| (host, Step::Forget));
        let new_orders = due.hosts_to_order.into_iter().map(|host| (host, Step::Begin));
        for (host, step) in imported(&state).into_iter().chain(to_delete).chain(new_orders) {
            let Some(leadership) = self.leadership(m, term) else { return };
            if leadership.orders.len() < CONCURRENCY_MAX && !leadership.orders.contains_key(&host) {
                leadership.orders.insert(host.clone(), step);
                self.schedule(1, Event::Order { m, term, host });
            }
        }
    }

    /// Takes the next step of the work on a host's certificate.
    pub(super) fn order(&mut self, m: MachineIndex, term: u64, host: String) {
        let clock = self.read_clock(m);
        let step = self.leadership(m, term).and_then(|leadership| leadership.orders.get(&host).cloned());
        let (Some(step), Some(replica)) = (step, self.machines[m].replica.as_ref()) else { return };
        let state = replica.state.clone();
        let at = clock.proposal_time(&state);
        let result = self.take_step(&state, term, at, &host, step);
        let http = self.http.as_ref();
        if let Some(message) = http.and_then(|http| http.acme_server.exceeded_limit(&host, self.now)) {
            self.fail(invariants::ACME_LIMITS_RESPECTED, message);
        }
        match result {
            Ok(StepResult::Requested(next)) => self.schedule_order_step(m, term, host, Some(next)),
            Ok(StepResult::Wrote(changes, next)) if changes.is_empty() => {
                self.schedule_order_step(m, term, host, next)
            }
            Ok(StepResult::Wrote(changes, next)) => {
                self.propose(m, Proposal { changes, proposed_at: at }, Ticket::Order { host, next });
            }
            Err(failure) => {
                self.note(|| format!("the order for {host} fails: {}", failure.message));
                self.schedule_order_step(m, term, host, Some(Step::Fail(failure)));
            }
        }
    }

    /// Continues once a step's changes have been applied, or have turned out to be stale.
    pub(super) fn order_written(
        &mut self,
        m: MachineIndex,
        term: u64,
        host: String,
        next: Option<Step>,
        is_stale: bool,
    ) {
        let step = self.leadership(m, term).and_then(|leadership| leadership.orders.get(&host).cloned());
        let next = match step {
            _ if !is_stale => next,
            Some(
                Step::Record(_)
                | Step::Place
                | Step::FetchChallenge { .. }
                | Step::Check { .. }
                | Step::RecordCertificate { .. },
            ) => {
                let message = "another leader has changed the order".into();
                Some(Step::Fail(OrderError { message, ..OrderError::default() }))
            }
            again => again,
        };
        self.schedule_order_step(m, term, host, next);
    }

    fn schedule_order_step(&mut self, m: MachineIndex, term: u64, host: String, next: Option<Step>) {
        let Some(delay) = self.http.as_mut().map(|http| http.acme_server.delay()) else { return };
        let Some(leadership) = self.leadership(m, term) else { return };
        match next {
            None => drop(leadership.orders.remove(&host)),
            Some(next) => {
                leadership.orders.insert(host.clone(), next);
                self.schedule(delay, Event::Order { m, term, host });
            }
        }
    }

    fn take_step(
        &mut self,
        state: &State,
        term: u64,
        at: Timestamp,
        host: &str,
        step: Step,
    ) -> Result<StepResult, OrderError> {
        let gateways = match &step {
            Step::Check { response, .. } => self.gateways(response),
            _ => Vec::new(),
        };
        let now = self.now;
        let faults_stopped = self.faults_stopped;
        let resumes = self.options.injected_bug != Some(InjectedBug::OrdersAnew);
        let record = state.certificate(host).map(|record| HostCertificate::clone(record));
        let record = record.unwrap_or_else(|| HostCertificate::new(host));
        let Some(http) = self.http.as_mut() else { return Err(OrderError::default()) };
        let acme_server = &mut http.acme_server;
        Ok(match step {
            Step::Begin => {
                let pending_order = record.order.filter(|order| resumes && !order.url.is_empty());
                match pending_order {
                    Some(pending_order) => {
                        StepResult::Requested(Step::FetchChallenge { url: pending_order.url })
                    }
                    None => {
                        let (changes, key) = add_payload(state, &acme_server.key(), at)?;
                        StepResult::Wrote(changes, Some(Step::Record(key)))
                    }
                }
            }
            Step::Record(key) => {
                StepResult::Wrote(vec![record.begin(key, at).into_change()], Some(Step::Place))
            }
            Step::Place => {
                let url = acme_server.place_order(host, term, now, at, faults_stopped)?;
                let accepted = record.accept(&url, Vec::new()).into_change();
                StepResult::Wrote(vec![accepted], Some(Step::FetchChallenge { url }))
            }
            Step::FetchChallenge { url } => {
                if acme_server.is_validated(&url, faults_stopped)? {
                    return Ok(StepResult::Requested(Step::Fetch { url }));
                }
                let by_tls = match certificates::challenge_method(state, host) {
                    Some(ChallengeMethod::Dns(_)) => {
                        acme_server.write_record(&url);
                        return Ok(StepResult::Requested(Step::CheckRecord { url }));
                    }
                    Some(method) => method == ChallengeMethod::Tls,
                    None => {
                        let message = "no DNS provider is configured for this domain".into();
                        return Err(OrderError { message, ..OrderError::default() });
                    }
                };
                let response = acme::challenge_response(host, &url, by_tls);
                let accepted = record.accept(&url, vec![response.clone()]).into_change();
                let check = Step::Check { url, response, since: now, began_during_faults: !faults_stopped };
                StepResult::Wrote(vec![accepted], Some(check))
            }
            Step::Check { url, response, since, began_during_faults } => {
                if now < since + PROPAGATION_TIMEOUT && gateways.contains(&false) {
                    return Ok(StepResult::Requested(Step::Check {
                        url,
                        response,
                        since,
                        began_during_faults,
                    }));
                }
                let validation = acme_server.check(&url, &gateways, faults_stopped);
                if began_during_faults && faults_stopped && gateways.contains(&false) {
                    acme_server.delayed_hosts.insert(host.to_owned());
                }
                validation?;
                StepResult::Requested(Step::Fetch { url })
            }
            Step::CheckRecord { url } => {
                acme_server.check_record(&url, faults_stopped)?;
                StepResult::Requested(Step::Fetch { url })
            }
            Step::Fetch { url } => {
                let certificate = acme_server.issue(&url, now)?;
                let (changes, payload) = add_payload(state, &certificate.to_string(), at)?;
                StepResult::Wrote(changes, Some(Step::Store { payload, certificate }))
            }
            Step::Store { payload, certificate } => {
                let (changes, secret) = store(state, &record, payload, at)?;
                StepResult::Wrote(changes, Some(Step::RecordCertificate { secret, certificate }))
            }
            Step::RecordCertificate { secret, certificate } => {
                let renew_at = certificates::renewal_time(host, &certificate.valid, None);
                let expires_at = Timestamp(certificate.valid.end * 1_000);
                StepResult::Wrote(vec![record.issue(secret, expires_at, renew_at, at).into_change()], None)
            }
            Step::Fail(failure) => StepResult::Wrote(
                vec![
                    record.with_failure(&failure, at).downgrade_to_level(state.feature_level()).into_change(),
                ],
                None,
            ),
            Step::Forget => match record.secret.filter(|secret| state.file_object(*secret).is_some()) {
                Some(secret) => {
                    let kind = FileObjectKind::Secret;
                    let file_object = secret.to_string();
                    let (changes, _) = admit(state, &Request::RemoveFileObject { kind, file_object }, at)?;
                    StepResult::Wrote(changes, Some(Step::Forget))
                }
                None => {
                    let HostCertificate { host, version, .. } = record;
                    StepResult::Wrote(vec![Change::SetCertificate { host, version, certificate: None }], None)
                }
            },
        })
    }

    /// For each gateway that the CA may contact, whether it has the challenge response.
    fn gateways(&self, response: &ChallengeResponse) -> Vec<bool> {
        let responses = self.machines.iter().filter_map(|machine| {
            let node = self.log.committed_state.node(machine.node?).filter(|node| has_gateway(node));
            let is_reachable = machine.power == Power::On
                && !machine.leaving
                // After faults stop, every gateway receives the challenge response in time.
                && (!self.faults_stopped || machine.agent.has_session());
            let table = machine.agent.table.as_ref();
            node.filter(|_| is_reachable)
                .map(|_| table.is_some_and(|table| table.challenge_responses.contains(response)))
        });
        responses.collect()
    }
}

/// The imported certificates that the cluster has yet to take over.
fn imported(state: &State) -> Vec<(String, Step)> {
    let of = |file_object: &Arc<FileObject>| {
        let host = file_object.labels.get(ACME_LABEL).filter(|host| state.certificate(host).is_none())?;
        let certificate = Certificate::of(state, file_object)?;
        Some((host.clone(), Step::RecordCertificate { secret: file_object.id, certificate }))
    };
    state.file_objects().filter_map(of).collect()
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

fn add_payload(state: &State, text: &str, at: Timestamp) -> Result<(Vec<Change>, PayloadId), OrderError> {
    match admit(state, &Request::AddPayload(RedactedBytes(text.as_bytes().into())), at)? {
        (changes, RequestResult::Payload(payload)) => Ok((changes, payload)),
        _ => Err(OrderError { message: "the payload was not added".into(), ..OrderError::default() }),
    }
}

/// Stores a certificate as a new version of its host's secret, or as a new secret.
fn store(
    state: &State,
    record: &HostCertificate,
    payload: PayloadId,
    at: Timestamp,
) -> Result<(Vec<Change>, FileObjectId), OrderError> {
    let secret = record.secret.and_then(|secret| state.file_object(secret));
    // A leader that was lost may have stored a certificate, and not recorded it.
    let is_of_host =
        |file_object: &&Arc<FileObject>| file_object.labels.get(ACME_LABEL) == Some(&record.host);
    let request = match secret.or_else(|| state.file_objects().find(is_of_host)) {
        Some(secret) => Request::UpdateFileObject {
            kind: FileObjectKind::Secret,
            file_object: secret.id.to_string(),
            version: None,
            labels: None,
            payload: Some(payload),
        },
        None => Request::CreateFileObject(secret_of(&record.host, payload)),
    };
    match admit(state, &request, at)? {
        (changes, RequestResult::FileObject(secret)) => Ok((changes, secret)),
        _ => Err(OrderError { message: "the secret was not stored".into(), ..OrderError::default() }),
    }
}

/// The secret with a host's certificate, which the cluster renews.
pub(super) fn secret_of(host: &str, payload: PayloadId) -> FileObjectSpec {
    let labels = [(CERTIFICATE_LABEL, ""), (ACME_LABEL, host)];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let name = certificates::secret_name(host);
    FileObjectSpec { kind: FileObjectKind::Secret, name, labels, template: false, payload }
}
