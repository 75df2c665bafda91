//! Parses the certificates that gateways serve, which the control plane sees only as bytes.

use crate::clock;
use crate::identity::ca;
use anyhow::{Context as _, Result, ensure};
use rswarm_control::admission::Rejection;
use rswarm_control::model::ACME_LABEL;
use rswarm_control::report::route_status::ParsedCertificate;
use rswarm_control::rules::certificates;
use rswarm_control::state::{Change, State};

/// How far a CA's clock may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 60;

/// Returns the certificates that gateways can use, and the secret name and error of each unusable one.
pub fn load_all(state: &State) -> (Vec<ParsedCertificate>, Vec<(String, String)>) {
    let mut usable = Vec::new();
    let mut unusable = Vec::new();
    for file_object in state.file_objects().filter(|file_object| file_object.is_certificate()) {
        let Some(payload) = state.payload(file_object.current_version().1.payload) else { continue };
        let is_renewed = file_object.labels.contains_key(ACME_LABEL);
        // Checking a key pair is slow, so skip the check for certificates whose key the cluster generated itself.
        match parse(&file_object.name, &payload.bytes.0, is_renewed, !is_renewed) {
            Ok(certificate) => usable.push(certificate),
            Err(error) => unusable.push((file_object.name.clone(), format!("{error:#}"))),
        }
    }
    (usable, unusable)
}

/// Rejects changes that would store a certificate that gateways cannot use, or one for another namespace's host.
pub fn check(state: &State, changes: &[Change]) -> Result<(), Rejection> {
    for (name, bytes, is_renewed) in certificates::certificates_in_changes(state, changes) {
        let checked = parse(name, bytes, is_renewed, true).and_then(|certificate| {
            let now = clock::now().0 / 1000;
            ensure!(is_renewed || certificate.validity.end > now, "the certificate has expired");
            ensure!(
                is_renewed || certificate.validity.start <= now + CLOCK_SKEW_SECONDS,
                "the certificate is not valid yet"
            );
            Ok(())
        });
        checked.map_err(|error| {
            Rejection::Invalid(format!(
                "secret {name} is not a usable certificate: {error:#}; it must hold the certificate, its chain and its \
                 private key, as in `cat fullchain.pem key.pem`"
            ))
        })?;
    }
    let names = |bytes: &[u8]| parse("", bytes, false, false).into_iter().flat_map(|it| it.hosts).collect();
    rswarm_control::reconcile::namespaces::check_certificates(state, changes, &names)
}

fn parse(secret: &str, bytes: &[u8], is_renewed: bool, checks_key: bool) -> Result<ParsedCertificate> {
    let pem = str::from_utf8(bytes).ok().context("the data is not in PEM format")?;
    let hosts = rswarm_gateway::certificate_names(pem)?;
    if checks_key {
        rswarm_gateway::check_key_pair(pem)?;
    }
    Ok(ParsedCertificate { secret: secret.to_owned(), hosts, validity: ca::validity(pem)?, is_renewed })
}
