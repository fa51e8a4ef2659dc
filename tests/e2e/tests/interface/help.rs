//! Finds all commands and their arguments in the program's help, and in its completions, which also have the hidden ones.

use crate::fixture::Fixture;
use crate::observed::Observed;
use crate::openapi::MANDATORY;
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;

const PROGRAM: &str = "pstorage";

/// Bash's completions, in which each command has an id.
#[derive(Default)]
struct Completions<'a> {
    /// The names and ids of a command's subcommands.
    subcommands: BTreeMap<&'a str, Vec<(&'a str, &'a str)>>,
    flags: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> Completions<'a> {
    fn parse(script: &'a str) -> Completions<'a> {
        let mut completions = Completions::default();
        let lines = Vec::from_iter(script.lines().map(str::trim));
        for pair in lines.windows(2) {
            let Some(case) = pair[0].strip_suffix(')') else { continue };
            let assigned = |variable: &str| pair[1].strip_prefix(variable).map(|value| value.trim_matches('"'));
            if let Some(id) = assigned("cmd=")
                && let Some((parent, name)) = case.split_once(',')
            {
                completions.subcommands.entry(parent).or_default().push((name, id));
            } else if let Some(words) = assigned("opts=") {
                completions.flags.insert(case, words.split(' ').filter(|word| word.starts_with('-')).collect());
            }
        }
        completions
    }
}

/// Adds every command with its aliases and arguments.
pub fn add_commands(observed: &mut Observed, fixture: &Fixture, script: &str) {
    let completions = Completions::parse(script);
    let global_flags = &completions.flags[PROGRAM];
    let mut open = vec![(PROGRAM.to_owned(), PROGRAM)];
    while let Some((command, id)) = open.pop() {
        add_arguments(observed, fixture, &command);
        for flag in completions.flags.get(id).into_iter().flatten().filter(|flag| !global_flags.contains(flag)) {
            observed.add(&command, flag);
        }
        for (name, id) in completions.subcommands.get(id).into_iter().flatten() {
            let words = id.replace("__subcmd__", " ");
            if words == format!("{command} {name}").replace('-', " ") {
                observed.add(&command, &format!("command {name}"));
                open.push((format!("{command} {name}"), id));
            } else {
                observed.add(&command, &format!("alias {name} of {words}"));
            }
        }
    }
}

/// Adds what `--help` says about each argument. The first word of `command` is the program's name.
pub fn add_arguments(observed: &mut Observed, fixture: &Fixture, command: &str) {
    let words = Vec::from_iter(command.split(' ').chain(["--help"]));
    // The program's own short help lacks the options.
    let arguments = if command == PROGRAM { &["help", "--all"] } else { &words[1..] };
    let output = fixture.command(arguments).arg0(words[0]).output().unwrap();
    assert!(output.status.success(), "`{command} --help` has failed: {output:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let usage = help.lines().find(|line| line.starts_with("Usage: ")).unwrap();

    let mut is_listing = false;
    let mut position = 0;
    let mut argument = String::new();
    for line in help.lines() {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 && !text.is_empty() {
            let is_inherited = text == "Global options:" && command != PROGRAM;
            is_listing = text.ends_with(':') && !text.starts_with("Example") && text != "Commands:" && !is_inherited;
            argument.clear();
        } else if is_listing && indent <= 6 && text.starts_with(['-', '<', '[']) {
            let heading = text.split("  ").next().unwrap();
            if heading.starts_with('-') {
                argument = add_flag(observed, command, heading, usage);
            } else {
                position += 1;
                argument = format!("argument {position}");
                observed.add(command, &argument);
                if heading.starts_with('<') {
                    observed.add(command, &format!("{argument} {MANDATORY}"));
                }
                if heading.ends_with("...") {
                    observed.add(command, &format!("{argument} repeats"));
                }
            }
        }
        if !argument.is_empty() {
            add_details(observed, command, &argument, text);
        }
    }
}

/// Adds a heading such as `-s, --size <SIZE>`, and returns the flag's long name if it has one.
fn add_flag(observed: &mut Observed, command: &str, heading: &str, usage: &str) -> String {
    let names = Vec::from_iter(heading.split([' ', ',', '[', '.']).filter(|word| word.starts_with('-')).take(2));
    let name = names.iter().find(|name| name.starts_with("--")).unwrap_or(&names[0]);
    if *name == "--help" {
        return String::new();
    }
    observed.add(command, name);
    if *name != names[0] {
        observed.add(command, &format!("{name} {}", names[0]));
    }
    if usage.split(' ').any(|word| word == *name) {
        observed.add(command, &format!("{name} {MANDATORY}"));
    }
    if let Some((_, placeholder)) = heading.split_once('<') {
        observed.add(command, &format!("{name} takes a value"));
        if placeholder.contains('|') {
            let choices = placeholder.split(['|', '>']);
            for choice in choices.filter(|choice| choice.starts_with(|c: char| c.is_ascii_lowercase())) {
                observed.add(command, &format!("{name} value {choice}"));
            }
        }
    }
    name.to_string()
}

/// Adds the default, the environment variable and the possible values in one line of an argument's description.
fn add_details(observed: &mut Observed, command: &str, argument: &str, text: &str) {
    let note = |start: &str| text.split_once(start).and_then(|(_, rest)| rest.split(']').next());
    if let Some(default) = note("[default: ") {
        observed.add(command, &format!("{argument} = {default}"));
    }
    if let Some((variable, _)) = note("[env: ").and_then(|assignment| assignment.split_once('=')) {
        observed.add(command, &format!("{argument} from {variable}"));
    }
    let listed = text.strip_prefix("- ").and_then(|item| item.split(':').next());
    for value in note("[possible values: ").into_iter().flat_map(|values| values.split(", ")).chain(listed) {
        observed.add(command, &format!("{argument} value {value}"));
    }
}
