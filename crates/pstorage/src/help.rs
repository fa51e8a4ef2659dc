//! The program's own help: a short page with what most people need, and a page with all commands for `help --all`.
//!
//! Both list the commands under headings, which clap does only for options.

use crate::older;
use clap::Command;
use clap::builder::StyledStr;
use std::ffi::OsString;
use std::fmt::Write;

/// The commands of the short page. Their summaries are shorter than their own, so that the page fits 80 columns.
const COMMON: [(&str, &[(&str, &str)]); 2] = [
    (
        "Everyday commands",
        &[
            ("status", "Show whether data is safe and available, and what to do next"),
            ("volume", "Create, import, snapshot, clone and map volumes"),
            ("backup", "Back up volumes and directories, and restore them"),
            ("nbd", "Serve volumes to QEMU and other NBD clients"),
            ("mount", "Mount the cluster as a file system"),
            ("fs", "Work with files without a mount"),
            ("attr", "Get and set replicas, erasure coding and quotas"),
            ("ha", "Keep services and guests running when hosts fail"),
            ("web", "Serve the dashboard, and manage its users and tokens"),
            ("event", "List the cluster's events"),
            ("top", "Watch the load of servers and clients"),
        ],
    ),
    (
        "Setting up and operating",
        &[
            ("dev", "Try pstorage: run a whole cluster on this host"),
            ("init", "Create a cluster on its first host"),
            ("join", "Add this host to a cluster"),
            ("token", "Create a token with which a host joins"),
            ("host", "List and remove hosts, and check whether they may stop"),
            ("disk", "List, add, replace and remove disks"),
            ("maintenance", "Start and end the maintenance of a host"),
            ("config", "List, get and set the cluster's settings"),
            ("jobs", "Follow, pause and resume recovery and rebalancing"),
            ("scrub", "Verify stored data, and repair it"),
            ("upgrade", "Show the versions in the cluster, and finish an upgrade"),
        ],
    ),
];

const COMMON_NOTES: &str = "Examples:
  pstorage init mycl --disk /dev/sdb       create a cluster
  pstorage volume create vm1 --size 10G    create a disk for a guest
  pstorage -c dev status                   choose one of several clusters

`pstorage help --all` lists all commands, and `COMMAND --help` describes one.";

/// Each heading of the full page with its commands. The older names follow them.
const GROUPS: [(&str, &str); 9] = [
    ("Everyday commands", "status space volume backup mirror mount share fs attr ha event top help"),
    ("Setting up", "dev init join token host site disk service discover dissolve"),
    ("Operating", "maintenance config jobs scrub encode upgrade shutdown startup metadata trash"),
    ("Monitoring and testing", "web notify stat report bench hwflush-check"),
    ("Access control", "auth key"),
    ("Gateways and snapshot stores", "nbd vhost-user iscsi csnap"),
    ("Nodes and coordination", "node group lock"),
    ("Single servers, for a setup by hand", "mds cs"),
    (
        "Daemons and hooks, which other programs start",
        "mdsd csd agent ha-manager host-manager csi kubernetes libvirt-hook proxmox",
    ),
];

const HEADER: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}";

/// Removes the `--all` of `help --all` or `--help --all`, which clap's own help does not take. Returns whether it was there.
pub fn take_all_flag(args: &mut Vec<OsString>) -> bool {
    let is_given = matches!(&args[..], [_, .., help, all] if all == "--all" && ["help", "--help", "-h"].iter().any(|word| help == word));
    args.pop_if(|_| is_given).is_some()
}

/// Returns a definition that serves only to print the short page.
pub fn with_common_commands(root: Command) -> Command {
    let rows =
        |commands: &[(&'static str, &str)]| Vec::from_iter(commands.iter().map(|(name, text)| (*name, (*text).into())));
    let list = list(&root, &COMMON.map(|(title, commands)| (title, rows(commands))));
    with_text(root, format!("{list}\n\n{COMMON_NOTES}"), HEADER.into())
}

/// Returns a definition that serves only to print the full page. Its commands are hidden, so that clap does not list them
/// again.
pub fn with_all_commands(root: Command) -> Command {
    // Building adds the `help` command, and the summaries of the deferred commands.
    let mut built = root.clone();
    built.build();
    let row = |name| Some((name, built.find_subcommand(name)?.get_about()?.to_string()));
    let mut groups = Vec::from(GROUPS.map(|(title, names)| (title, Vec::from_iter(names.split(' ').filter_map(row)))));
    let older = older::NAMES.map(|(name, current)| (name, format!("Now `{}`", current.join("`, `"))));
    groups.push(("Older names, which keep working", older.into()));
    let list = list(&root, &groups);
    with_text(root, list, format!("{HEADER}{{all-args}}{{after-help}}")).mut_subcommands(|command| command.hide(true))
}

/// Formats headings, each with the names and summaries of its commands.
fn list(root: &Command, groups: &[(&str, Vec<(&str, String)>)]) -> String {
    let (heading, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = groups.iter().flat_map(|(_, rows)| rows).map(|(name, _)| name.len()).max().unwrap_or(0);
    let sections = groups.iter().map(|(title, rows)| {
        let mut text = format!("{heading}{title}:{heading:#}");
        for (name, summary) in rows {
            _ = write!(text, "\n  {literal}{name:width$}{literal:#}  {summary}");
        }
        text
    });
    Vec::from_iter(sections).join("\n\n")
}

fn with_text(root: Command, text: String, template: String) -> Command {
    let literal = root.get_styles().get_literal();
    let usage = format!("{literal}{}{literal:#} [OPTIONS] <COMMAND>", root.get_name());
    root.before_help(StyledStr::from(text)).override_usage(usage).help_template(template)
}
