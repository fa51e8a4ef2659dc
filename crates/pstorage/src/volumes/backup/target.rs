//! `backup target`: the places that hold backups.

use super::Output;
use crate::observer::Terminal;
use crate::setup::auth::read_password;
use anyhow::{Context, Result};
use manage::Observer;
use manage::backups::{Added, NewTarget, Placement, Secret, TargetSummary};
use operations::{destructive, printed};
use serde_json::{Value, json};
use session::cluster::ClusterSpec;
use std::io::BufRead;
use terminal::table::{Cell, Table};

/// Add, list and remove backup targets.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage backup target add nas /mnt/nas/backups
  pstorage backup target list")]
pub struct TargetArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Add a bucket or a directory, and create a repository there unless it has one.
    #[command(after_help = "Examples:
  pstorage backup target add offsite s3:https://s3.example.org/backups/mycl
  pstorage backup target add aws s3://my-bucket/mycl
  pstorage backup target add nas /mnt/nas/backups -P < password.txt

The bucket or directory must exist. Keep a copy of the password elsewhere: without it, nothing can be restored.

S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. AWS_SESSION_TOKEN, AWS_REGION, AWS_ENDPOINT_URL, AWS_CA_BUNDLE and the proxy variables
apply too. The cluster stores them with the password, for all hosts that have a server key. These hosts also keep a copy in
/etc/pstorage/backup-targets, which works without the cluster. To replace the credentials, repeat the command.")]
    Add {
        name: String,
        /// A directory, s3:https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX].
        location: String,
        /// Address the bucket as BUCKET.HOST.
        #[arg(long)]
        host_style: bool,
        /// Read the repository's password from standard input.
        #[arg(short = 'P', long)]
        password_stdin: bool,
        /// Store the target only on this host, which then prefers it to the cluster's target of that name.
        #[arg(long)]
        local: bool,
        /// Do not ask before the target gets another repository than it has had.
        #[arg(short, long)]
        yes: bool,
    },
    /// List the targets of the cluster and of this host.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage backup target list")]
    List,
    /// Remove a target and its stored password from the cluster and from this host. The backups stay.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage backup target remove nas")]
    Remove {
        name: String,
        /// Remove it only from this host.
        #[arg(long)]
        local: bool,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
    },
}

/// It examines only what the first read returns, because the rest of the input may never end.
fn has_further_lines() -> Result<bool> {
    let mut input = std::io::stdin().lock();
    Ok(input.fill_buf().context("failed to read standard input")?.trim_ascii_end().contains(&b'\n'))
}

pub(super) fn run(at: &ClusterSpec, a: &TargetArgs, output: Output) -> Result<()> {
    let assumes_yes = matches!(a.command, Command::Add { yes: true, .. });
    let cluster = crate::observer::Terminal::default().assuming_yes(assumes_yes).manage(at);
    let (backups, placement) = (cluster.backups(), |is_local| if is_local { Placement::Host } else { Placement::Both });
    match &a.command {
        Command::Add { name, location, host_style, password_stdin, local, .. } => {
            let password = |is_new| {
                let what = if is_new { "Password for the new repository" } else { "Password of the repository" };
                if *password_stdin && has_further_lines()? {
                    Terminal::default().warn(
                        "only the first line of standard input is the password. restic reads all lines of a password file, so \
                         remove the others from that file",
                    );
                }
                let text = String::from_utf8(read_password(*password_stdin, what, is_new)?)
                    .ok()
                    .context("the password is not UTF-8")?;
                // restic reads a password file in the same way.
                let text = text.trim_start_matches('\u{feff}').trim();
                anyhow::ensure!(!text.is_empty(), "the password is empty");
                Ok(Secret::new(text))
            };
            let new = NewTarget {
                name,
                location,
                is_host_style: *host_style,
                password: &password,
                variables: &|name| std::env::var(name).ok(),
                ca_certificates: None,
                placement: placement(*local),
            };
            let Added { target: TargetSummary { name, location, is_shared }, is_new, .. } = backups.add_target(&new)?;
            let text = match is_new {
                true => format!(
                    "Added target `{name}` with a new repository. Keep a copy of its password outside the cluster."
                ),
                false => format!("Added target `{name}` with its existing repository."),
            };
            output.line(json!({ "name": name, "location": location, "shared": is_shared, "created": is_new }), &text);
        }
        Command::List => {
            let all = backups.targets().list()?;
            let json = Value::from_iter(all.iter().map(printed::backups::target));
            let rows = all
                .iter()
                .map(|target| {
                    let place = if target.is_shared { "cluster" } else { "host" };
                    vec![Cell::text(&target.name), Cell::text(place), Cell::text(&target.location)]
                })
                .collect();
            let table = Table { columns: &["TARGET", "STORED IN", "LOCATION"], rows };
            output.table(json!({ "targets": json }), &table, "There are no backup targets.");
        }
        Command::Remove { name, local, yes } => {
            let removal = destructive::backups::target_removal(name, placement(*local));
            removal.run(&cluster, *yes, |cluster| Ok(cluster.backups().remove_target(name, placement(*local))?))?;
            output.line(json!({ "name": name }), &format!("Removed target `{name}`. Its backups remain."));
        }
    }
    Ok(())
}
