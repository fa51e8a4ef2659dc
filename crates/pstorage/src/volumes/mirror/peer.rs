//! `mirror peer`: pairs two clusters.

use super::Output;
use anyhow::{Context, Result};
use manage::Cluster;
use manage::mirrors::{Peer, PeerChange, Rights};
use operations::{destructive, printed};
use serde_json::{Value, json};
use std::io::{IsTerminal, Read};
use terminal::table::{Cell, Table};
use terminal::units;

const TOKEN_MAX: u64 = 64 << 10;

/// Pair this cluster with another one.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c west mirror peer token east --volumes 'db-*' > token
  pstorage -c east mirror peer add west < token

The storage hosts of each cluster must reach those of the other on TCP port 2513.")]
pub struct PeerArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Args)]
struct NewPeer {
    /// This cluster's name for the other one.
    name: String,
    /// The volumes that the peer may create here, in which * stands for any text.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    volumes: Vec<String>,
    /// The largest sum of the sizes of the peer's copies here, such as 2T. By default, there is no limit.
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    quota: Option<u64>,
    /// The addresses at which the peer reaches this cluster. Defaults to those of the storage hosts.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    advertise: Vec<String>,
}

impl NewPeer {
    fn rights(&self) -> Rights<'_> {
        Rights { volumes: &self.volumes, quota: self.quota.unwrap_or(0) }
    }
}

/// A number without a unit would be a few bytes, which no copy fits into.
fn parse_quota(text: &str) -> Result<u64, String> {
    manage::volumes::missing_unit(text).map_or_else(|| input::size::bytes(text), Err)
}

#[derive(clap::Subcommand)]
enum Command {
    /// Print a token with which another cluster becomes a peer.
    #[command(mut_arg("volumes", |arg| arg.required(true)), after_help = "Example:
  pstorage -c west mirror peer token east --volumes 'db-*,vm-*' > token

Run it in the cluster that is to get the copies. The token is a secret. It works once, within a day.")]
    Token(NewPeer),
    /// Become the peer of the cluster that has issued a token.
    #[command(after_help = "Example:
  pstorage -c east mirror peer add west < token

Without --volumes, the peer can add no mirrors of its own here. A switch and a failback work without it.")]
    Add {
        #[command(flatten)]
        peer: NewPeer,
        /// Defaults to standard input, which other users cannot see.
        token: Option<String>,
    },
    /// List the peers.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage -c east mirror peer list")]
    List,
    /// Replace the scope, the quota or the addresses of a peer.
    #[command(after_help = "Example:\n  pstorage -c east mirror peer set west --address 10.1.0.1,10.1.0.2")]
    Set {
        name: String,
        /// The volumes that the peer may create here for new mirrors. Existing mirrors continue.
        #[arg(long, value_name = "PATTERN", value_delimiter = ',', num_args = 0..=1, required_unless_present_any = ["address", "quota"])]
        volumes: Option<Vec<String>>,
        /// The largest sum of the sizes of the peer's copies here, or 0 for no limit. It stops only new and growing copies.
        #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
        quota: Option<u64>,
        /// The addresses of the peer's hosts.
        #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
        address: Option<Vec<String>>,
    },
    /// Revoke a peer. Its mirrors stop, and their volumes stay.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage -c east mirror peer remove west")]
    Remove {
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

fn read_token() -> Result<String> {
    let (mut text, input) = (String::new(), std::io::stdin());
    let result = if input.is_terminal() {
        eprintln!("Paste the token:");
        input.read_line(&mut text)
    } else {
        input.take(TOKEN_MAX).read_to_string(&mut text)
    };
    result.context("cannot read the token from standard input").map(|_| text)
}

pub(super) fn run(cluster: &Cluster, a: &PeerArgs, output: Output) -> Result<()> {
    let mirrors = cluster.mirrors();
    match &a.command {
        Command::Token(new @ NewPeer { name, advertise, .. }) => {
            let token = mirrors.invite_peer(name, new.rights(), advertise)?;
            output.line(json!({ "name": name, "token": token }), &token);
        }
        Command::Add { peer: new @ NewPeer { name, advertise, .. }, token } => {
            let peer = mirrors.add_peer(name, &token.clone().map_or_else(read_token, Ok)?, new.rights(), advertise)?;
            output.line(printed::mirrors::peer(&peer), &format!("Added peer `{name}`."));
        }
        Command::List => {
            let all = mirrors.peers()?;
            let list = |all: &[String]| Cell::text(if all.is_empty() { "-".into() } else { all.join(",") });
            let row = |peer: &Peer| {
                let state = if peer.is_paired() { "paired" } else { "invited" };
                let quota = Cell::text(peer.quota.map_or("-".into(), units::bytes));
                vec![Cell::text(&peer.name), Cell::text(state), list(&peer.volumes), list(&peer.addresses), quota]
            };
            let table = Table {
                columns: &["PEER", "STATE", "MAY CREATE", "ADDRESSES", "QUOTA"],
                rows: all.iter().map(row).collect(),
            };
            output.table(
                json!({ "peers": Value::from_iter(all.iter().map(printed::mirrors::peer)) }),
                &table,
                "The cluster has no mirror peers.",
            );
        }
        Command::Set { name, volumes, quota, address } => {
            let change = PeerChange { volumes: volumes.as_deref(), quota: *quota, addresses: address.as_deref() };
            let peer = mirrors.set_peer(name, change)?;
            output.line(printed::mirrors::peer(&peer), &format!("Changed peer `{name}`."));
        }
        Command::Remove { name, yes } => {
            destructive::mirrors::peer_removal(name)
                .run(cluster, *yes, |cluster| Ok(cluster.mirrors().remove_peer(name)?))?;
            output.line(json!({ "name": name }), &format!("Removed peer `{name}`."));
        }
    }
    Ok(())
}
