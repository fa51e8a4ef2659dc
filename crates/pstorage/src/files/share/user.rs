//! `share user`: the users of an SMB share.

use super::print;
use crate::setup::auth::read_password;
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use shares::{Server, Share, User};
use std::collections::BTreeMap;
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
    /// Change a user's password. All clients of the share are disconnected, and reconnect.
    #[command(after_help = "Example:\n  pstorage share user password docs editor")]
    Password {
        #[command(flatten)]
        target: Target,
        /// Read the password from standard input.
        #[arg(short = 'P', long)]
        password_stdin: bool,
    },
    /// Remove a user. All clients of the share are disconnected, and those of other users reconnect.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage share user remove docs editor")]
    Remove(Target),
}

pub(super) fn to_json((name, user): (&String, &User)) -> Value {
    json!({ "name": name, "uid": user.uid, "gid": user.gid, "groups": user.groups, "read_only": user.read_only })
}

fn users_of(share: &mut Share) -> Result<&mut BTreeMap<String, User>> {
    match &mut share.server {
        Server::Smb(smb) => Ok(&mut smb.users),
        Server::Nfs(_) => {
            bail!("`{}` is an NFS share, which has no users; see `pstorage share set --help`", share.name)
        }
    }
}

/// Returns the uid and the gid of an account of this host.
fn local_ids(name: &str) -> Option<(u32, u32)> {
    let output = std::process::Command::new("getent").args(["--", "passwd", name]).output().ok()?;
    let mut ids = str::from_utf8(&output.stdout).ok()?.split(':').skip(2).map(|id| id.parse().ok());
    ids.next()?.zip(ids.next()?)
}

fn read_hash(from_stdin: bool) -> Result<[u8; 16]> {
    let password = String::from_utf8(read_password(from_stdin, "Password", true)?).ok();
    Ok(shares::nt_hash(&password.context("the password is not UTF-8; choose another")?))
}

impl Target {
    fn ensure_exists(&self, users: &BTreeMap<String, User>, is_expected: bool) -> Result<()> {
        let (Target { share, user }, exists) = (self, users.contains_key(&self.user));
        ensure!(exists || !is_expected, "share `{share}` has no user `{user}`; see `pstorage share user list {share}`");
        ensure!(!exists || is_expected, "share `{share}` already has the user `{user}`; remove that user first");
        Ok(())
    }

    /// Fails before the password is asked for.
    fn check(&self, at: &ClusterSpec, is_expected: bool) -> Result<()> {
        self.ensure_exists(users_of(&mut crate::observer::cluster(at).shares().get(&self.share)?)?, is_expected)
    }

    /// Replaces the user with the result of `change`. `verb` completes "the user was".
    fn change(
        &self,
        at: &ClusterSpec,
        (verb, is_expected): (&str, bool),
        as_json: bool,
        change: impl FnOnce(Option<User>) -> Option<User>,
    ) -> Result<()> {
        let Target { share, user } = self;
        crate::observer::cluster(at).shares().change(share, &format!("user {user} was {verb}"), |share| {
            let users = users_of(share)?;
            self.ensure_exists(users, is_expected)?;
            let new = change(users.remove(user));
            users.extend(new.map(|new| (user.clone(), new)));
            Ok(())
        })?;
        print(
            as_json,
            &json!({ "share": share, "name": user }),
            &format!("User `{user}` of share `{share}` was {verb}."),
        );
        Ok(())
    }
}

fn print_list(users: &BTreeMap<String, User>, share: &str) {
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

pub(super) fn run(at: &ClusterSpec, a: &UserArgs, as_json: bool) -> Result<()> {
    match &a.command {
        Command::Add { target, uid, gid, groups, read_only, password_stdin } => {
            shares::check_user_name(&target.user)?;
            target.check(at, false)?;
            let ids = uid.map(|uid| (uid, uid)).or_else(|| local_ids(&target.user));
            let (uid, own_gid) =
                ids.with_context(|| format!("this host has no account `{}`; choose an id with --uid", target.user))?;
            let (gid, nt_hash) = (gid.unwrap_or(own_gid), read_hash(*password_stdin)?);
            let user = User { uid, gid, groups: groups.clone(), read_only: *read_only, nt_hash };
            target.change(at, ("added", false), as_json, |_| Some(user))
        }
        Command::List { share: name } => {
            let mut share = crate::observer::cluster(at).shares().get(name)?;
            let users = users_of(&mut share)?;
            match as_json {
                true => println!("{}", json!({ "users": Value::from_iter(users.iter().map(to_json)) })),
                false => print_list(users, name),
            }
            Ok(())
        }
        Command::Password { target, password_stdin } => {
            target.check(at, true)?;
            let nt_hash = read_hash(*password_stdin)?;
            target.change(at, ("given a new password", true), as_json, |user| Some(User { nt_hash, ..user? }))
        }
        Command::Remove(target) => target.change(at, ("removed", true), as_json, |_| None),
    }
}
