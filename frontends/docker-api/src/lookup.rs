//! Finds an object by its full ID, its name or an ID prefix.

use crate::Failure;
use http::StatusCode;

/// Finds the object that `text` names. `keys_of` returns an object's IDs and names. A full ID takes precedence over a name,
/// and a name over an ID prefix.
pub(crate) fn find<'a, T>(
    kind: &str,
    text: &str,
    objects: &'a [T],
    keys_of: impl Fn(&T) -> (Vec<String>, Vec<String>),
) -> Result<&'a T, Failure> {
    let missing = || Failure::new(StatusCode::NOT_FOUND, format!("No such {kind}: {text}"));
    if text.is_empty() {
        return Err(missing());
    }
    let rank = |object: &T| {
        let (ids, names) = keys_of(object);
        let found = [
            ids.iter().any(|id| id == text),
            names.iter().any(|name| name == text),
            ids.iter().any(|id| id.starts_with(text)),
        ];
        found.iter().position(|found| *found)
    };
    let ranked: Vec<(usize, &T)> =
        objects.iter().filter_map(|object| Some((rank(object)?, object))).collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min().ok_or_else(missing)?;
    let found: Vec<&T> =
        ranked.into_iter().filter(|(rank, _)| *rank == best).map(|(_, object)| object).collect();
    match found.as_slice() {
        [one] => Ok(one),
        several => {
            Err(Failure::invalid(format!("{kind} {text} is ambiguous ({} matches found)", several.len())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_ids_take_precedence_over_names_and_names_over_prefixes() {
        let all = [("ab1", "web"), ("ab2", "ab"), ("ab", "db"), ("cd1", "twin"), ("cd2", "twin")];
        let found = |text: &str| {
            let found = find("node", text, &all, |(id, name)| (vec![(*id).into()], vec![(*name).into()]));
            found.map(|(id, _)| *id).map_err(|failure| (failure.status.as_u16(), failure.message))
        };
        assert_eq!((found("ab"), found("web"), found("ab2")), (Ok("ab"), Ok("ab1"), Ok("ab2")));
        assert_eq!(found("twin"), Err((400, "node twin is ambiguous (2 matches found)".into())));
        assert_eq!(found("c").map_err(|(status, _)| status), Err(400));
        assert_eq!(found("x"), Err((404, "No such node: x".into())));
        assert_eq!(found("").map_err(|(status, _)| status), Err(404));
    }
}
