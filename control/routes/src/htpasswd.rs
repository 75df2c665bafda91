//! Users and password hashes, in the format that `htpasswd` writes.

use std::collections::BTreeMap;

/// The prefixes of the hashes that gateways can verify.
const HASH_PREFIXES: [&str; 5] = ["{SHA}", "$apr1$", "$2a$", "$2b$", "$2y$"];
/// The maximum bcrypt cost, at which a check takes about a second. The cost is limited because one gateway checks
/// passwords for all services.
const BCRYPT_COST_MAX: &str = "14";

/// Parses an htpasswd file.
///
/// # Errors
/// If the file has no users, or has an entry that gateways cannot verify.
pub fn parse(file: &str) -> Result<BTreeMap<String, String>, String> {
    parse_users(file.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')))
}

/// Parses entries into password hashes by user. Errors never quote a hash, because it may be a plaintext password.
pub(crate) fn parse_users<'a>(
    entries: impl Iterator<Item = &'a str>,
) -> Result<BTreeMap<String, String>, String> {
    let mut users = BTreeMap::new();
    for entry in entries {
        let (user, hash) =
            entry.split_once(':').ok_or("an entry is not USER:HASH; use `htpasswd -nB USER`")?;
        if hash.starts_with("$$") {
            return Err(format!("the hash of {user} begins with `$$`, which only Compose files need"));
        }
        if !HASH_PREFIXES.iter().any(|prefix| hash.starts_with(prefix)) {
            return Err(format!("the password of {user} has an unknown hash; use `htpasswd -nB {user}`"));
        }
        if hash.starts_with("$2") && hash.get(4..6).is_none_or(|cost| cost > BCRYPT_COST_MAX) {
            return Err(format!(
                "the bcrypt cost of {user} is above {BCRYPT_COST_MAX}; use `htpasswd -nB {user}`"
            ));
        }
        users.insert(user.to_owned(), hash.to_owned());
    }
    if users.is_empty() { Err("the htpasswd list has no users".into()) } else { Ok(users) }
}
