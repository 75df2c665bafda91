//! Verifies basic authentication passwords against `htpasswd` hashes. The hashes are deliberately slow, and browsers
//! send the password with each request, so successful checks are cached.

use crate::apr1;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, HeaderMap};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use rswarm_routes::BasicAuth;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a successful check is cached.
const CACHE_TTL: Duration = Duration::from_secs(300);
/// The maximum number of cache entries.
const CACHE_ENTRIES_MAX: usize = 4_096;
/// The maximum number of concurrent checks. Others wait, so that a brute-force attack cannot use all CPUs.
const CONCURRENT_CHECKS_MAX: usize = 2;

/// Verifies passwords, and caches the successful checks.
pub(crate) struct PasswordVerifier {
    /// Successful checks, keyed by the digest of the password and the hash.
    cache: Mutex<BTreeMap<[u8; 32], Instant>>,
    /// A queue for each hash, so that an attack on one password does not delay the others.
    queues: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    permits: Semaphore,
}

impl Default for PasswordVerifier {
    fn default() -> Self {
        Self {
            cache: Mutex::default(),
            queues: Mutex::default(),
            permits: Semaphore::new(CONCURRENT_CHECKS_MAX),
        }
    }
}

impl PasswordVerifier {
    fn cache(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Instant>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_cached(&self, cache_key: &[u8; 32]) -> bool {
        self.cache().get(cache_key).is_some_and(|since| since.elapsed() < CACHE_TTL)
    }

    /// The queue for a hash. Only one password is checked against each hash at a time.
    fn queue(&self, hash: &str) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        queues.entry(hash.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
    }

    /// Returns the user if the request has valid credentials.
    pub(crate) async fn authenticate(&self, headers: &HeaderMap, auth: &BasicAuth) -> Option<String> {
        let (user, password) = credentials(headers)?;
        let hash = auth.users.get(&user)?.clone();
        let cache_key = digest(&SHA256, format!("{hash}\0{password}").as_bytes());
        let cache_key: [u8; 32] = cache_key.as_ref().try_into().ok()?;
        if self.is_cached(&cache_key) {
            return Some(user);
        }
        let queue = self.queue(&hash);
        let _queue_permit = queue.acquire().await.ok()?;
        // Check the cache again: a browser sends many requests at once, and another may have just verified this.
        if self.is_cached(&cache_key) {
            return Some(user);
        }
        let _permit = self.permits.acquire().await.ok()?;
        let password_matches =
            tokio::task::spawn_blocking(move || password_matches(&password, &hash)).await.ok()?;
        if !password_matches {
            return None;
        }
        let mut cache = self.cache();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(cache_key, Instant::now());
        Some(user)
    }
}

/// The username and password in the `Authorization` header.
fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded =
        BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) =
        String::from_utf8(decoded).ok()?.split_once(':').map(|(a, b)| (a.to_owned(), b.to_owned()))?;
    Some((user, password))
}

/// Whether the password matches the hash.
fn password_matches(password: &str, hash: &str) -> bool {
    if let Some(sha) = hash.strip_prefix("{SHA}") {
        return BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes())) == sha;
    }
    if hash.starts_with(apr1::PREFIX) {
        apr1::password_matches(password, hash)
    } else {
        bcrypt::verify(password, hash).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::HeaderValue;
    use tokio::task::JoinSet;

    fn head(user: &str, password: &str) -> HeaderMap {
        let value = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")));
        [(AUTHORIZATION, HeaderValue::from_str(&value).expect("a value"))].into_iter().collect()
    }

    #[tokio::test]
    async fn only_the_correct_password_is_accepted() {
        // The hash of `secret`.
        let users = [("ann".to_owned(), "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=".to_owned())].into();
        let passwords = PasswordVerifier::default();
        let auth = BasicAuth { users, ..BasicAuth::default() };
        for _ in 0..2 {
            assert_eq!(passwords.authenticate(&head("ann", "secret"), &auth).await.as_deref(), Some("ann"));
            for (user, password) in [("ann", "Secret"), ("ann", ""), ("bob", "secret")] {
                assert_eq!(passwords.authenticate(&head(user, password), &auth).await, None);
            }
        }
        assert_eq!(passwords.authenticate(&HeaderMap::new(), &auth).await, None);
    }

    #[tokio::test]
    async fn a_verified_password_is_cached() {
        let hash = "$2y$04$CCCCCCCCCCCCCCCCCCCCC.4K7lyz.nKATbsiu/RcZjqWyDNnj87qG";
        let users = [("ann".to_owned(), hash.to_owned())].into();
        let passwords = PasswordVerifier::default();
        let auth = BasicAuth { users, ..BasicAuth::default() };
        let began = Instant::now();
        for _ in 0..1_000 {
            assert_eq!(passwords.authenticate(&head("ann", "secret"), &auth).await.as_deref(), Some("ann"));
        }
        // Without the cache, this many checks would take a second, even at this hash's minimum cost.
        assert!(began.elapsed().as_millis() < 500, "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn guesses_at_one_password_hold_up_no_other() {
        let hash = |cost: &str| format!("$2y${cost}$CCCCCCCCCCCCCCCCCCCCC.4K7lyz.nKATbsiu/RcZjqWyDNnj87qG");
        let users = [("ann", hash("08")), ("bob", hash("04"))];
        let users = users.map(|(user, hash)| (user.to_owned(), hash)).into();
        let auth = Arc::new(BasicAuth { users, ..BasicAuth::default() });
        let passwords = Arc::new(PasswordVerifier::default());
        let mut guesses = JoinSet::new();
        for number in 0..20 {
            let passwords = passwords.clone();
            let auth = auth.clone();
            guesses
                .spawn(async move { passwords.authenticate(&head("ann", &number.to_string()), &auth).await });
        }
        // Lets the spawned checks start first.
        tokio::task::yield_now().await;
        assert_eq!(passwords.authenticate(&head("bob", "secret"), &auth).await.as_deref(), Some("bob"));
        let checked = std::iter::from_fn(|| guesses.try_join_next()).count();
        assert!(checked < 10, "{checked} guesses came first");
    }

    #[test]
    fn all_hashes_of_htpasswd_are_known() {
        for hash in [
            "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
            "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/",
            "$2y$04$CCCCCCCCCCCCCCCCCCCCC.4K7lyz.nKATbsiu/RcZjqWyDNnj87qG",
        ] {
            assert!(password_matches("secret", hash) && !password_matches("Secret", hash), "{hash}");
        }
    }
}
