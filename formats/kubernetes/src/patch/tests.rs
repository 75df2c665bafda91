use super::{Json, Value};
use serde_json::json;

/// The first line is the target. Each other has a patch's type, the patch, and the top-level fields that
/// `kubectl patch --local` 1.34 changes, or null if it fails.
const CASES: &str = include_str!("cases.jsonl");

#[test]
fn results_match_those_of_kubectl() {
    let mut lines = CASES.lines().map(|line| line.parse::<Value>().unwrap());
    let target = lines.next().unwrap();
    for case in lines {
        let mut actual = target.clone();
        let mut expected = target.clone();
        let result = match case[0].text() {
            "strategic" => super::strategic("Pod", &mut actual, &case[1]),
            "merge" => super::merge(&mut actual, &case[1]),
            _ => super::json(&mut actual, &case[1]),
        };
        case[2].entries().for_each(|(key, value)| expected[key] = value.clone());
        assert_eq!((result.is_err(), actual), (case[2].is_null(), expected), "{case}");
    }
}

#[test]
fn repeated_copies_are_limited_in_size_and_depth() {
    for (path, expected) in [("/list/-", "too large"), ("/inner", "levels deep")] {
        let patch = vec![json!({"op": "copy", "from": "", "path": path}); 200].into();
        assert!(super::json(&mut json!({"list": []}), &patch).unwrap_err().contains(expected));
    }
}
