//! No field may claim the feature level of a release that does not support it: that release's managers would silently
//! drop it. `released.txt` lists every field and variant of the last release, with its feature level.

use rswarm_control::{each_declared, level};
use std::collections::BTreeSet;
use std::path::Path;

/// The feature level of the last release.
const RELEASED: u32 = 7;

/// All declared fields and variants, with their levels.
fn declared() -> Vec<(String, u32)> {
    let mut all = Vec::new();
    let mut add = |path: &[&str], levels: &[u32]| all.push((path.join("."), levels[0]));
    macro_rules! list {
        (struct $name:ident [$level:literal] $wire:tt $json:tt {
            $($field:ident [$($own:literal)?] $max:tt $parts:tt $key:tt),+
        }) => {
            $(add(&[stringify!($name), stringify!($field)], &[$($own,)? $level]);)+
        };
        (enum $name:ident [$level:literal] $wire:tt {$(
            $variant:ident [$($own:literal)?] $content:tt { $($field:ident [$($its:literal)?] $parts:tt),* }
        ),+}) => {$(
            let level = [$($own,)? $level][0];
            add(&[stringify!($name), stringify!($variant)], &[level]);
            $(add(&[stringify!($name), stringify!($variant), stringify!($field)], &[$($its,)? level]);)*
        )+};
    }
    each_declared!(list);
    all
}

#[test]
fn fields_have_the_level_of_a_release_only_if_it_knows_them() {
    let old = declared().into_iter().filter(|(_, level)| (level::OLDEST..=RELEASED).contains(level));
    let claimed: BTreeSet<String> = old.map(|(path, level)| format!("{path} {level}\n")).collect();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/levels/released.txt");
    if std::env::var_os("ADD_RELEASE").is_some() {
        std::fs::write(&file, claimed.iter().cloned().collect::<String>()).expect("it can be written");
    }
    let text = std::fs::read_to_string(file).expect("the list is there");
    let known: BTreeSet<String> = text.split_inclusive('\n').map(str::to_owned).collect();
    let new: String = claimed.difference(&known).cloned().collect();
    assert!(
        new.is_empty(),
        "the last release does not know these; declare them with [level {}]:\n{new}",
        RELEASED + 1
    );
    let lost: String = known.difference(&claimed).cloned().collect();
    assert!(lost.is_empty(), "the last release has these, and they must keep their levels:\n{lost}");
}

#[test]
fn no_field_exceeds_the_latest_feature_level() {
    let later: Vec<_> = declared().into_iter().filter(|(_, level)| *level > level::LATEST).collect();
    assert!(later.is_empty(), "no cluster would ever accept {later:?}; raise level::LATEST");
}
