//! `web token`: creates, lists and revokes the dashboard's tokens.

use crate::volumes::volume::Outcome;
use anyhow::Result;
use host_cli::{Lifetime, parse_lifetime};
use manage::access::{Rights, Scope};
use operations::{destructive, printed};
use overview::access::show_time;
use serde_json::json;
use session::cluster::ClusterSpec;
use session::keys::unix_time;
use terminal::table::{Cell, Table};
use types::plural;
use web_access::WebAccess;
use web_access::tokens::{WebToken, WebTokenOptions};
use web_access::users::WebRole;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a token and print it. It cannot be shown again.
    #[command(after_help = "Examples:
  TOKEN=$(pstorage -c mycl web token create admin)
  pstorage -c mycl web token create team-a --volumes 'team-a-*' --allow manage,snapshot
  pstorage -c mycl web token create contractor --role viewer --expires 30d
  pstorage -c mycl web token create prometheus --allow monitor

Without --role, --volumes and --allow, a token allows everything. `pstorage web user --help` describes the roles.

The rights of a scoped token are:
  read      List and download the volumes and their snapshots.
  write     Read, and with snapshot also roll back.
  snapshot  Read, and take, schedule and delete snapshots.
  manage    Write, and create, import, clone, resize, rename, attach and delete volumes.
  monitor   Read the status, the metrics and the events of the whole cluster, which name all its volumes.

A scoped token reaches its volumes below /api/v2/, and no iSCSI target. Unless the server runs with --require-login, clients
without any token can still list all volumes below /api/v1/.")]
    Create {
        name: String,
        /// viewer, operator or administrator. The default is administrator.
        #[arg(long)]
        role: Option<WebRole>,
        /// Limit it to these volumes, in whose names `*` stands for any text. Repeat the option, or separate patterns with commas.
        #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
        volumes: Vec<String>,
        /// Limit it to these rights, separated by commas. With --volumes, the default is read,write.
        #[arg(long, value_name = "RIGHTS")]
        allow: Option<Rights>,
        /// How long it is valid, such as 12h or 90d, or `never`.
        #[arg(long, value_name = "TIME", default_value = "never", value_parser = parse_lifetime)]
        expires: Lifetime,
    },
    /// List the tokens, without their secrets.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage -c mycl web token list

A token is `valid`, `expired`, or `local` if only this host's dashboard accepts it."
    )]
    List,
    /// Revoke a token on all hosts, and end the sessions that were opened with it.
    #[command(after_help = "Example:
  pstorage -c mycl web token revoke admin

If several hosts had a token with this name before they were upgraded from release 0.3, it revokes them all.")]
    Revoke {
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

/// Returns the patterns and the rights.
fn describe(token: &WebToken) -> (Option<Vec<&str>>, Option<Vec<&str>>) {
    token.scope().map(|scope| (scope.volumes.iter().map(String::as_str).collect(), scope.rights.names())).unzip()
}

fn to_row(token: &WebToken) -> Vec<Cell> {
    let list = |items: Option<Vec<&str>>, unlimited: &str| match items {
        Some(items) if items.is_empty() => "-".into(),
        Some(items) => items.join(","),
        None => unlimited.into(),
    };
    let ((volumes, allow), expires) = (describe(token), token.expires.map_or("never".into(), show_time));
    let rights = list(allow, if token.role() == WebRole::Administrator { "(all)" } else { "(role)" });
    let (name, state, host) = (token.name.clone(), token.state(unix_time()).into(), token.host.clone());
    [name, show_time(token.created), list(volumes, "(all)"), rights, state, expires, host, token.role().to_string()]
        .map(Cell::text)
        .into()
}

pub fn run(at: &ClusterSpec, command: &Command, as_json: bool) -> Result<()> {
    let cluster = crate::observer::cluster(at);
    match command {
        Command::Create { name, role, volumes, allow, expires: Lifetime(expires) } => {
            let scope = (allow.is_some() || !volumes.is_empty()).then(|| Scope {
                volumes: volumes.iter().map(|pattern| pattern.trim().into()).collect(),
                rights: allow.unwrap_or(Rights::WRITE),
            });
            let (token, secret) =
                cluster.web_tokens().create(name, &WebTokenOptions { role: *role, scope, expires: *expires })?;
            let mut json = printed::access::token(&token);
            json["token"] = json!(secret);
            Outcome { json, text: secret }.print(as_json);
        }
        Command::Revoke { name, yes } => {
            let revocation = destructive::access::token_revocation(name);
            let count = revocation.run(&cluster, *yes, |cluster| Ok(cluster.web_tokens().revoke(name)?))?.len();
            let text = match count {
                1 => format!("Revoked token `{name}`."),
                _ => format!("Revoked {} named `{name}`.", plural::count(count, "token")),
            };
            Outcome { text, json: json!({ "name": name, "count": count }) }.print(as_json);
        }
        Command::List => match cluster.web_tokens().list()? {
            all if as_json => {
                println!("{}", json!({ "tokens": Vec::from_iter(all.iter().map(printed::access::token)) }))
            }
            all if all.is_empty() => println!("No tokens. Create one with `pstorage web token create NAME`."),
            all => {
                let columns = &["TOKEN", "CREATED", "VOLUMES", "RIGHTS", "STATE", "EXPIRES", "CREATED ON", "ROLE"];
                Table { columns, rows: all.iter().map(to_row).collect() }.print();
            }
        },
    }
    Ok(())
}
