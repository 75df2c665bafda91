//! Generated and saved histories keep the guarantees.

use rswarm_model_tests::history::{self, Step};
use rswarm_model_tests::known::KNOWN_FAILURES;
use rswarm_model_tests::observation::Exit;
use rswarm_model_tests::run::{Run, STEPS};
use rswarm_model_tests::search::{Group, Search};
use rswarm_model_tests::shrink::shrink;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

/// About a minute of CPU time without optimization, and enough for each pair of features to be enabled once.
const SEEDS: u64 = 500;
/// Seeds with a sync, of which many deploy manifests.
const SYNC_SEEDS: Range<u64> = 618..658;

/// The histories in a directory, by name.
fn saved(directory: &str) -> BTreeMap<String, Vec<Step>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("histories").join(directory);
    // Git keeps no empty directory.
    let files = directory.exists().then(|| fs::read_dir(directory).unwrap()).into_iter().flatten();
    let read = |path: &Path| {
        let steps = history::parse(&fs::read_to_string(path).unwrap()).unwrap();
        (path.file_stem().unwrap().to_string_lossy().into_owned(), steps)
    };
    files.map(|file| read(&file.unwrap().path())).collect()
}

#[test]
fn generated_histories_break_no_law_and_exercise_all() {
    let mut search = Search::default();
    search.run(0..SEEDS);
    search.run(SYNC_SEEDS);
    let failures: Vec<_> = search
        .new_findings()
        .map(|(group, finding)| format!("# seed {}\n{}", finding.seeds[0], finding.shrink(*group)))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(search.gaps(), [""; 0]);
}

#[test]
fn each_known_failure_still_occurs() {
    let histories = saved("known");
    let listed = BTreeSet::from_iter(KNOWN_FAILURES.iter().map(|known| known.id));
    assert_eq!(listed, histories.keys().map(String::as_str).collect());
    for id in listed {
        let violation = Group::Known(id).find_in(&histories[id]);
        assert!(
            violation.is_some(),
            "{id} is fixed: delete its line in known-failures.txt, and move its history to fixed/"
        );
    }
}

#[test]
fn fixed_bugs_stay_fixed() {
    for (name, steps) in saved("fixed") {
        let run = Run::replay(&steps, true);
        let is_known = |violation| matches!(Group::of(violation), Group::Known(_));
        assert!(run.oracle.verdicts.violations.iter().all(is_known), "{name}:\n{}", run.transcript.unwrap());
    }
}

#[test]
fn a_pause_from_before_a_stop_fails_a_start_only_if_the_version_does_not_run() {
    let exit_of = |first: &str, second: &str, start: &str| {
        let text = format!(
            "up shop web={first}\nup shop web={second} detach\nwait 2\nservice-pause shop_web\ncompose-stop shop\n{start}"
        );
        let run = Run::replay(&history::parse(&text).unwrap(), true);
        let exits: Vec<_> = run.results.iter().map(|(reply, _)| reply.exit).collect();
        assert_eq!(exits[..5], [Exit::Ok; 5], "{}", run.transcript.unwrap());
        exits[5]
    };
    assert_eq!(exit_of("1", "2", "compose-start shop"), Exit::Ok);
    assert_eq!(exit_of("1", "2", "up shop web=2"), Exit::Ok);
    assert_eq!(exit_of("1", "2-crash", "compose-start shop"), Exit::Failed);
    // The second slot keeps the first version.
    assert_eq!(exit_of("1 replicas=2", "2 replicas=2", "compose-start shop"), Exit::Failed);
}

#[test]
fn variations_differ_from_each_other_and_mostly_keep_the_saved_steps() {
    let saved =
        [history::parse("up shop web=1 migrate=2\nup shop web=3-crash migrate=4\nstack-rollback shop")
            .unwrap()];
    let variations: Vec<_> = (0..20).map(|seed| Run::vary(seed, &saved).steps).collect();

    let texts: BTreeSet<_> = variations.iter().map(|steps| history::format(steps)).collect();
    assert_eq!(texts.len(), variations.len());
    let has_saved_verbs = |steps: &&Vec<Step>| {
        let mut verbs = steps.iter().map(|step| step.verb);
        saved[0].iter().all(|saved| verbs.any(|verb| verb == saved.verb))
    };
    assert!(variations.iter().filter(has_saved_verbs).count() >= 10, "{texts:#?}");
    assert_eq!(Run::vary(0, &saved).steps, variations[0]);
}

#[test]
fn the_text_of_a_history_replays_it_exactly() {
    for seed in 0..5 {
        let generated = Run::generate(seed, STEPS, |_| true);
        let replayed = Run::replay(&history::parse(&history::format(&generated.steps)).unwrap(), false);
        assert!(generated.cluster.world.state == replayed.cluster.world.state, "seed {seed}");
    }
}

#[test]
fn shrinking_keeps_only_what_a_failure_needs() {
    let steps = history::parse(
        "up shop web=4 secret\nwait 30\nup team/blog web=7-crash replicas=2 http\nnew-leader now",
    )
    .unwrap();
    let has_failed = |steps: &[Step]| {
        let run = Run::replay(steps, false);
        run.results.iter().any(|(reply, _)| reply.text.contains("exited with code 1"))
    };
    assert_eq!(history::format(&shrink(steps, has_failed)), "up blog web=1-crash\n");
}

#[test]
fn an_error_in_a_history_names_its_line() {
    let error = history::parse("# a comment\nup shop wbe=1").unwrap_err();
    assert_eq!(format!("{error:#}"), "line 2: no such key: `wbe`");
}
