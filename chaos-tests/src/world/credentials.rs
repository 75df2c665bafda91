//! Certificates: which one each machine presents, which roots it trusts, and which connections that allows.
//!
//! A root is modeled as a name, and a signature as the name of the signing root. Peers verify each other only
//! during the handshake: an established connection stays open whatever happens to the certificates afterward.

use super::machine::{NodeMessage, Power};
use super::{Event, InjectedBug, MachineIndex, World};
use rswarm_control::level;
use rswarm_control::model::{Cluster, JoinTokens, SecretString};
use rswarm_control::reconcile::root_ca::{self, NextRoot};
use rswarm_control::{NodeId, Timestamp};
use std::ops::Range;
use std::time::Duration;

/// A connection between managers is reestablished after being idle for this long.
const IDLE_TIMEOUT: u64 = 3_000;
/// The delay before a node retries a failed certificate request.
const RETRY_DELAY: u64 = 1_000;
/// The minimum interval between a node's certificates, in case the leader's clock is ahead.
const RENEWAL_INTERVAL_MIN: u64 = 30_000;
/// How far certificates are backdated to tolerate clock skew, in seconds.
const BACKDATE: u64 = 3_600;

/// The certificate of a machine, and the roots that it trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Credentials {
    /// The certificate's serial number, unique within a run.
    pub serial: u64,
    /// The root that has signed the certificate.
    issuer: String,
    /// The root that cross-signed the issuer, if any.
    cross_signer: Option<String>,
    /// In seconds since the epoch.
    valid: Range<u64>,
    /// The roots whose certificates it accepts.
    trusted: Vec<String>,
}

/// The roots that the leader announces to its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Roots {
    trusted: Vec<String>,
    /// The digest of the root by which certificates are to be signed.
    wanted: Option<String>,
}

/// The purpose of a connection: each has its own rule for expired certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    /// From a manager to another, for the log.
    Log,
    /// From a node to the leader.
    Session,
    /// From a node to a manager that issues certificates.
    Renewal,
}

/// An open Raft connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct RaftConnection {
    /// The boot numbers of the daemons at its two ends when it was made.
    boots: (u64, u64),
    last_active_at: u64,
}

/// The digest by which nodes name a root.
fn digest(root: &str) -> String {
    format!("digest of {root}")
}

impl Roots {
    pub(super) fn of(cluster: &Cluster) -> Self {
        if cluster.level < level::CA_ROTATION {
            return Self::default();
        }
        let trusted = std::iter::once(cluster.ca_cert_pem.as_str()).chain(cluster.extra_trusted_roots());
        let signing_rotation = cluster.rotation.as_deref().filter(|rotation| rotation.signs);
        Self {
            trusted: trusted.map(str::to_owned).collect(),
            wanted: signing_rotation.map(|rotation| rotation.digest.clone()),
        }
    }
}

impl Credentials {
    /// A certificate that a manager of this cluster issues at `now`.
    pub(super) fn issue(serial: u64, cluster: &Cluster, now: u64) -> Self {
        let signer = cluster.signing_ca();
        let now = now / 1000;
        let trusted = std::iter::once(cluster.ca_cert_pem.as_str()).chain(cluster.extra_trusted_roots());
        Self {
            serial,
            issuer: signer.cert_pem.to_owned(),
            cross_signer: signer.cross_pem.map(str::to_owned),
            valid: now - BACKDATE..now + cluster.settings.cert_expiry.as_secs(),
            trusted: trusted.map(str::to_owned).collect(),
        }
    }

    fn has_expired(&self, now: u64) -> bool {
        self.valid.end <= now / 1000
    }

    /// Whether this machine accepts the certificate of `other`. A certificate that is not valid yet only shows
    /// that a clock is wrong.
    fn accepts(&self, other: &Self, now: u64, allow_expired: bool) -> bool {
        let is_trusted = self.trusted.contains(&other.issuer)
            || other.cross_signer.as_ref().is_some_and(|cross_signer| self.trusted.contains(cross_signer));
        is_trusted && (allow_expired || !other.has_expired(now))
    }
}

impl World {
    /// A root that is to replace the cluster's.
    pub(super) fn next_root(&mut self) -> Option<NextRoot> {
        let number = self.next_id();
        self.generate_root(&number.to_string())
    }

    /// A root with a name that no other root of this run may have.
    pub(super) fn generate_root(&self, name: &str) -> Option<NextRoot> {
        let replaces = self.log.committed_state.cluster()?.ca_cert_pem.clone();
        let cert_pem = format!("root {name}");
        let secret = |letter| SecretString(format!("{letter}{name}"));
        Some(NextRoot {
            digest: digest(&cert_pem),
            key_pem: secret("k"),
            cross_pem: replaces.clone(),
            join_tokens: JoinTokens { worker: secret("w"), manager: secret("m") },
            cert_pem,
            replaced_root: replaces,
        })
    }

    fn next_serial(&mut self) -> u64 {
        self.certificates += 1;
        self.certificates
    }

    /// Issues the first certificate of a machine that joins or bootstraps the cluster.
    pub(super) fn issue_first_certificate(&mut self, m: MachineIndex, issuer: MachineIndex) {
        let serial = self.next_serial();
        let now = self.wall_clock(issuer);
        let Some(cluster) = self.log.committed_state.cluster() else { return };
        self.machines[m].credentials = Some(Credentials::issue(serial, cluster, now));
    }

    /// Whether two machines that reach each other can make a connection: each must trust the other's
    /// certificate.
    pub(super) fn handshake(&self, from: MachineIndex, to: MachineIndex, line: ConnectionKind) -> bool {
        if from == to {
            return true;
        }
        let dialer = &self.machines[from];
        let listener = &self.machines[to];
        let frozen = dialer.frozen_dialer.as_ref().filter(|_| line == ConnectionKind::Log);
        let Some(caller) = frozen.or(dialer.credentials.as_ref()) else { return false };
        let Some(server_credentials) = listener.credentials.as_ref() else { return false };
        // An expired certificate still allows its own renewal and, between managers, the log: otherwise a
        // cluster that was off for longer than its certificates are valid would never recover.
        let allow_expired = line != ConnectionKind::Session
            && self.options.injected_bug != Some(InjectedBug::ExpiredIsShutOut);
        caller.accepts(server_credentials, self.wall_clock(from), allow_expired)
            && server_credentials.accepts(caller, self.wall_clock(to), allow_expired)
    }

    /// Whether a manager can send another one entries of the log, or ask for its vote.
    pub(super) fn can_replicate(&self, from: MachineIndex, to: MachineIndex) -> bool {
        let boots = (self.machines[from].boot, self.machines[to].boot);
        self.raft_connections.get(&(from, to)).is_some_and(|connection| connection.boots == boots)
            || self.handshake(from, to, ConnectionKind::Log)
    }

    /// Keeps the connections of a leader to its followers, as long as packets arrive.
    pub(super) fn maintain_connections(&mut self, leader: MachineIndex, group: &[MachineIndex]) {
        let mut raft_connections = std::mem::take(&mut self.raft_connections);
        for ((from, to), connection) in &mut raft_connections {
            if self.is_running(*from) && self.is_running(*to) && self.reach_each_other(*from, *to) {
                connection.last_active_at = self.now;
            }
        }
        raft_connections.retain(|(from, to), connection| {
            connection.boots == (self.machines[*from].boot, self.machines[*to].boot)
                && self.now - connection.last_active_at <= IDLE_TIMEOUT
        });
        for to in group.iter().copied().filter(|to| *to != leader) {
            let boots = (self.machines[leader].boot, self.machines[to].boot);
            raft_connections
                .entry((leader, to))
                .or_insert(RaftConnection { boots, last_active_at: self.now });
        }
        self.raft_connections = raft_connections;
    }

    /// Applies the leader's roots on a node, which reports its progress while a root is replaced.
    pub(super) fn apply_roots(&mut self, m: MachineIndex, roots: Roots) {
        let Some(credentials) = self.machines[m].credentials.as_mut() else { return };
        if roots.trusted.is_empty() {
            return;
        }
        let rotates = roots.trusted.len() > 1;
        credentials.trusted = roots.trusted;
        if credentials.trusted.first() == Some(&credentials.issuer) {
            credentials.cross_signer = None;
        }
        self.machines[m].agent.wanted_root = roots.wanted;
        if rotates {
            self.report_certificate(m);
            self.renew_if_wanted(m);
        }
    }

    fn renew_if_wanted(&mut self, m: MachineIndex) {
        let machine = &self.machines[m];
        let Some(credentials) = machine.credentials.as_ref() else { return };
        if machine.agent.wanted_root.as_ref().is_some_and(|root| *root != digest(&credentials.issuer)) {
            let boot = machine.boot;
            let delay = 5 + credentials.serial % 20;
            self.schedule(delay, Event::Renew { m, boot });
        }
    }

    fn report_certificate(&mut self, m: MachineIndex) {
        let Some(credentials) = self.machines[m].credentials.as_ref() else { return };
        let trusts = credentials.trusted.iter().map(|root| digest(root)).collect();
        let issuer = digest(&credentials.issuer);
        self.report_to_leader(m, NodeMessage::CertificateReport { trusts, issuer });
    }

    /// Requests a new certificate for a node, and retries until one is issued.
    pub(super) fn renew(&mut self, m: MachineIndex, boot: u64) {
        let machine = &self.machines[m];
        if machine.boot != boot || machine.power != Power::On || machine.agent.finished {
            return;
        }
        let Some(node) = machine.node else { return };
        let Some((leader, cluster)) = self.issuer_for(m, node) else {
            return self.schedule(RETRY_DELAY, Event::Renew { m, boot });
        };
        let serial = self.next_serial();
        let now = self.wall_clock(leader);
        let trusted = self.machines[m].credentials.take().map(|old| old.trusted);
        let mut new = Credentials::issue(serial, &cluster, now);
        new.trusted = trusted.unwrap_or(new.trusted);
        if new.trusted.first() == Some(&new.issuer) {
            new.cross_signer = None;
        }
        self.note(|| format!("m{m} has certificate {serial} of {}", new.issuer));
        self.machines[m].credentials = Some(new);
        self.report_certificate(m);
        self.schedule_renewal(m, RENEWAL_INTERVAL_MIN);
    }

    /// The leader and its signing key, if a node can reach the leader, directly or through another manager.
    fn issuer_for(&self, m: MachineIndex, node: NodeId) -> Option<(MachineIndex, std::sync::Arc<Cluster>)> {
        let leader = self.log.leader.filter(|leader| self.is_confirmed_leader(*leader, self.log.term))?;
        let can_call = |from: MachineIndex, to: MachineIndex| {
            self.is_running(to)
                && self.reach_each_other(from, to)
                && self.handshake(from, to, ConnectionKind::Renewal)
        };
        let mut known_managers = self.machines[m].agent.known_managers.iter().copied().chain([leader]);
        known_managers.find(|via| can_call(m, *via) && can_call(*via, leader))?;
        let state = &self.machines[leader].replica.as_ref()?.state;
        // Only nodes that are still members get a certificate.
        state.node(node)?;
        Some((leader, state.cluster()?.clone()))
    }

    /// Schedules the renewal of a certificate before it expires, but not sooner than `delay_min`.
    pub(super) fn schedule_renewal(&mut self, m: MachineIndex, delay_min: u64) {
        let machine = &self.machines[m];
        let Some(credentials) = machine.credentials.as_ref() else { return };
        let due = root_ca::time_until_renewal(
            &credentials.valid,
            credentials.serial % 1000,
            Timestamp(self.wall_clock(m)),
        );
        // A later renewal needs no event: by then the run has ended, or the whole cluster was powered off and its
        // daemons restart.
        if due < Duration::from_secs(3600) {
            let boot = machine.boot;
            let delay = u64::try_from(due.as_millis()).unwrap_or(delay_min).max(delay_min);
            self.schedule(delay, Event::Renew { m, boot });
        }
    }
}
