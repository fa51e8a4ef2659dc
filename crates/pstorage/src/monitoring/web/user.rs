//! `web user`: adds, lists, changes and removes the dashboard's users.

use crate::volumes::volume::Outcome;
use anyhow::{Context, Result};
use operations::{destructive, printed};
use overview::access::show_time;
use serde_json::json;
use session::cluster::ClusterSpec;
use std::io::IsTerminal;
use terminal::table::{Cell, Table};
use web_access::WebAccess;
use web_access::users::{WebRole, WebUser};

#[derive(clap::Subcommand)]
pub enum Command {
    /// Add a user. It asks for the password, or reads it from standard input.
    #[command(after_help = "Examples:
  pstorage -c mycl web user add admin --role administrator
  pstorage -c mycl web user add ops --role viewer < password.txt

A password has 8 to 256 characters.")]
    Add {
        name: String,
        /// viewer, operator or administrator.
        #[arg(long)]
        role: WebRole,
    },
    /// List the users and their roles.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage -c mycl web user list

After a change of the cluster password, a user is `locked` until `pstorage web user password` sets a new password."
    )]
    List,
    /// Change a user's role, also for the sessions that are open.
    #[command(after_help = "Example:\n  pstorage -c mycl web user set ops --role operator")]
    Set {
        name: String,
        /// viewer, operator or administrator.
        #[arg(long)]
        role: WebRole,
    },
    /// Set a user's password, and end the user's sessions. It asks for the password, or reads it from standard input.
    #[command(after_help = "Example:\n  pstorage -c mycl web user password ops")]
    Password { name: String },
    /// Remove a user, and end the user's sessions on all hosts.
    #[command(after_help = "Example:
  pstorage -c mycl web user remove ops

The tokens and keys that an administrator has created stay valid.")]
    Remove {
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

fn read_password(name: &str) -> Result<String> {
    let is_piped = !std::io::stdin().is_terminal();
    let typed = crate::setup::auth::read_password(is_piped, &format!("New password of web user `{name}`"), true)?;
    String::from_utf8(typed).ok().context("the password is not valid UTF-8, so no browser could send it")
}

fn to_row(user: &WebUser) -> Vec<Cell> {
    let state = if user.is_locked() { "locked" } else { "active" };
    [&user.name, user.role.name(), state, &show_time(user.created)].map(Cell::text).into()
}

pub fn run(at: &ClusterSpec, command: &Command, as_json: bool) -> Result<()> {
    // Before any prompt.
    session::leader::require_server_key(at.name()?)?;
    let cluster = crate::observer::cluster(at);
    let users = cluster.web_users();
    let print = |user: WebUser, text| Outcome { json: printed::access::user(&user), text }.print(as_json);
    match command {
        Command::Add { name, role } => {
            print(users.add(name, *role, &read_password(name)?)?, format!("Added user `{name}` with the role {role}."))
        }
        Command::Set { name, role } => {
            print(users.set(name, Some(*role), None)?, format!("User `{name}` now has the role {role}."))
        }
        Command::Password { name } => {
            users.get(name)?;
            let user = users.set(name, None, Some(&read_password(name)?))?;
            print(user, format!("Set the password of user `{name}`, whose sessions have ended."))
        }
        Command::Remove { name, yes } => {
            destructive::access::user_removal(name)
                .run(&cluster, *yes, |cluster| Ok(cluster.web_users().remove(name)?))?;
            Outcome { json: json!({ "name": name }), text: format!("Removed user `{name}`.") }.print(as_json)
        }
        Command::List => match users.list()? {
            all if as_json => println!("{}", json!({ "users": Vec::from_iter(all.iter().map(printed::access::user)) })),
            all if all.is_empty() => println!("No users. Add one with `pstorage web user add NAME --role ROLE`."),
            all => {
                Table { columns: &["USER", "ROLE", "STATE", "CREATED"], rows: all.iter().map(to_row).collect() }.print()
            }
        },
    }
    Ok(())
}
