//! Replays the fuzz corpus for the protocol between the daemon and its shims.

mod hostile;

#[test]
fn protocol_fuzz_corpus_passes() {
    let corpus =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../chaos-tests/fuzz/corpus/shim_line");
    let mut count = 0;
    for file in std::fs::read_dir(&corpus).unwrap() {
        let path = file.unwrap().path();
        println!("{}", path.display());
        hostile::line(&std::fs::read(path).unwrap());
        count += 1;
    }
    assert!(count >= 5, "{} is nearly empty", corpus.display());
}
