//! The libFuzzer harness. One binary serves all targets, and the environment selects what it does:
//!
//! * `PSTORAGE_FUZZ_TARGET=NAME` fuzzes that target.
//! * `PSTORAGE_FUZZ_WRITE_SEEDS=DIR` writes every target's seeds to `DIR/NAME`, prints the names and exits.
#![no_main]

use fuzz::targets::{self, Target};
use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
use std::path::Path;
use std::sync::LazyLock;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("PSTORAGE_FUZZ_TARGET").unwrap_or_default();
    targets::all().into_iter().find(|target| target.name == name).unwrap_or_else(|| {
        let names: Vec<&str> = targets::all().iter().map(|target| target.name).collect();
        eprintln!("set PSTORAGE_FUZZ_TARGET to one of: {}", names.join(", "));
        std::process::exit(2)
    })
});

fn init() {
    if let Some(dir) = std::env::var_os("PSTORAGE_FUZZ_WRITE_SEEDS") {
        write_seeds(Path::new(&dir)).expect("failed to write the seeds");
        std::process::exit(0);
    }
    // Some targets hash a password on first use, which must not count towards an input's timeout.
    if let Some(seed) = (TARGET.seeds)().first() {
        let _ = (TARGET.run)(seed);
    }
}

fn write_seeds(root: &Path) -> std::io::Result<()> {
    for target in targets::all() {
        let dir = root.join(target.name);
        std::fs::create_dir_all(&dir)?;
        for (i, seed) in (target.seeds)().iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{i}")), seed)?;
        }
        println!("{}", target.name);
    }
    Ok(())
}

fuzz_target!(init: init(), |input: &[u8]| {
    if let Err(error) = (TARGET.run)(input) {
        panic!("{}: {error}", TARGET.name);
    }
});

fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let size = fuzzer_mutate(data, size, max_size);
    // One input in four keeps its invalid checksums and lengths, so that their validation is fuzzed too.
    let Some(fix_up) = TARGET.fix_up.filter(|_| !seed.is_multiple_of(4)) else { return size };
    let mut input = data[..size].to_vec();
    fix_up(&mut input);
    if input.len() > max_size {
        return size;
    }
    data[..input.len()].copy_from_slice(&input);
    input.len()
});
