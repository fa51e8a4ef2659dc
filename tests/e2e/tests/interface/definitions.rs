//! What the program declares about itself: its commands, arguments and exit codes, and the schema of its REST API.

use crate::fixture::Fixture;
use crate::observed::Observed;
use crate::{entries, help, openapi, recorded};
use std::fs;

#[test]
fn commands_flags_and_the_rest_api_are_unchanged() {
    let observed = observe();
    let released = recorded::read("definitions.txt");
    // An input that was mandatory may become optional.
    observed.assert_covers(&released.replace(&format!(" {}\n", openapi::MANDATORY), "\n"));

    let is_released = |prefix: &str| entries(&released).any(|line| line.starts_with(prefix));
    for line in observed.unrecorded(&released) {
        if let Some(input) = line.strip_suffix(openapi::MANDATORY) {
            // The prefix is a schema's name with its dot, or a route or a command with its colon.
            let separator = if input.starts_with("schema: ") { '.' } else { ':' };
            let owner = input.split_inclusive(separator).next().unwrap();
            assert!(!is_released(owner), "released callers do not give this input: {line}");
        }
    }
}

pub fn observe() -> Observed {
    let fixture = Fixture::new("definitions");
    let mut observed = Observed::default();
    fixture.run(&["pages", "."]).assert_success();
    for page in ["man1", "crm"].into_iter().flat_map(|dir| fs::read_dir(fixture.path(dir)).unwrap()) {
        let path = page.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        add_defaults(&mut observed, name, &fs::read_to_string(&path).unwrap());
        // Pacemaker's tools have no completions.
        if path.parent().unwrap().ends_with("crm") {
            help::add_arguments(&mut observed, &fixture, name);
        }
    }
    for line in fs::read_to_string(fixture.path("man1/pstorage.1")).unwrap().lines() {
        if let Some(code) = line.strip_prefix(".B ") {
            observed.add("exit code", code);
        }
    }
    let completions = fs::read_to_string(fixture.path("completions/pstorage.bash")).unwrap();
    help::add_commands(&mut observed, &fixture, &completions);
    let document = fixture.run(&["web", "openapi"]).assert_success().text;
    openapi::add(&mut observed, &serde_json::from_str(&document).unwrap());
    observed
}

/// Adds the defaults in a man page, whose headings read `-s, --size <SIZE> [default: 1]` without the markup.
fn add_defaults(observed: &mut Observed, command: &str, roff: &str) {
    let text = ["\\fB", "\\fI", "\\fR", "\\"].iter().fold(roff.to_owned(), |text, markup| text.replace(markup, ""));
    for (argument, default) in text.lines().filter_map(|line| line.strip_suffix(']')?.split_once(" [default: ")) {
        let name = argument.split([' ', ',']).find(|word| word.starts_with("--")).unwrap_or(argument);
        observed.add(command, &format!("{name} = {default}"));
    }
}
