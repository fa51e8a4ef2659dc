//! Fails if the program offers something that `released/` does not list. The release check runs these tests. With
//! `PSTORAGE_RECORD=1`, they append what is missing instead; see `docs/internals/upgrades.md`.

use crate::observed::Observed;
use crate::scenario::OUTPUT_FILES;
use crate::{definitions, entries, manual, recorded, scenario, stored, wire_names};
use anyhow::Result;
use std::path::Path;
use testkit::tools::workspace;

const RELEASE: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
const HOW_TO_RECORD: &str = "record them with `PSTORAGE_RECORD=1 cargo xtask test e2e unrecorded:: --ignored \
                             --nocapture`, as docs/internals/upgrades.md describes";
/// A key may appear by chance, such as that of a transfer in progress. Only what all of this many runs show is recorded.
const RUNS: usize = 3;

fn is_recording() -> bool {
    std::env::var_os("PSTORAGE_RECORD").is_some()
}

#[track_caller]
fn assert_recorded(lines: &[String], file: &str, remedy: &str) {
    assert!(lines.is_empty(), "released/{file} lacks these lines:\n  {}\n{remedy}", lines.join("\n  "));
}

#[track_caller]
fn check_or_record(observed: &Observed, file: &str) {
    let lines = observed.unrecorded(&recorded::read(file));
    if is_recording() {
        recorded::append(file, RELEASE, &lines);
    } else {
        assert_recorded(&lines, file, HOW_TO_RECORD);
    }
}

/// Returns the lines that `known` lacks in each of several runs.
fn always_unrecorded(known: &str, observe: impl Fn() -> Result<Observed>) -> Result<Vec<String>> {
    let mut observed = observe()?;
    for _ in 1..RUNS {
        if !observed.unrecorded(known).is_empty() {
            observed.intersect(&observe()?);
        }
    }
    Ok(observed.unrecorded(known))
}

#[test]
#[ignore = "part of the release check"]
fn commands_flags_and_rest_routes() {
    check_or_record(&definitions::observe(), "definitions.txt");
}

#[test]
#[ignore = "part of the release check"]
fn event_kinds_settings_and_warning_codes() {
    check_or_record(&Observed::from_iter(wire_names::event_kinds()), "event-kinds.txt");
    check_or_record(&Observed::from_iter(wire_names::settings()), "settings.txt");
    check_or_record(&Observed::from_iter(manual::warning_codes()), "warning-codes.txt");
}

#[test]
#[ignore = "part of the release check"]
fn output_keys_routes_metrics_and_records() -> Result<()> {
    let known = OUTPUT_FILES.map(recorded::read).concat() + &recorded::read("intermittent.txt");
    if is_recording() {
        recorded::append("scenario.txt", RELEASE, &always_unrecorded(&known, scenario::observe)?);
    } else {
        // A value that was null on the machine that recorded the release may have a type on this one.
        let lines = always_unrecorded(&known, || Ok(scenario::observe()?.without_types()))?;
        assert_recorded(&lines, "scenario.txt", HOW_TO_RECORD);
    }

    let known = OUTPUT_FILES.map(recorded::read).concat();
    let exceptions = recorded::read("unobserved.txt");
    let mut metrics = manual::metrics();
    metrics.retain(|name| ![" ", "{"].iter().any(|end| known.contains(&format!("/metrics: {name}{end}"))));
    metrics.retain(|name| !exceptions.contains(&format!("\n{name}: ")));
    assert_recorded(&metrics, "scenario.txt", "provoke these metrics in scripts/, or list them in unobserved.txt");
    Ok(())
}

#[test]
#[ignore = "part of the release check"]
fn stored_records() -> Result<()> {
    let name = format!("stored/{RELEASE}.tar.gz");
    let values = format!("stored/{RELEASE}.txt");
    let archive = recorded::path(&name);
    if is_recording() && !archive.exists() {
        stored::write_archive(&archive)?;
    }
    if is_recording() && !recorded::path(&values).exists() {
        recorded::append(&values, RELEASE, &always_unrecorded("", || stored::observe(&archive))?);
    }
    let files = Vec::from_iter([name, values].into_iter().filter(|file| !recorded::path(file).exists()));
    assert!(files.is_empty(), "released/ lacks the files {files:?}; {HOW_TO_RECORD}");
    Ok(())
}

#[test]
#[ignore = "part of the release check"]
fn mount_options() {
    let released = recorded::read("mount-options.txt");
    let known = Vec::from_iter(entries(&released).flat_map(|line| line.split(',')));
    let mut options = manual::mount_options();
    // The manual has placeholders in capitals.
    options.retain(|option| match option.find(|c: char| c.is_ascii_uppercase()) {
        Some(placeholder) => !known.iter().any(|known| known.starts_with(&option[..placeholder])),
        None => !known.contains(&option.as_str()),
    });
    let exceptions = recorded::read("unobserved.txt");
    options.retain(|option| !exceptions.contains(&format!("\nmount -o {option}: ")));
    assert_recorded(&options, "mount-options.txt", "append an example of each");
}

/// Neither the help nor the completions show these, so they are found in the sources.
#[test]
#[ignore = "part of the release check"]
fn hidden_aliases() -> Result<()> {
    let released = recorded::read("commands.txt");
    let known = Vec::from_iter(released.split([' ', ',', ':', '\n']).map(|word| word.trim_start_matches('-')));
    let mut aliases = Vec::new();
    find_aliases(&workspace().join("crates"), &mut aliases)?;
    assert!(!aliases.is_empty(), "the search finds no alias at all");
    aliases.retain(|alias| !known.contains(&alias.as_str()));
    assert_recorded(&aliases, "commands.txt", "append a command line for each of these aliases");
    Ok(())
}

fn find_aliases(path: &Path, aliases: &mut Vec<String>) -> Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            find_aliases(&entry?.path(), aliases)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let source = std::fs::read_to_string(path)?;
        let is_attribute =
            |line: &&str| ["#[arg(", "#[command(", "#[value("].iter().any(|start| line.starts_with(start));
        for line in source.lines().map(str::trim).filter(is_attribute) {
            for (start, end) in [(" alias = ", ','), (" aliases = [", ']')] {
                if let Some((_, rest)) = line.replace('(', " ").split_once(start) {
                    let list = rest.split(end).next().unwrap();
                    aliases.extend(list.split('"').skip(1).step_by(2).map(String::from));
                }
            }
        }
    }
    Ok(())
}
