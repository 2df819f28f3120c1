//! Runs every fuzz target on its corpus and on mutated copies of it.

use std::fs;
use std::path::PathBuf;

use super::{TARGETS, mutate};

/// Mutated copies per input. Longer runs are left to libFuzzer.
const COPIES: u64 = 20;

fn corpus(name: &str) -> Vec<Vec<u8>> {
    let dir = crate::host::repository_root()
        .join("e2e")
        .join("fuzz/corpus")
        .join(name);
    let entries = fs::read_dir(&dir).expect("every target has a corpus");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("the corpus directory is readable").path())
        .collect();
    paths.sort();
    let read = |path: &PathBuf| fs::read(path).expect("an input can be read");
    paths.iter().map(read).collect()
}

#[test]
fn targets_accept_corpus_and_mutated_copies() {
    for target in TARGETS {
        let inputs = corpus(target.name);
        assert!(!inputs.is_empty(), "{} has no inputs", target.name);
        for (n, input) in inputs.iter().enumerate() {
            (target.feed)(input);
            for copy in 0..COPIES {
                let seed = n as u64 * COPIES + copy;
                let other = &inputs[(n + 1) % inputs.len()];
                (target.feed)(&mutate(input, other, seed));
            }
        }
    }
}
