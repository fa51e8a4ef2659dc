//! How the program was called, which decides how its arguments are parsed and how a failure is reported.

use crate::files::mount;
use crate::{guesses, help};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, Parser};
use operations::Cause;
use serde_json::json;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use terminal::{escape, exit, output};

/// The names of links to the program, each with the command that it runs: `mdsd -r DIR` is `pstorage mdsd -r DIR`.
const LINKS: [(&str, &str); 10] = [
    ("mdsd", "mdsd"),
    ("csd", "csd"),
    ("pstorage-eventlog", "get-event"),
    ("pstorage-iscsi", "iscsi"),
    ("pstorage-stat", "stat"),
    ("pstorage-hwflush-check", "hwflush-check"),
    ("pstorage-generator", "generate-units"),
    ("pstorage-mount", "mount"),
    ("mount.pstorage", "mount"),
    ("mount.fuse.pstorage", "mount"),
];

pub struct Invocation {
    args: Vec<OsString>,
    wants_json: bool,
}

impl Invocation {
    pub fn of_this_process() -> Invocation {
        Invocation { args: std::env::args_os().collect(), wants_json: false }
    }

    pub fn program_name(&self) -> String {
        let name = self.args.first().and_then(|path| Path::new(path).file_name());
        name.unwrap_or_default().to_string_lossy().into_owned()
    }

    fn link(&self) -> Option<(&'static str, &'static str)> {
        LINKS.into_iter().find(|(name, _)| *name == self.program_name())
    }

    /// mount(8) gives some options and exit codes of its helpers a meaning of its own.
    pub fn is_mount_helper(&self) -> bool {
        self.link().is_some_and(|(name, _)| name.starts_with("mount."))
    }

    /// The error may also be a request for help or for the version.
    pub fn parse<A: Parser>(&mut self) -> Result<A, clap::Error> {
        if self.is_mount_helper() {
            self.args.iter_mut().skip(1).filter(|arg| *arg == "-f").for_each(|arg| *arg = mount::PRETEND.into());
        }
        if self.args.iter().rev().skip(1).any(|arg| arg == "--json") {
            let mut root = self.as_called(A::command());
            root.build();
            move_json_flag(&root, &mut self.args);
        }
        let mut expanded = self.args.clone();
        self.link().inspect(|(_, command)| expanded.insert(1, command.into()));
        match A::command().try_get_matches_from(expanded) {
            Ok(matches) => {
                self.wants_json = has_json_flag(&matches);
                A::from_arg_matches(&matches)
            }
            Err(e) => {
                self.wants_json = self.args.iter().take_while(|arg| *arg != "--").any(|arg| arg == "--json");
                let wants_all = self.link().is_none() && help::take_all_flag(&mut self.args);
                // The message quotes arguments, so parse again with escaped arguments to get a safe one.
                let escaped = self.args.iter().map(|arg| escape::bytes(arg.as_encoded_bytes()));
                // clap takes an option from the environment for an argument, and then shows no help.
                let is_bare = self.args.len() == 1 && e.kind() == ErrorKind::MissingSubcommand;
                let is_help = is_bare
                    || matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand);
                let root = if wants_all {
                    help::with_all_commands(A::command())
                } else if is_help && self.link().is_none() {
                    help::with_common_commands(A::command())
                } else {
                    A::command()
                };
                let root = if is_bare { root.mut_args(|arg| arg.env(None)) } else { root };
                let error = self.as_called(root).try_get_matches_from(escaped).err().unwrap_or(e);
                Err(guesses::with_better_tip(error, &self.args))
            }
        }
    }

    /// Returns the definition whose usage and version name the program as it was called.
    fn as_called(&self, root: Command) -> Command {
        let linked = self.link().and_then(|(name, command)| Some((name, root.find_subcommand(command)?.clone())));
        let Some((name, command)) = linked else { return root };
        // `stat` has a -V of its own.
        let version = Arg::new("version").long("version").action(ArgAction::Version).help("Print version");
        let version = version.display_order(usize::MAX);
        let command = command.name(name).bin_name(name).version(concat!("(pstorage) ", env!("CARGO_PKG_VERSION")));
        command.disable_version_flag(true).arg(version).args(root.get_arguments().filter(|arg| arg.is_global_set()))
    }

    /// Prints a usage error, the help or the version, and returns the matching exit code.
    pub fn report_usage(&self, e: &clap::Error) -> ExitCode {
        if e.use_stderr() {
            let text = e.to_string();
            let cause = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
            self.print_json_error("usage", Cause::Malformed, &cause.split_whitespace().collect::<Vec<_>>().join(" "));
        }
        exit::usage(e, self.is_mount_helper())
    }

    /// Reports the result of the command.
    pub fn finish(&self, result: anyhow::Result<ExitCode>) -> ExitCode {
        result.and_then(|code| output::check().map(|()| code)).unwrap_or_else(|e| {
            // Some commands check their arguments further than the parser can.
            if let Some(usage) = e.downcast_ref() {
                return self.report_usage(usage);
            }
            self.print_json_error("failure", cause_of(&e), &format!("{e:#}"));
            eprintln!("pstorage: {e:#}");
            exit::failed(&e, self.is_mount_helper())
        })
    }

    /// A second document would break the readers of what the command has already printed.
    fn print_json_error(&self, kind: &str, cause: Cause, message: &str) {
        if self.wants_json && !output::is_used() {
            println!("{}", json!({ "error": { "kind": kind, "cause": cause.name(), "message": message } }));
        }
    }
}

/// Classifies a failure as the REST API would.
pub fn cause_of(error: &anyhow::Error) -> Cause {
    Cause::Kind(error.downcast_ref().map_or_else(|| manage::ErrorKind::of(error), manage::Error::kind))
}

/// Moves a `--json` that precedes a subcommand behind the innermost one, which accepts or rejects it. As a global option it
/// would also be accepted by the commands that print no JSON.
fn move_json_flag(root: &Command, args: &mut [OsString]) {
    let (mut command, mut flag, mut name, mut next) = (root, None, 0, 1);
    while let Some(word) = args.get(next).and_then(|word| word.to_str()).filter(|_| command.has_subcommands()) {
        let is_named = |arg: &&Arg| {
            arg.get_long().is_some_and(|long| word == format!("--{long}"))
                || arg.get_short().is_some_and(|short| word == format!("-{short}"))
        };
        if let Some(inner) = command.find_subcommand(word) {
            (command, name) = (inner, next);
        } else if let Some(option) = command.get_arguments().chain(root.get_arguments()).find(is_named) {
            next += usize::from(option.get_action().takes_values());
        } else if word == "--json" {
            flag = Some(next);
        } else if word == "--" || !word.starts_with('-') {
            break;
        }
        next += 1;
    }
    if let Some(flag) = flag.filter(|flag| *flag < name) {
        args[flag..=name].rotate_left(1);
    }
}

fn has_json_flag(matches: &ArgMatches) -> bool {
    matches!(matches.try_get_one("json"), Ok(Some(true)))
        || matches.subcommand().is_some_and(|(_, inner)| has_json_flag(inner))
}
