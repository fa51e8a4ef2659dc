//! `token`: creates, lists and revokes join tokens.

use crate::Context;
use anyhow::Result;
use manage::access::{Refusal, Role, Token as Secret, TokenId, TokenInfo, TokenOptions};
use operations::printed;
use overview::access::{role_name, show_time};
use serde_json::{Value, json};
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::units;

/// Create, list and revoke the tokens with which hosts join the cluster.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage token create
  pstorage token create --role client --expires 10m --uses 1
  pstorage token list
  pstorage token revoke 5f0c1d2e3a4b6978")]
pub struct Token {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum HostRole {
    /// Runs servers, and can administer the cluster.
    Storage,
    /// Uses all files and volumes, and administers nothing.
    Client,
}

/// How long a token is valid. `None` means for ever.
#[derive(Clone, Copy)]
pub struct Lifetime(pub Option<Duration>);

#[derive(clap::Subcommand)]
enum Command {
    /// Create a token, and print the command that uses it.
    #[command(after_help = "Examples:
  pstorage token create
  pstorage token create --role client --expires 7d --json | jq -r .token

The token is a secret, and is shown only once. It also lets the joining host verify the cluster. A password change removes all
tokens. For a key that reaches only some volumes, see `pstorage key create`.")]
    Create {
        /// What the hosts that join with it may do.
        #[arg(long, value_enum, default_value = "storage")]
        role: HostRole,
        /// How long it is valid, such as 30m or 7d, or `never`.
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_lifetime)]
        expires: Lifetime,
        /// How many hosts can join with it. Defaults to any number.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
    },
    /// List the tokens, without their secrets.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage token list")]
    List,
    /// Make a token invalid. The hosts that have joined with it keep their keys.
    #[command(after_help = "Example:\n  pstorage token revoke 5f0c1d2e3a4b6978")]
    Revoke {
        /// Its id, or the token itself.
        #[arg(value_name = "TOKEN", value_parser = parse_id)]
        id: TokenId,
    },
}

pub fn parse_lifetime(text: &str) -> Result<Lifetime, String> {
    match text.trim() {
        "never" => Ok(Lifetime(None)),
        time => input::duration::positive_seconds(time).map(|seconds| Lifetime(Some(Duration::from_secs(seconds)))),
    }
}

fn parse_id(text: &str) -> Result<TokenId, String> {
    let id = text.trim().parse().ok().or_else(|| text.parse().ok().map(|token: Secret| token.id()));
    id.ok_or_else(|| "expected an id from `pstorage token list`, or a token".into())
}

fn state(token: &TokenInfo) -> &'static str {
    match token.ended {
        None => "valid",
        Some(Refusal::Revoked) => "revoked",
        Some(Refusal::UsedUp) => "used-up",
        Some(_) => "expired",
    }
}

fn to_json(token: &TokenInfo) -> Value {
    printed::access::join_token(&token.record, state(token))
}

fn to_row(token: &TokenInfo) -> Vec<Cell> {
    let record = &token.record;
    let used = record.uses.map_or(record.used.to_string(), |uses| format!("{} of {uses}", record.used));
    let (id, expires) = (record.id().to_string(), record.expires.map_or("never".into(), show_time));
    [&id, role_name(&record.kind), state(token), &used, &expires].map(Cell::text).into()
}

impl Token {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let cluster = context.cluster();
        match self.command {
            Command::Create { role, expires: Lifetime(expires), uses } => {
                let role = if matches!(role, HostRole::Storage) { Role::Server } else { Role::Client };
                let token = cluster.tokens().create(&TokenOptions { role, expires, uses })?;
                let (id, text) = (token.id().to_string(), token.to_string());
                if self.json {
                    println!("{}", json!({ "id": id, "token": text, "command": format!("pstorage join {text}") }));
                } else {
                    let time =
                        expires.map_or("until it is revoked".into(), |time| format!("for {}", units::duration(time)));
                    let disk = if role == Role::Server { " --disk PATH" } else { "" };
                    println!("Token {id} is valid {time}. Keep it secret, and run this on the new host:");
                    println!("  pstorage join {text}{disk}");
                }
            }
            Command::List => match cluster.tokens().list()? {
                all if self.json => println!("{}", json!({ "tokens": Vec::from_iter(all.iter().map(to_json)) })),
                all if all.is_empty() => println!("There are no tokens. Create one with `pstorage token create`."),
                all => {
                    let columns = &["ID", "ROLE", "STATE", "USED", "EXPIRES (UTC)"];
                    Table { columns, rows: all.iter().map(to_row).collect() }.print();
                }
            },
            Command::Revoke { id } => {
                cluster.tokens().revoke(id)?;
                match self.json {
                    true => println!("{}", json!({ "id": id.to_string(), "state": "revoked" })),
                    false => {
                        println!("Token {id} is revoked. `pstorage key list` shows the hosts that have joined with it.")
                    }
                }
            }
        }
        Ok(())
    }
}
