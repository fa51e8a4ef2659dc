//! `share user`: the users of an SMB share.

use super::print;
use crate::setup::auth::read_password;
use anyhow::{Context, Result, ensure};
use clap::builder::BoolishValueParser;
use manage::Cluster;
use manage::shares::{User, UserChange, Users, check_new_user, check_user_name, find_user, nt_hash};
use operations::{destructive, printed};
use serde_json::json;
use terminal::table::{Cell, Table};

/// Manage the users of an SMB share.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage share user add docs editor --uid 1000
  pstorage share user list docs

The users belong to the share, and need no account on any host.")]
pub struct UserArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Args)]
struct Target {
    /// The share.
    share: String,
    /// The user's name.
    user: String,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Add a user. The files' permissions apply to the user's ids.
    #[command(after_help = "Examples:
  pstorage share user add docs editor --uid 1000 --groups 100
  pstorage share user add docs viewer --uid 1001 --read-only -P < password")]
    Add {
        #[command(flatten)]
        target: Target,
        /// The user id that owns the user's files. Defaults to that of this host's account with the same name.
        #[arg(long)]
        uid: Option<u32>,
        /// The primary group id. Defaults to --uid, or to that of the account.
        #[arg(long)]
        gid: Option<u32>,
        /// The ids of further groups.
        #[arg(long, value_name = "GIDS", value_delimiter = ',')]
        groups: Vec<u32>,
        /// Let the user change nothing, whatever the permissions say.
        #[arg(long)]
        read_only: bool,
        /// Read the password from standard input.
        #[arg(short = 'P', long)]
        password_stdin: bool,
    },
    /// List the users.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage share user list docs")]
    List {
        /// The share.
        share: String,
    },
    /// Change a user's groups or rights. The sessions of that user end.
    #[command(after_help = "Examples:
  pstorage share user set docs editor --groups 100,200
  pstorage share user set docs editor --read-only yes")]
    Set {
        #[command(flatten)]
        target: Target,
        /// The primary group id.
        #[arg(long)]
        gid: Option<u32>,
        /// The ids of further groups. The list replaces the previous one, and the option without a list empties it.
        #[arg(long, value_name = "GIDS", value_delimiter = ',', num_args = 0..=1)]
        groups: Option<Vec<u32>>,
        /// Whether the user can change nothing, whatever the permissions say.
        #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        read_only: Option<bool>,
    },
    /// Change a user's password. The sessions of that user end.
    #[command(after_help = "Example:\n  pstorage share user password docs editor")]
    Password {
        #[command(flatten)]
        target: Target,
        /// Read the password from standard input.
        #[arg(short = 'P', long)]
        password_stdin: bool,
    },
    /// Remove a user. The sessions of that user end.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage share user remove docs editor")]
    Remove {
        #[command(flatten)]
        target: Target,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

/// Returns the uid and the gid of an account of this host.
fn local_ids(name: &str) -> Option<(u32, u32)> {
    let output = std::process::Command::new("getent").args(["--", "passwd", name]).output().ok()?;
    let mut ids = str::from_utf8(&output.stdout).ok()?.split(':').skip(2).map(|id| id.parse().ok());
    ids.next()?.zip(ids.next()?)
}

fn read_new_password(from_stdin: bool) -> Result<String> {
    let password = String::from_utf8(read_password(from_stdin, "Password", true)?).ok();
    password.context("the password is not UTF-8; choose another")
}

impl Target {
    /// `verb` completes "the user was".
    fn report(&self, verb: &str, as_json: bool) {
        let Target { share, user } = self;
        let text = format!("User `{user}` of share `{share}` was {verb}.");
        print(as_json, &json!({ "share": share, "name": user }), &text);
    }
}

fn print_list(users: &Users, share: &str) {
    if users.is_empty() {
        return println!("The share has no users; add one with `pstorage share user add {share} USER`.");
    }
    let row = |(name, user): (&String, &User)| {
        let groups = Vec::from_iter(user.groups.iter().map(u32::to_string)).join(",");
        let (groups, access) =
            (if groups.is_empty() { "-" } else { &groups }, if user.read_only { "read" } else { "write" });
        [name.as_str(), &user.uid.to_string(), &user.gid.to_string(), groups, access].map(Cell::text).into()
    };
    Table { columns: &["USER", "UID", "GID", "GROUPS", "ACCESS"], rows: users.iter().map(row).collect() }.print();
}

pub(super) fn run(cluster: &Cluster, a: &UserArgs, as_json: bool) -> Result<()> {
    let shares = cluster.shares();
    match &a.command {
        Command::Add { target, uid, gid, groups, read_only, password_stdin } => {
            // A mistake must show before the password is asked for.
            check_user_name(&target.user)?;
            check_new_user(&mut shares.get(&target.share)?, &target.user)?;
            let ids = uid.map(|uid| (uid, uid)).or_else(|| local_ids(&target.user));
            let (uid, own_gid) =
                ids.with_context(|| format!("this host has no account `{}`; choose an id with --uid", target.user))?;
            let user = User {
                uid,
                gid: gid.unwrap_or(own_gid),
                groups: groups.clone(),
                read_only: *read_only,
                nt_hash: nt_hash(&read_new_password(*password_stdin)?),
            };
            shares.add_user(&target.share, &target.user, user)?;
            target.report("added", as_json);
        }
        Command::List { share } if as_json => println!("{}", printed::shares::users(&shares.users(share)?)),
        Command::List { share } => print_list(&shares.users(share)?, share),
        Command::Set { target: Target { share, user }, gid, groups, read_only } => {
            let change = UserChange { gid: *gid, groups: groups.clone(), read_only: *read_only };
            ensure!(!change.is_empty(), "nothing to change; see `pstorage share user set --help`");
            let json = printed::shares::user(user, &shares.change_user(share, user, &change)?);
            print(as_json, &json, &format!("User `{user}` of share `{share}` was changed."));
        }
        Command::Password { target, password_stdin } => {
            find_user(&mut shares.get(&target.share)?, &target.user)?;
            shares.set_password(&target.share, &target.user, &read_new_password(*password_stdin)?)?;
            target.report("given a new password", as_json);
        }
        Command::Remove { target, yes } => {
            let remove = |cluster: &Cluster| Ok(cluster.shares().remove_user(&target.share, &target.user)?);
            destructive::shares::user_removal(&target.share, &target.user).run(cluster, *yes, remove)?;
            target.report("removed", as_json);
        }
    }
    Ok(())
}
