//! `mirror`: keeps copies of volumes in another cluster, and fails over to them.

mod peer;

use super::backup::{Output, start_in_background};
use crate::observer::Terminal;
use anyhow::{Result, bail, ensure};
use manage::mirrors::{Change, Health, Mirrors, Outcome, Role, Settings, Status};
use manage::snapshots::{interval_text, parse_interval};
use manage::volumes::parse_bandwidth;
use manage::{Cluster, ClusterSpec};
use operations::{destructive, printed};
use overview::mirrors::{problem, table, time};
use serde_json::json;
use std::net::SocketAddr;
use terminal::confirm::confirm;
use terminal::units;
use types::plural;

/// Keep copies of volumes in another cluster, and fail over to them.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c west mirror peer token east --volumes 'db-*' > token
  pstorage -c east mirror peer add west < token
  pstorage -c east mirror add db-data db-log --name db --every 1m
  pstorage -c west mirror status

The primary cluster sends the changes at each interval. The copy is read-only until `switch` or `promote` makes it the primary.")]
pub struct MirrorArgs {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    /// Do not show progress.
    #[arg(short, long, global = true)]
    quiet: bool,
}

#[derive(clap::Args)]
struct Selection {
    #[arg(value_name = "MIRROR", required_unless_present = "all", conflicts_with_all = ["all", "peer"])]
    names: Vec<String>,
    /// All mirrors to which the command applies.
    #[arg(long)]
    all: bool,
    /// With --all, only the mirrors of this peer.
    #[arg(long, value_name = "NAME")]
    peer: Option<String>,
}

impl Selection {
    /// Returns the names. `--all` selects the mirrors to which the command `applies`.
    fn resolve(&self, mirrors: &Mirrors, applies: fn(&Status) -> bool) -> Result<Vec<String>> {
        if !self.all {
            return Ok(self.names.clone());
        }
        let mut all = mirrors.list()?.mirrors;
        if let Some(peer) = &self.peer {
            all.retain(|status| status.mirror.peer == *peer);
            ensure!(!all.is_empty(), "no mirror has the peer `{peer}`; see `pstorage mirror status`");
        }
        Ok(all.into_iter().filter(applies).map(|status| status.name).collect())
    }

    /// Like [`Self::resolve`], for a command that deals with the loss of one site, and would harm the mirrors of the others.
    fn resolve_for_one_peer(&self, mirrors: &Mirrors, applies: fn(&Status) -> bool) -> Result<Vec<String>> {
        if self.all && self.peer.is_none() {
            let has_one_peer = mirrors.list()?.mirrors.windows(2).all(|two| two[0].mirror.peer == two[1].mirror.peer);
            ensure!(has_one_peer, "the mirrors have several peers; choose one with --peer");
        }
        self.resolve(mirrors, applies)
    }
}

#[derive(clap::Args)]
struct Confirmed {
    #[command(flatten)]
    selection: Selection,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    Peer(peer::PeerArgs),
    /// Mirror one volume, or several as a consistent group.
    #[command(after_help = "Examples:
  pstorage -c east mirror add vm1 --every 5m
  pstorage -c east mirror add db-data db-log --name db --every 1m --rate 20M

The copies get the same names. The first transfer runs in the background, and `mirror sync` waits for a complete copy.")]
    Add {
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
        /// The name of the mirror. Defaults to that of the first volume.
        #[arg(long)]
        name: Option<String>,
        /// The cluster that gets the copy. Defaults to the only peer.
        #[arg(long, value_name = "NAME")]
        peer: Option<String>,
        /// The interval, such as 30s, 1m or 1h.
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval, default_value = "1m")]
        every: u64,
        /// Most bytes per second to send, such as 20M.
        #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
        rate: Option<u64>,
        /// Do not ask if the peer lacks the space for the copy.
        #[arg(short, long)]
        yes: bool,
    },
    /// Show the mirrors, with the age of each one's newest complete copy.
    #[command(visible_aliases = ["list", "ls"], after_help = "Example:\n  pstorage -c west mirror status")]
    Status {
        /// Show only this mirror.
        mirror: Option<String>,
    },
    /// Change the interval, the rate or the volumes, in the primary cluster.
    #[command(after_help = "Examples:
  pstorage -c east mirror set db --every 5m --rate 0
  pstorage -c east mirror set db --add db-index --remove db-scratch

An added volume is sent in the background, between the transfers of the others. The copy of a removed volume stays in the peer as the
ordinary volume NAME.ID.")]
    Set {
        #[command(flatten)]
        selection: Selection,
        /// The interval, such as 30s, 1m or 1h.
        #[arg(long, value_name = "INTERVAL", value_parser = parse_interval, required_unless_present_any = ["rate", "add", "remove"])]
        every: Option<u64>,
        /// Most bytes per second to send, or 0 for no limit.
        #[arg(long, value_name = "BYTES", value_parser = parse_bandwidth)]
        rate: Option<u64>,
        /// Add a volume to the mirror.
        #[arg(long, value_name = "VOLUME", conflicts_with = "all")]
        add: Vec<String>,
        /// Remove a volume from the mirror.
        #[arg(long, value_name = "VOLUME", conflicts_with = "all")]
        remove: Vec<String>,
        /// Do not ask if the peer lacks the space for the added volumes.
        #[arg(short, long)]
        yes: bool,
    },
    /// Send the changes now, and wait until the copy has them.
    #[command(
        after_help = "Example:\n  pstorage -c east mirror sync db\n\nThis host sends the data, so it must reach the peer."
    )]
    Sync(Selection),
    /// Stop the regular transfers.
    #[command(after_help = "Example:\n  pstorage -c east mirror pause db")]
    Pause(Selection),
    /// Continue the regular transfers.
    #[command(after_help = "Example:\n  pstorage -c east mirror resume db")]
    Resume(Selection),
    /// Make writable clones of the newest complete copy, for a drill.
    #[command(after_help = "Example:
  pstorage -c west mirror test db

The mirror continues. The clones are ordinary volumes; delete them with `pstorage volume delete`.")]
    Test {
        mirror: String,
        /// The clones are named VOLUME-SUFFIX.
        #[arg(long, default_value = "test")]
        suffix: String,
    },
    /// Make the other cluster the primary, without loss.
    #[command(after_help = "Example:
  pstorage -c east mirror switch db

Stop the guests, and run it in the primary cluster. The volumes become read-only, the last changes are sent, and the direction is reversed.")]
    Switch(Selection),
    /// Make this cluster the primary when the other one is gone.
    #[command(after_help = "Example:
  pstorage -c west mirror promote db --force

The volumes return to the newest complete copy, so they lack the later writes. pstorage cannot stop the guests in the other cluster.
When that cluster is back, run `mirror failback` there.")]
    Promote {
        #[command(flatten)]
        selection: Selection,
        /// Accept that the newest writes are missing. If the primary still works, use `mirror switch` instead.
        #[arg(long, required = true)]
        force: bool,
        /// Keep the present content after a restore of the metadata, or if there is no usable recovery point. The volumes may then be
        /// from different instants.
        #[arg(long)]
        as_is: bool,
    },
    /// Make this cluster the copy after the other one was promoted.
    #[command(
        visible_alias = "demote",
        after_help = "Example:
  pstorage -c east mirror failback db

Stop the guests first. Each volume keeps its present content in a snapshot named unsent-*, and then receives the other cluster's changes.
To move the guests back afterwards, run `mirror switch` in the other cluster. --all selects the mirrors in the state `conflict`."
    )]
    Failback(Confirmed),
    /// End a mirror in this cluster. Its volumes stay, and become writable.
    #[command(
        visible_alias = "rm",
        after_help = "Example:
  pstorage -c east mirror remove db
  pstorage -c west mirror remove db

Run it in the primary cluster first, and then in the other one."
    )]
    Remove {
        #[command(flatten)]
        confirmed: Confirmed,
        /// Do not return a copy to its last complete recovery point, for example because the cluster is full. Its volumes keep their
        /// snapshots, and may be incomplete.
        #[arg(long)]
        as_is: bool,
    },
    /// Send and receive the cluster's mirrors on this host.
    #[command(after_help = "Example:
  pstorage -c east mirror service

It needs a server key. The agent runs it once the cluster has a peer.")]
    Service {
        /// Defaults to all addresses, and the port of the setting mirror.port.
        #[arg(long, value_name = "ADDR[:PORT]", value_parser = parse_listen)]
        listen: Option<SocketAddr>,
        /// Stop when the parent process exits.
        #[arg(long)]
        exit_with_parent: bool,
    },
}

fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    input::address::listen(text, wire::settings::MIRROR_PORT.default as u16)
}

/// Runs an operation on each selected mirror. In a disaster, one failure must not keep the other mirrors down.
fn each(
    output: Output,
    names: &[String],
    operation: impl Fn(&str) -> manage::Result<Outcome>,
    describe: impl Fn(&str, &Outcome) -> String,
) -> Result<()> {
    let mut done = Vec::new();
    for name in names {
        match operation(name) {
            Ok(outcome) => {
                let mut json = printed::mirrors::mirror(&outcome.status);
                json["preserved"] = json!(outcome.preserved);
                done.push(json);
                if !output.is_json {
                    println!("{}", describe(name, &outcome));
                    outcome
                        .preserved
                        .inspect(|name| println!("Each volume keeps its earlier content in the snapshot `{name}`."));
                }
            }
            Err(error) if names.len() == 1 => return Err(error.into()),
            Err(error) => eprintln!("pstorage: {error:#}"),
        }
    }
    output.lines(
        json!({ "mirrors": done }),
        names.is_empty().then(|| "The command applies to no mirror; see `pstorage mirror status`.".to_owned()),
    );
    ensure!(
        done.len() == names.len(),
        "{} of {} failed",
        names.len() - done.len(),
        plural::phrase(names.len(), "mirror has", "mirrors have")
    );
    Ok(())
}

pub fn mirror(at: &ClusterSpec, a: &MirrorArgs) -> Result<()> {
    let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
    let (cluster, output) = (Terminal::default().quiet(a.quiet).manage(&at), Output { is_json: a.json });
    let mirrors = &cluster.mirrors();
    let primaries = |selection: &Selection| selection.resolve(mirrors, |status| status.mirror.role != Role::Copy);
    let set = |selection, change, verb| {
        each(
            output,
            &primaries(selection)?,
            |name| mirrors.set(name, change),
            |name, _| format!("{verb} mirror `{name}`."),
        )
    };
    match &a.command {
        Command::Peer(a) => peer::run(&cluster, a, output)?,
        Command::Add { volumes, name, peer, every, rate, yes } => {
            let (name, settings) = (
                name.as_ref().unwrap_or(&volumes[0]),
                Settings { interval: *every, rate: rate.filter(|rate| *rate > 0) },
            );
            let cluster = Terminal::default().quiet(a.quiet).assuming_yes(*yes).manage(&at);
            let status = cluster.mirrors().add(name, volumes, peer.as_deref(), settings)?.status;
            let (volumes, peer, every) = (volumes.join(", "), &status.mirror.peer, interval_text(*every));
            output.line(
                printed::mirrors::mirror(&status),
                &format!("Mirror `{name}` copies {volumes} to peer `{peer}` every {every}."),
            );
        }
        Command::Status { mirror } => {
            let mut listing = mirrors.list()?;
            if let Some(name) = mirror {
                listing.mirrors = vec![listing.get(name)?.clone()];
            }
            output.table(printed::mirrors::list(&listing), &table(&listing), "The cluster has no mirrors.");
            let problems = listing.mirrors.iter().filter(|_| !a.json).filter_map(problem);
            problems.for_each(|(code, text)| println!("[{code}] {text}"));
            if !a.json && listing.mirrors.iter().any(|status| status.mirror.generation.is_none()) {
                println!(
                    "A waiting copy needs a primary. If both clusters are waiting, run `pstorage mirror promote --force` in one."
                );
            }
        }
        Command::Set { selection, every, rate, add, remove, yes } => {
            let change = Change { interval: *every, rate: *rate, is_paused: None };
            if !add.is_empty() || !remove.is_empty() {
                let [name] = &selection.names[..] else { bail!("a volume belongs to one mirror; name only that one") };
                let cluster = Terminal::default().quiet(a.quiet).assuming_yes(*yes).manage(&at);
                cluster.mirrors().change_volumes(name, add, remove, change)?;
            }
            set(selection, change, "Changed")?
        }
        Command::Pause(selection) => set(selection, Change { is_paused: Some(true), ..Change::default() }, "Paused")?,
        Command::Resume(selection) => {
            set(selection, Change { is_paused: Some(false), ..Change::default() }, "Resumed")?
        }
        Command::Sync(selection) => each(
            output,
            &primaries(selection)?,
            |name| mirrors.sync(name),
            |name, done| {
                format!("The copy of mirror `{name}` is up to date; sent {}.", units::bytes(done.status.attempt.sent))
            },
        )?,
        Command::Test { mirror, suffix } => {
            let (point, clones) = mirrors.test(mirror, suffix)?;
            let text = format!("Created {} from the copy of {}.", clones.join(", "), time(point.time));
            output.line(json!({ "name": mirror, "time": time(point.time), "volumes": clones }), &text);
        }
        Command::Switch(selection) => each(
            output,
            &primaries(selection)?,
            |name| mirrors.switch(name),
            |name, done| {
                format!(
                    "Peer `{}` is now the primary of mirror `{name}`, and this cluster has the copy.",
                    done.status.mirror.peer
                )
            },
        )?,
        Command::Promote { selection, as_is, .. } => each(
            output,
            &selection.resolve_for_one_peer(mirrors, |_| true)?,
            |name| mirrors.force_promotion(name, *as_is),
            |name, done| {
                let content = match done.reverted_to {
                    None => "its present content".into(),
                    Some(_) if done.has_undone_failback => "its own content from before the failback".into(),
                    Some(point) => format!("the content of {}", time(point.time)),
                };
                format!("This cluster is the primary of mirror `{name}`, with {content}.")
            },
        )?,
        Command::Failback(Confirmed { selection, yes }) => {
            let names = selection.resolve_for_one_peer(mirrors, |status| status.health() == Health::Conflict)?;
            let (list, here) = (names.join(", "), at.name()?);
            confirm(
                &format!("Make the volumes of {list} in cluster `{here}` read-only copies of the peer's?"),
                *yes || names.is_empty(),
            )?;
            each(
                output,
                &names,
                |name| mirrors.fail_back(name),
                |name, done| {
                    format!(
                        "This cluster now has the copy of mirror `{name}`, and waits for peer `{}`.",
                        done.status.mirror.peer
                    )
                },
            )?
        }
        Command::Remove { confirmed: Confirmed { selection, yes }, as_is } => {
            let names = selection.resolve(mirrors, |_| true)?;
            let confirmed = destructive::mirrors::removal(&names).confirm(&cluster, *yes)?;
            let remove = |name: &str| {
                let outcome = mirrors.remove(name, *as_is)?;
                destructive::mirrors::removal(&[name.into()]).record(&cluster);
                Ok(outcome)
            };
            each(output, &names, remove, |name, _| {
                format!("Removed mirror `{name}` from this cluster. Its volumes remain.")
            })?;
            confirmed.warn();
        }
        Command::Service { listen, exit_with_parent } => {
            let stop = start_in_background("mirror", *exit_with_parent)?;
            Cluster::new(at).mirrors().run_service(*listen, || stop.is_set())?
        }
    }
    Ok(())
}
