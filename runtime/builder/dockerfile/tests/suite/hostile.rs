//! Limits, random input, and the fuzzer's corpus.

use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::invariants::{check, options, plan_with};

#[test]
fn small_files_cannot_cause_large_plans() {
    let doubled = |times| format!("ENV A=aaaaaaaa\n{}", "ENV A=$A$A\n".repeat(times));
    for (body, expected) in [
        ("#".repeat(1 << 20), "larger than 1 MiB"),
        ("USER a\n".repeat(10_000), "10000 instructions"),
        ("FROM a\n".repeat(500), "500 stages"),
        ((0..500).map(|n| format!("COPY --from=i{n} a b\n")).collect(), "500 images"),
        (format!("USER {}", "${a:-\"".repeat(1000)), "nested"),
        ("WORKDIR directory\n".repeat(420), "4096 bytes"),
        (doubled(64), "exceeds 1 MiB"),
        (doubled(16) + &"RUN a\n".repeat(100), "32 MiB"),
        (doubled(16) + &"FROM a AS a\n".repeat(100), "32 MiB"),
        (doubled(12) + "USER ${A//a/$A}", "32 MiB"),
        (doubled(12) + "USER ${A#*$A}", "32 MiB"),
    ] {
        let errors = plan_with(format!("FROM base AS a\n{body}"), &options()).err().unwrap();
        assert!(errors.len() <= 100 && errors[0].message.contains(expected), "{expected}: {:?}", errors[0]);
    }
}

#[test]
fn dockerfile_fuzz_corpus_passes() {
    let files = read_directory(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../chaos-tests/fuzz/corpus/dockerfile"),
    );
    assert!(files.len() >= 5);
    files.iter().for_each(|(_, bytes)| check(bytes));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn random_instructions_keep_the_invariants(lines in prop::collection::vec(line(), 1..3)) {
        check(format!("FROM base AS a\nARG a=é/..\nFROM a\n{}\na\n", lines.join("\n")).as_bytes());
    }
}

fn line() -> impl Strategy<Value = String> {
    let pick = |choices: &'static str| prop::sample::select(choices.split('|').collect::<Vec<_>>());
    let start =
        pick("FROM |RUN |RUN --mount=dst=|COPY --parents a |COPY --from=a |ENV a=|WORKDIR |ONBUILD ADD |!");
    let part = pick("a|a| | |é|/|../|/./|$a|${a%|${a/|${b:-|}|*|\"|'|\\|\n|<<a |[|]|,|\x1b");
    (start, prop::collection::vec(part, 0..7)).prop_map(|(start, parts)| start.to_owned() + &parts.concat())
}

#[allow(clippy::disallowed_methods, reason = "the test inputs are files")]
fn read_directory(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}
