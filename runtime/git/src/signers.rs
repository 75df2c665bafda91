//! Verifies SSH signatures (OpenSSH's PROTOCOL.sshsig) against an `allowed_signers` file of ssh-keygen(1).

use crate::wire::{put, take};
use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use jiff::{Timestamp, civil::DateTime, tz::Offset};
use ring::digest::{SHA256, SHA512, digest};
use ring::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey};
use std::ops::RangeInclusive;

const ED25519: &[u8] = b"ssh-ed25519";
const P256: &[u8] = b"ecdsa-sha2-nistp256";
const P384: &[u8] = b"ecdsa-sha2-nistp384";
const RSA: &[u8] = b"ssh-rsa";
const FIDO_ED25519: &[u8] = b"sk-ssh-ed25519@openssh.com";
const FIDO_P256: &[u8] = b"sk-ecdsa-sha2-nistp256@openssh.com";
const KEY_TYPES: [&[u8]; 6] = [ED25519, P256, P384, RSA, FIDO_ED25519, FIDO_P256];

/// The keys that may sign commits and tags.
#[derive(Debug)]
pub struct AllowedSigners(Vec<Signer>);

#[derive(Debug)]
struct Signer {
    key: Vec<u8>,
    validity: RangeInclusive<Timestamp>,
}

impl AllowedSigners {
    /// Parses a file, which must have at least one key for git.
    pub fn parse(text: &str) -> Result<Self> {
        let mut signers = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                signers.extend(parse_line(line).with_context(|| format!("allowed signers, line {number}"))?);
            }
        }
        ensure!(!signers.is_empty(), "the allowed signers file has no key for the namespace `git`");
        Ok(Self(signers))
    }

    pub(crate) fn verify(&self, armored: &[u8], message: &[u8]) -> Result<()> {
        const INVALID: &str = "the signature is invalid";
        let body = armored.trim_ascii().strip_prefix(b"-----BEGIN SSH SIGNATURE-----");
        let body = body.context("only SSH signatures are supported; for a merge on GitHub, sign a tag")?;
        let mut body = body.strip_suffix(b"-----END SSH SIGNATURE-----").context(INVALID)?.to_vec();
        body.retain(|byte| !byte.is_ascii_whitespace());
        let decoded = BASE64_STANDARD.decode(body).context(INVALID)?;
        let mut fields = decoded.strip_prefix(b"SSHSIG\0\0\0\x01").context(INVALID)?;
        let [key, _namespace, _reserved, hash, signature] = take(&mut fields).context(INVALID)?;

        let name = format!("SHA256:{}", BASE64_STANDARD_NO_PAD.encode(digest(&SHA256, key)));
        let mut signers = self.0.iter().filter(|signer| signer.key == key).peekable();
        ensure!(signers.peek().is_some(), "the signing key {name} is not an allowed signer");
        // Check the key's validity at the current time. Git uses the commit's date, which the holder of an expired key
        // could backdate.
        let is_current = signers.any(|signer| signer.validity.contains(&Timestamp::now()));
        ensure!(is_current, "the signing key {name} has expired or is not valid yet");

        let algorithm = match hash {
            b"sha256" => &SHA256,
            b"sha512" => &SHA512,
            _ => bail!(INVALID),
        };
        let mut signed = b"SSHSIG".to_vec();
        put(&mut signed, &[b"git", b"", hash, digest(algorithm, message).as_ref()]);
        verify_signature(key, signature, signed).context(INVALID)
    }
}

/// Parses a line of `allowed_signers`. Returns `None` if the key's `namespaces` option excludes `git`.
fn parse_line(line: &str) -> Result<Option<Signer>> {
    let is_type = |field: &str| KEY_TYPES.contains(&field.as_bytes());
    let (options, kind, key) = match split_unquoted(line, &[' ', '\t'])[..] {
        [_, kind, key, ..] if is_type(kind) => ("", kind, key),
        [_, options, kind, key, ..] if is_type(kind) => (options, kind, key),
        _ => bail!("expected `EMAIL [OPTIONS] KEY-TYPE KEY`, with an Ed25519, RSA, P-256 or P-384 key"),
    };
    let key = BASE64_STANDARD.decode(key).ok().filter(|key| take(&mut &key[..]) == Some([kind.as_bytes()]));
    let mut after = Timestamp::MIN;
    let mut before = Timestamp::MAX;
    for option in split_unquoted(options, &[',']) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        match (name.to_ascii_lowercase().as_str(), value.trim_matches('"')) {
            ("namespaces", "*") => {}
            ("namespaces", list) if list.contains(['*', '?', '!']) => {
                bail!("wildcards and negation are not supported; list namespaces without patterns")
            }
            ("namespaces", list) if list.split(',').any(|name| name == "git") => {}
            ("namespaces", _) => return Ok(None),
            ("valid-after", time) => after = parse_time(time)?,
            ("valid-before", time) => before = parse_time(time)?,
            _ => bail!("the option `{}` is not supported", name.escape_debug()),
        }
    }
    Ok(Some(Signer { key: key.context("the key is invalid")?, validity: after..=before }))
}

fn split_unquoted<'a>(text: &'a str, separators: &[char]) -> Vec<&'a str> {
    let mut is_quoted = false;
    let fields = text.split(|c: char| {
        is_quoted ^= c == '"';
        !is_quoted && separators.contains(&c)
    });
    fields.filter(|field| !field.is_empty()).collect()
}

/// Parses a `valid-after` or `valid-before` time, always as UTC so that all managers agree.
fn parse_time(text: &str) -> Result<Timestamp> {
    let time = DateTime::strptime("%Y%m%d%H%M%S", format!("{:0<14}", text.trim_end_matches('Z')));
    time.and_then(|time| Offset::UTC.to_timestamp(time)).ok().context("expected a time as YYYYMMDD[HHMM[SS]]")
}

fn verify_signature(mut key: &[u8], mut rest: &[u8], mut message: Vec<u8>) -> Option<()> {
    let [kind] = take(&mut key)?;
    let [algorithm, mut signature] = take(&mut rest)?;
    if kind == RSA {
        let [e, n] = take(&mut key)?.map(magnitude);
        let parameters = match algorithm {
            b"rsa-sha2-256" => &algorithms::RSA_PKCS1_2048_8192_SHA256,
            b"rsa-sha2-512" => &algorithms::RSA_PKCS1_2048_8192_SHA512,
            _ => return None,
        };
        return RsaPublicKeyComponents { n, e }.verify(parameters, &message, &pad(signature, n.len())).ok();
    }
    let mut ecdsa = |algorithm: &'static algorithms::EcdsaVerificationAlgorithm, width| {
        let [_curve, point] = take(&mut key)?;
        let scalars = take::<2>(&mut signature)?;
        Some((UnparsedPublicKey::new(algorithm, point), scalars.map(|it| pad(magnitude(it), width)).concat()))
    };
    let (public, signature) = match kind {
        _ if kind != algorithm => return None,
        P256 | FIDO_P256 => ecdsa(&algorithms::ECDSA_P256_SHA256_FIXED, 32)?,
        P384 => ecdsa(&algorithms::ECDSA_P384_SHA384_FIXED, 48)?,
        _ => (UnparsedPublicKey::new(&algorithms::ED25519, take::<1>(&mut key)?[0]), signature.to_vec()),
    };
    // A security key also signs its application, flags and counter (PROTOCOL.u2f).
    if matches!(kind, FIDO_ED25519 | FIDO_P256) {
        let [application] = take(&mut key)?;
        message = [digest(&SHA256, application).as_ref(), rest.get(..5)?, digest(&SHA256, &message).as_ref()]
            .concat();
    }
    public.verify(&message, &signature).ok()
}

/// An `mpint` without its sign byte.
fn magnitude(number: &[u8]) -> &[u8] {
    number.strip_prefix(b"\0").unwrap_or(number)
}

fn pad(number: &[u8], width: usize) -> Vec<u8> {
    std::iter::repeat_n(0, width.saturating_sub(number.len())).chain(number.iter().copied()).collect()
}
