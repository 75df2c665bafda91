//! Certificates: which one each machine presents, which roots it trusts, and which connections that allows.
//!
//! A root is modeled as a name, and a signature as the name of the signing root. Peers verify each other only
//! during the handshake: an established connection stays open whatever happens to the certificates afterward.

use super::machine::{Power, Up};
use super::{Event, M, Planted, World};
use rswarm_control::level;
use rswarm_control::model::{Cluster, JoinTokens, SecretString};
use rswarm_control::root_ca::{self, NextRoot};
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
    voucher: Option<String>,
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
pub(super) enum Line {
    /// From a manager to another, for the log.
    Log,
    /// From a node to the leader.
    Session,
    /// From a node to a manager that issues certificates.
    Renewal,
}

/// An open Raft connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wire {
    /// The boot numbers of the daemons at its two ends when it was made.
    boots: (u64, u64),
    heard: u64,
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
        let wanted = cluster.rotation.as_deref().filter(|rotation| rotation.signs);
        Self {
            trusted: trusted.map(str::to_owned).collect(),
            wanted: wanted.map(|rotation| rotation.digest.clone()),
        }
    }
}

impl Credentials {
    /// A certificate that a manager of this cluster issues at `now`.
    pub(super) fn issue(serial: u64, cluster: &Cluster, now: u64) -> Self {
        let (signer, now) = (cluster.signing_ca(), now / 1000);
        let trusted = std::iter::once(cluster.ca_cert_pem.as_str()).chain(cluster.extra_trusted_roots());
        Self {
            serial,
            issuer: signer.cert_pem.to_owned(),
            voucher: signer.cross_pem.map(str::to_owned),
            valid: now - BACKDATE..now + cluster.settings.cert_expiry.as_secs(),
            trusted: trusted.map(str::to_owned).collect(),
        }
    }

    fn has_ended(&self, now: u64) -> bool {
        self.valid.end <= now / 1000
    }

    /// Whether this machine accepts the certificate of `other`. A certificate that is not valid yet only shows
    /// that a clock is wrong.
    fn takes(&self, other: &Self, now: u64, may_have_ended: bool) -> bool {
        let is_known = self.trusted.contains(&other.issuer)
            || other.voucher.as_ref().is_some_and(|voucher| self.trusted.contains(voucher));
        is_known && (may_have_ended || !other.has_ended(now))
    }
}

impl World {
    /// A root that is to replace the cluster's.
    pub(super) fn next_root(&mut self) -> Option<NextRoot> {
        let replaces = self.log.truth.cluster()?.ca_cert_pem.clone();
        let number = self.fresh();
        let (cert_pem, secret) =
            (format!("root {number}"), |letter| SecretString(format!("{letter}{number}")));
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
    pub(super) fn equip(&mut self, m: M, issuer: M) {
        let (serial, now) = (self.next_serial(), self.wall(issuer));
        let Some(cluster) = self.log.truth.cluster() else { return };
        self.machines[m].credentials = Some(Credentials::issue(serial, cluster, now));
    }

    /// Whether two machines that reach each other can make a connection: each must trust the other's
    /// certificate.
    pub(super) fn handshake(&self, from: M, to: M, line: Line) -> bool {
        if from == to {
            return true;
        }
        let (dialler, listener) = (&self.machines[from], &self.machines[to]);
        let frozen = dialler.frozen_dialer.as_ref().filter(|_| line == Line::Log);
        let Some(caller) = frozen.or(dialler.credentials.as_ref()) else { return false };
        let Some(called) = listener.credentials.as_ref() else { return false };
        // An expired certificate still allows its own renewal and, between managers, the log: otherwise a
        // cluster that was off for longer than its certificates are valid would never recover.
        let may_have_ended = line != Line::Session && self.options.planted != Some(Planted::ExpiredIsShutOut);
        caller.takes(called, self.wall(from), may_have_ended)
            && called.takes(caller, self.wall(to), may_have_ended)
    }

    /// Whether a manager can send another one entries of the log, or ask for its vote.
    pub(super) fn has_wire(&self, from: M, to: M) -> bool {
        let boots = (self.machines[from].boot, self.machines[to].boot);
        self.wires.get(&(from, to)).is_some_and(|wire| wire.boots == boots)
            || self.handshake(from, to, Line::Log)
    }

    /// Keeps the connections of a leader to its followers, as long as packets arrive.
    pub(super) fn keep_wires(&mut self, leader: M, group: &[M]) {
        let mut wires = std::mem::take(&mut self.wires);
        for ((from, to), wire) in &mut wires {
            if self.acts(*from) && self.acts(*to) && self.reach_each_other(*from, *to) {
                wire.heard = self.now;
            }
        }
        wires.retain(|(from, to), wire| {
            wire.boots == (self.machines[*from].boot, self.machines[*to].boot)
                && self.now - wire.heard <= IDLE_TIMEOUT
        });
        for to in group.iter().copied().filter(|to| *to != leader) {
            let boots = (self.machines[leader].boot, self.machines[to].boot);
            wires.entry((leader, to)).or_insert(Wire { boots, heard: self.now });
        }
        self.wires = wires;
    }

    /// Applies the leader's roots on a node, which reports its progress while a root is replaced.
    pub(super) fn follow_roots(&mut self, m: M, roots: Roots) {
        let Some(own) = self.machines[m].credentials.as_mut() else { return };
        if roots.trusted.is_empty() {
            return;
        }
        let rotates = roots.trusted.len() > 1;
        own.trusted = roots.trusted;
        if own.trusted.first() == Some(&own.issuer) {
            own.voucher = None;
        }
        self.machines[m].agent.wanted_root = roots.wanted;
        if rotates {
            self.report_certificate(m);
            self.renew_if_wanted(m);
        }
    }

    fn renew_if_wanted(&mut self, m: M) {
        let machine = &self.machines[m];
        let Some(own) = machine.credentials.as_ref() else { return };
        if machine.agent.wanted_root.as_ref().is_some_and(|wanted| *wanted != digest(&own.issuer)) {
            let (boot, delay) = (machine.boot, 5 + own.serial % 20);
            self.after(delay, Event::Renew { m, boot });
        }
    }

    fn report_certificate(&mut self, m: M) {
        let Some(own) = self.machines[m].credentials.as_ref() else { return };
        let (trusts, issuer) = (own.trusted.iter().map(|root| digest(root)).collect(), digest(&own.issuer));
        self.report_to_leader(m, Up::Papers { trusts, issuer });
    }

    /// Lets a node ask for a new certificate, repeatedly until it gets one.
    pub(super) fn renew(&mut self, m: M, boot: u64) {
        let machine = &self.machines[m];
        if machine.boot != boot || machine.power != Power::On || machine.agent.finished {
            return;
        }
        let Some(node) = machine.node else { return };
        let Some((leader, cluster)) = self.issuer_for(m, node) else {
            return self.after(RETRY_DELAY, Event::Renew { m, boot });
        };
        let (serial, now) = (self.next_serial(), self.wall(leader));
        let trusted = self.machines[m].credentials.take().map(|old| old.trusted);
        let mut new = Credentials::issue(serial, &cluster, now);
        new.trusted = trusted.unwrap_or(new.trusted);
        if new.trusted.first() == Some(&new.issuer) {
            new.voucher = None;
        }
        self.note(|| format!("m{m} has certificate {serial} of {}", new.issuer));
        self.machines[m].credentials = Some(new);
        self.report_certificate(m);
        self.renew_in_time(m, RENEWAL_INTERVAL_MIN);
    }

    /// The leader and its signing key, if a node can reach the leader, directly or through another manager.
    fn issuer_for(&self, m: M, node: NodeId) -> Option<(M, std::sync::Arc<Cluster>)> {
        let leader = self.log.leader.filter(|leader| self.leads_for_certain(*leader, self.log.term))?;
        let calls = |from: M, to: M| {
            self.acts(to) && self.reach_each_other(from, to) && self.handshake(from, to, Line::Renewal)
        };
        let mut known = self.machines[m].agent.known.iter().copied().chain([leader]);
        known.find(|via| calls(m, *via) && calls(*via, leader))?;
        let state = &self.machines[leader].replica.as_ref()?.state;
        // Only nodes that are still members get a certificate.
        state.node(node)?;
        Some((leader, state.cluster()?.clone()))
    }

    /// Schedules the renewal of a certificate before it expires, but not sooner than `soonest`.
    pub(super) fn renew_in_time(&mut self, m: M, soonest: u64) {
        let machine = &self.machines[m];
        let Some(own) = machine.credentials.as_ref() else { return };
        let due = root_ca::time_until_renewal(&own.valid, own.serial % 1000, Timestamp(self.wall(m)));
        // A later renewal needs no event: by then the run has ended, or the whole cluster was powered off and its
        // daemons restart.
        if due < Duration::from_secs(3600) {
            let (boot, delay) =
                (machine.boot, u64::try_from(due.as_millis()).unwrap_or(soonest).max(soonest));
            self.after(delay, Event::Renew { m, boot });
        }
    }
}
