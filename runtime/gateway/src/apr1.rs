//! Apache's MD5 password hash, `$apr1$SALT$HASH`, which is the default of `htpasswd`.

use md5::{Digest as _, Md5};

/// The prefix of these hashes.
pub(crate) const PREFIX: &str = "$apr1$";
/// The base64 alphabet of the hash.
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The indexes of the three digest bytes that are encoded in each group of four base64 characters.
const BYTE_ORDER: [[usize; 3]; 5] = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];
/// The number of rounds, which slows down brute-force attacks.
const ROUNDS: usize = 1_000;

/// Whether the password matches the hash.
pub(crate) fn password_matches(password: &str, hash: &str) -> bool {
    let parts = hash.strip_prefix(PREFIX).and_then(|rest| rest.split_once('$'));
    parts.is_some_and(|(salt, expected)| compute_hash(password.as_bytes(), salt.as_bytes()) == expected)
}

fn compute_hash(password: &[u8], salt: &[u8]) -> String {
    let digest = digest(password, salt);
    let mut digits = String::with_capacity(22);
    let mut add = |mut value: usize, count: usize| {
        for _ in 0..count {
            digits.push(ALPHABET[value % 64].into());
            value /= 64;
        }
    };
    for group in BYTE_ORDER {
        add(group.iter().fold(0, |value, at| value << 8 | usize::from(digest[*at])), 4);
    }
    add(usize::from(digest[11]), 2);
    digits
}

fn digest(password: &[u8], salt: &[u8]) -> [u8; 16] {
    let md5 = |parts: &[&[u8]]| -> [u8; 16] {
        let mut md5 = Md5::new();
        parts.iter().for_each(|part| md5.update(part));
        md5.finalize().into()
    };
    let mixed = md5(&[password, salt, password]);
    let mut begin = [password, PREFIX.as_bytes(), salt].concat();
    begin.extend(mixed.iter().cycle().take(password.len()));
    let mut remaining = password.len();
    while remaining > 0 {
        begin.push(if remaining % 2 == 1 { 0 } else { password[0] });
        remaining /= 2;
    }
    let mut last = md5(&[&begin]);
    for round in 0..ROUNDS {
        let (first, end): (&[u8], &[u8]) = if round % 2 == 1 { (password, &last) } else { (&last, password) };
        let salt = if round % 3 > 0 { salt } else { &[] };
        let password_part = if round % 7 > 0 { password } else { &[] };
        last = md5(&[first, salt, password_part, end]);
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_openssl() {
        for (password, hash) in [
            ("secret", "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/"),
            ("a much longer password than sixteen", "$apr1$x$Og5dgLEe.PEZAsGZeU/kp0"),
        ] {
            assert!(password_matches(password, hash) && !password_matches("other", hash));
        }
        assert!(
            !password_matches("", "$apr1$") && !password_matches("", "") && !password_matches("", "$apr1$x$")
        );
    }
}
