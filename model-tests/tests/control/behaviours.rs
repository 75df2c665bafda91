//! All tests, scenarios and files that `docs/swarm-behaviours.md` mentions exist.

use crate::vocabulary::sources;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Number of behaviors in each section of the inventory that concerns orchestration.
const SECTIONS: [(char, usize); 6] = [('C', 9), ('D', 24), ('E', 14), ('F', 20), ('G', 12), ('H', 8)];

#[test]
fn the_page_of_swarms_behaviors_names_what_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in the workspace");
    let page = fs::read_to_string(root.join("docs/swarm-behaviours.md")).expect("the page");
    let sources = sources();
    let functions: BTreeSet<&str> = sources.iter().flat_map(|(_, source)| function_names(source)).collect();
    let scenarios = root.join("model-tests/tests/scenarios");
    // Quoted names are at the odd positions.
    for quoted in page.lines().flat_map(|line| line.split('`').skip(1).step_by(2)) {
        let is_name = quoted.matches('_').count() >= 2
            && quoted.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        if is_name {
            let exists = functions.contains(quoted) || scenarios.join(format!("{quoted}.txt")).exists();
            assert!(exists, "there is no test and no scenario `{quoted}`");
        } else if quoted.ends_with(".rs") {
            assert!(root.join(quoted).exists(), "there is no file `{quoted}`");
        }
    }
}

#[test]
fn each_of_swarms_behaviors_in_orchestration_has_a_row() {
    let page = include_str!("../../../docs/swarm-behaviours.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let output: BTreeSet<String> = rows.flat_map(ids).collect();
    for (section, count) in SECTIONS {
        for number in 1..=count {
            let id = format!("{section}{number:02}");
            assert!(output.contains(&id), "{id} has no row");
        }
    }
}

fn function_names(source: &str) -> impl Iterator<Item = &str> {
    source.split("fn ").skip(1).filter_map(|rest| Some(rest.split_once('(')?.0))
}

/// Splits `G04`, `G05, G06` and `G01 to G03` into single ids.
fn ids(cell: &str) -> Vec<String> {
    match cell.split_once(" to ") {
        Some((first, last)) if first.len() == 3 && last.len() == 3 && first.is_char_boundary(1) => {
            let (Ok(from), Ok(until)) = (first[1..].parse::<u32>(), last[1..].parse::<u32>()) else {
                return Vec::new();
            };
            (from..=until).map(|number| format!("{}{number:02}", &first[..1])).collect()
        }
        _ => cell.split(", ").map(str::to_owned).collect(),
    }
}
