//! The secrets that rswarm itself reads, such as the key of its CA. A request must not make one unusable, and `status`
//! reports those that are. Certificates and htpasswd files have their own checks.

use crate::model::{FileObject, FileObjectKind};
use crate::reconcile::backups::{Credentials, Destination};
use crate::rejection::Rejection;
use crate::report::problems::{Kind, ObjectType, Problem, Severity, Subject};
use crate::rules::certificates::INTERNAL_CA_SECRET;
use crate::rules::certificates::dns::SOLVER_LABEL;
use crate::state::{Change, State, Transaction};
use crate::time::Timestamp;

/// The label of the secret with an ACME account. Its value is the CA's directory URL.
pub const ACME_ACCOUNT_LABEL: &str = "rswarm.acme.account";

/// The formats of secret data that this crate cannot parse, and that the daemon validates instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A CA certificate, followed by its key.
    InternalCa,
    /// The URL and key of an ACME account.
    AcmeAccount,
    /// The HMAC key for external account binding.
    ExternalAccountKey,
    /// A registry login.
    RegistryLogin,
}

/// Checks that a secret's data is valid in a format. Errors must not quote the data, because users with the viewer role
/// see them.
pub type Validator<'a> = &'a dyn Fn(Format, &[u8]) -> Result<(), String>;

/// The reason that rswarm cannot use a secret, with a suggested command.
#[derive(PartialEq)]
struct SecretDefect {
    kind: Kind,
    message: String,
    fix: String,
}

/// Rejects changes that store an unusable secret, or put one to use. A secret that is already unusable blocks no other
/// change.
///
/// # Errors
/// Names the secret and what is wrong with it.
pub fn check_changes(
    state: &State,
    changes: &[Change],
    now: Timestamp,
    validate: Validator<'_>,
) -> Result<(), Rejection> {
    let is_relevant = |it: &Change| {
        matches!(
            it,
            Change::CreateFileObject(_) | Change::UpdateFileObject { .. } | Change::SetSettings { .. }
        )
    };
    if !changes.iter().any(is_relevant) {
        return Ok(());
    }
    let mut transaction = Transaction::new(state.clone(), state.applied_index() + 1, now);
    for change in changes {
        transaction.apply(change).map_err(|stale| Rejection::Conflict(stale.to_string()))?;
    }
    // Invalid registry logins are reported but not rejected, because Kubernetes accepts any login in a pull secret.
    for secret in transaction.state.file_objects_by_kind(FileObjectKind::Secret) {
        let Some(defect) = find_defect(&transaction.state, secret, validate) else { continue };
        let unchanged =
            state.file_object(secret.id).filter(|it| it.current_version().0 == secret.current_version().0);
        if unchanged.and_then(|it| find_defect(state, it, validate)).as_ref() != Some(&defect) {
            return Err(Rejection::Invalid(defect.message));
        }
    }
    Ok(())
}

/// Reports the unusable secrets and registry logins.
pub fn problems(state: &State, validate: Validator<'_>) -> Vec<Problem> {
    let problem = |file_object: &FileObject| {
        let SecretDefect { kind, message, fix } = find_defect(state, file_object, validate)?;
        let subject = Subject::Other(ObjectType::Secret, file_object.name.clone());
        Some(Problem { severity: Severity::Degraded, kind, subject, since: None, message, command: fix })
    };
    state.file_objects().filter_map(|file_object| problem(file_object)).collect()
}

fn find_defect(state: &State, file_object: &FileObject, validate: Validator<'_>) -> Option<SecretDefect> {
    let FileObject { kind, name, labels, .. } = file_object;
    let bytes: &[u8] = &state.payload(file_object.current_version().1.payload)?.bytes.0;
    let defect = |problem, purpose: &str, verb: &str, result: Result<(), String>| {
        let reason = result.err()?;
        let message = format!("{kind} {name} is not usable as {purpose}: {reason}");
        Some(SecretDefect { kind: problem, message, fix: format!("rswarm {verb} {name}") })
    };
    match kind {
        FileObjectKind::Config => return None,
        FileObjectKind::Credential => {
            return defect(
                Kind::Rejected,
                "a registry login",
                "login --cluster",
                validate(Format::RegistryLogin, bytes),
            );
        }
        FileObjectKind::Secret => {}
    }
    // Suggest `secret rm` for the secrets that the cluster generates, because it recreates them after removal.
    if name == INTERNAL_CA_SECRET {
        let result = if labels.contains_key(INTERNAL_CA_SECRET) {
            validate(Format::InternalCa, bytes)
        } else {
            Err(format!("it lacks the label {INTERNAL_CA_SECRET}"))
        };
        return defect(Kind::Certificate, "the internal CA", "secret rm", result);
    }
    if labels.contains_key(ACME_ACCOUNT_LABEL) {
        return defect(
            Kind::Certificate,
            "an ACME account",
            "secret rm",
            validate(Format::AcmeAccount, bytes),
        );
    }
    let acme = state.cluster().and_then(|cluster| cluster.settings.acme.as_ref());
    let binding =
        acme.filter(|it| it.eab_secret == *name).map(|_| validate(Format::ExternalAccountKey, bytes));
    let token = labels.contains_key(SOLVER_LABEL).then(|| check_api_token(bytes));
    let policies = state.backup_policies().filter(|policy| policy.spec.credentials == *name);
    let backups = policies.map(|it| check_backup_credentials(bytes, &it.spec.destinations, &it.volume));
    let binding = binding.map(|it| (Kind::Certificate, "the key for external account binding", it));
    let token = token.map(|it| (Kind::Certificate, "the API token of a DNS provider", it));
    let backups = backups.map(|it| (Kind::Backup, "backup credentials", it));
    let mut uses = binding.into_iter().chain(token).chain(backups);
    uses.find_map(|(problem, purpose, result)| defect(problem, purpose, "secret inspect", result))
}

/// Checks that a DNS provider's API token is printable ASCII, because it is sent in an HTTP header.
fn check_api_token(bytes: &[u8]) -> Result<(), String> {
    let token = bytes.trim_ascii();
    if !token.is_empty() && token.iter().all(|it| (b' '..=b'~').contains(it)) {
        Ok(())
    } else {
        Err("the token must be one line of ASCII text".into())
    }
}

fn check_backup_credentials(bytes: &[u8], destinations: &[String], volume: &str) -> Result<(), String> {
    let credentials = Credentials::parse(bytes).map_err(|error| error.to_string())?;
    let mut destinations = destinations.iter().filter_map(|it| it.parse::<Destination>().ok());
    destinations.try_for_each(|it| credentials.check_for(&it, volume)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Request, admit};
    use crate::model::{BackupPolicy, BackupSpec, FileObjectSpec, Labels};
    use crate::testing::{Testbed, testbed};

    fn validate(_: Format, bytes: &[u8]) -> Result<(), String> {
        if bytes == b"valid" { Ok(()) } else { Err("it is garbage".into()) }
    }

    fn create(testbed: &mut Testbed, name: &str, label: &str, data: &str) {
        let payload = testbed.payload(data.as_bytes());
        let labels = [(label.into(), "x".into())].into();
        let spec = FileObjectSpec {
            kind: FileObjectKind::Secret,
            name: name.into(),
            labels,
            template: false,
            payload,
        };
        testbed.submit(&Request::CreateFileObject(spec)).unwrap();
    }

    fn update(testbed: &mut Testbed, name: &str, labels: Option<Labels>, data: Option<&str>) -> Request {
        let payload = data.map(|it| testbed.payload(it.as_bytes()));
        Request::UpdateFileObject {
            kind: FileObjectKind::Secret,
            file_object: name.into(),
            version: None,
            labels,
            payload,
        }
    }

    fn check(testbed: &Testbed, request: &Request) -> Result<(), String> {
        let (changes, _) = admit(&testbed.state, request, testbed.now).unwrap();
        check_changes(&testbed.state, &changes, testbed.now, &validate).map_err(|it| it.to_string())
    }

    #[test]
    fn unusable_data_is_rejected_and_reported_and_blocks_no_repair() {
        for (name, label, good, bad, reason) in [
            (INTERNAL_CA_SECRET, INTERNAL_CA_SECRET, "valid", "x", "the internal CA: it is garbage"),
            ("account", ACME_ACCOUNT_LABEL, "valid", "x", "an ACME account: it is garbage"),
            ("dns", SOLVER_LABEL, "token\n", "a\nb", "one line"),
            ("backup", "any", "RESTIC_PASSWORD=a", "garbage", "line 1 of the credentials"),
            ("backup", "any", "RESTIC_PASSWORD=a", "OTHER=a", "set RESTIC_PASSWORD"),
        ] {
            let testbed = &mut testbed();
            create(testbed, name, label, good);
            create(testbed, "other", "any", "data");
            if name == "backup" {
                let destinations = vec!["node:n1".into()];
                let spec = BackupSpec { credentials: name.into(), destinations, ..Default::default() };
                let policy = Some(BackupPolicy { spec, ..Default::default() }.into());
                testbed
                    .commit(vec![Change::SetBackupPolicy { volume: String::new(), version: 0, policy }])
                    .unwrap();
            }
            assert_eq!(problems(&testbed.state, &validate), []);
            let damage = update(testbed, name, None, Some(bad));
            assert!(check(testbed, &damage).unwrap_err().contains(reason), "{name}");

            testbed.submit(&damage).unwrap();
            let [problem] = &problems(&testbed.state, &validate)[..] else { panic!("{name}") };
            assert!(problem.message.contains(reason), "{problem:?}");
            for request in
                [update(testbed, "other", None, Some(bad)), update(testbed, name, None, Some(good))]
            {
                assert_eq!(check(testbed, &request), Ok(()), "{name}");
            }
        }
    }

    #[test]
    fn the_internal_ca_cannot_lose_its_label() {
        let testbed = &mut testbed();
        create(testbed, INTERNAL_CA_SECRET, INTERNAL_CA_SECRET, "valid");
        let request = update(testbed, INTERNAL_CA_SECRET, Some(Labels::new()), None);
        assert!(check(testbed, &request).unwrap_err().contains("lacks the label"));
    }

    #[test]
    fn a_new_version_of_the_internal_ca_is_another_issuer() {
        let testbed = &mut testbed();
        create(testbed, INTERNAL_CA_SECRET, INTERNAL_CA_SECRET, "first");
        let before = crate::rules::certificates::Issuer::Internal.id(&testbed.state);
        let request = update(testbed, INTERNAL_CA_SECRET, None, Some("second"));
        testbed.submit(&request).unwrap();
        assert_ne!(crate::rules::certificates::Issuer::Internal.id(&testbed.state), before);
    }
}
