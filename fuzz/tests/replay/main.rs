//! Replays the regression corpus, and runs a short deterministic smoke test of every target.

mod mutate;

use fuzz::targets::{self, Target};
use mutate::mutate;
use std::path::{Path, PathBuf};
use types::rng::Rng;

/// Returns the files in a target's regression corpus, sorted by name.
fn corpus_files(target: &Target) -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target.name);
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir).into_iter().flatten().map(|e| e.unwrap().path()).collect();
    files.sort();
    files
}

/// Runs one input and converts a panic to an error, so that the caller can report which input caused it.
fn check(target: &Target, input: &[u8]) -> Result<(), String> {
    std::panic::catch_unwind(|| (target.run)(input)).unwrap_or_else(|_| Err("panicked".into()))
}

#[test]
fn the_regression_corpus_passes() {
    let mut replayed = 0;
    for target in targets::all() {
        for path in corpus_files(&target) {
            assert_eq!(check(&target, &std::fs::read(&path).unwrap()), Ok(()), "{}", path.display());
            replayed += 1;
        }
    }
    assert!(replayed > 0, "the regression corpus is missing");
}

#[test]
fn every_target_passes_its_seeds_and_their_mutations() {
    for target in targets::all() {
        let assert_passes = |input: &[u8]| assert_eq!(check(&target, input), Ok(()), "{}: {input:?}", target.name);
        let mut seeds = (target.seeds)();
        seeds.extend(corpus_files(&target).iter().map(|path| std::fs::read(path).unwrap()));
        seeds.iter().for_each(|seed| assert_passes(seed));
        // These targets open a whole chunk store for each input.
        let runs = if matches!(target.name, "store" | "leaves" | "superblock") { 200 } else { 3_000 };
        let mut rng = Rng::new(5);
        for _ in seeds.len()..runs {
            // Favour the end of the list, which holds the regression corpus.
            let window = if rng.index(2) == 0 { seeds.len() } else { seeds.len().min(16) };
            let mut input = seeds[seeds.len() - 1 - rng.index(window)].clone();
            let other = &seeds[rng.index(seeds.len())];
            mutate(&mut rng, &mut input, other);
            if let Some(fix_up) = target.fix_up.filter(|_| rng.index(4) > 0) {
                fix_up(&mut input);
            }
            assert_passes(&input);
        }
    }
}
