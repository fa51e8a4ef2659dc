//! `notify`: the channels that are notified when the cluster's health changes.

use crate::setup::auth::{prompt_without_echo, read_stdin_line};
use anyhow::{Context, Result};
use manage::notifications::{ChannelListing, ChannelSummary, Destination, Email, Level, Security, Webhook};
use operations::{destructive, printed};
use serde_json::json;
use session::cluster::ClusterSpec;
use std::path::{Path, PathBuf};
use terminal::table::{Cell, Table};
use terminal::units;

/// Get a webhook call or an e-mail when the cluster's health changes.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage notify add chat --webhook https://chat.example.org/hooks/SECRET
  pstorage notify test chat
  pstorage notify list

A channel gets one message when a warning of `status` has lasted for 30 seconds or becomes critical, and one when it is resolved.
The dashboards send the messages, so `pstorage web` must run on at least one storage host. `init` and `join` start it.")]
pub struct Notify {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Add a channel, or replace the channel of that name.
    #[command(after_help = "Examples:
  pstorage notify add chat --webhook https://chat.example.org/hooks/SECRET
  pstorage notify add pager --webhook https://pager.example.org/in --authorization-file header.txt --level critical
  pstorage notify add mail --email ops@example.org --from pstorage@example.org --smtp mail.example.org --user pstorage

A webhook receives JSON in a form that suits the incoming webhooks of Slack, Mattermost and Discord. The cluster stores the URL and
the password, and only hosts with a server key can read them.")]
    Add(Box<Add>),
    /// List the channels, with the result of their last delivery.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage notify list")]
    List,
    /// Send a test message from this host.
    #[command(after_help = "Example:\n  pstorage notify test chat")]
    Test {
        /// The channel.
        name: String,
    },
    /// Remove a channel and its secrets.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage notify remove chat")]
    Remove {
        /// The channel.
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum LevelArg {
    Warning,
    Critical,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum SecurityArg {
    Starttls,
    Tls,
    None,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("destination").args(["webhook", "email"]).required(true))]
struct Add {
    /// A name for the channel.
    name: String,
    /// Post to this URL. With `-`, the URL is read from standard input.
    #[arg(long, value_name = "URL", conflicts_with_all = ["from", "smtp", "security", "user", "password_stdin"])]
    webhook: Option<String>,
    /// A file with the value of the webhook's Authorization header, such as `Bearer TOKEN`.
    #[arg(long, value_name = "FILE", conflicts_with = "email")]
    authorization_file: Option<PathBuf>,
    /// Send e-mail to these addresses.
    #[arg(long, value_name = "TO", num_args = 1.., requires_all = ["from", "smtp"])]
    email: Vec<String>,
    /// The sender's address.
    #[arg(long, value_name = "ADDR")]
    from: Option<String>,
    /// The mail server. The default port is 587 for starttls, 465 for tls and 25 for none.
    #[arg(long, value_name = "HOST[:PORT]")]
    smtp: Option<String>,
    /// How the connection to the mail server is encrypted.
    #[arg(long, value_enum, default_value = "starttls")]
    security: SecurityArg,
    /// Log in to the mail server as this user. The command asks for the password.
    #[arg(long)]
    user: Option<String>,
    /// Read the user's password from standard input.
    #[arg(short = 'P', long, requires = "user")]
    password_stdin: bool,
    /// Trust the CA certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The lowest level that the channel receives.
    #[arg(long, value_enum, default_value = "warning")]
    level: LevelArg,
}

fn read_file(path: &Path) -> Result<String> {
    Ok(std::fs::read_to_string(path).with_context(|| format!("failed to read `{}`", path.display()))?.trim().into())
}

impl Add {
    fn password(&self, user: &str) -> Result<String> {
        let bytes = if self.password_stdin {
            read_stdin_line()?
        } else {
            prompt_without_echo(&format!("SMTP password of {user}: "))?
        };
        String::from_utf8(bytes).ok().filter(|text| !text.is_empty()).context("the password is empty or not UTF-8")
    }

    fn destination(&self) -> Result<Destination> {
        let ca_certificates = self.ca_file.as_deref().map(read_file).transpose()?;
        if let Some(url) = &self.webhook {
            let url = match url.as_str() {
                "-" => std::io::stdin().lines().next().context("standard input has no URL")??,
                url => url.into(),
            };
            let authorization = self.authorization_file.as_deref().map(read_file).transpose()?;
            return Ok(Destination::Webhook(Webhook { url, authorization, ca_certificates }));
        }
        Ok(Destination::Email(Email {
            to: self.email.clone(),
            from: self.from.clone().unwrap_or_default(),
            server: self.smtp.clone().unwrap_or_default(),
            security: match self.security {
                SecurityArg::Starttls => Security::Starttls,
                SecurityArg::Tls => Security::Tls,
                SecurityArg::None => Security::None,
            },
            user: self.user.clone(),
            password: self.user.as_deref().map(|user| self.password(user)).transpose()?,
            ca_certificates,
        }))
    }
}

fn last_sent(channel: &ChannelSummary) -> Option<String> {
    channel.last_sent.map(|seconds| units::time(seconds.cast_signed().saturating_mul(1_000_000_000)))
}

fn describe(ChannelListing { channels, sender }: &ChannelListing) -> Vec<String> {
    if channels.is_empty() {
        return vec!["There are no notification channels. Add one with `pstorage notify add`.".into()];
    }
    let row = |channel: &ChannelSummary| {
        let sent = last_sent(channel).unwrap_or("never".into());
        [&*channel.name, channel.kind, channel.level.name(), &sent, &channel.destination].map(Cell::text).into()
    };
    let table = Table {
        columns: &["CHANNEL", "KIND", "LEVEL", "LAST SENT", "DESTINATION"],
        rows: channels.iter().map(row).collect(),
    };
    let failure = |channel: &ChannelSummary| {
        Some(format!("Channel `{}` is failing {}.", channel.name, channel.last_error.as_ref()?))
    };
    let mut lines = table.lines("  ");
    lines.extend(channels.iter().filter_map(failure));
    lines.extend(sender.iter().map(|sender| format!("The dashboard on {sender} sends the notifications.")));
    lines
}

pub fn notify(at: &ClusterSpec, a: &Notify) -> Result<()> {
    let cluster = crate::observer::cluster(at);
    let notifications = cluster.notifications();
    let (json, lines) = match &a.command {
        Command::Add(add) => {
            let level = match add.level {
                LevelArg::Warning => Level::Warning,
                LevelArg::Critical => Level::Critical,
            };
            let (channel, is_new) = notifications.set(&add.name, level, add.destination()?)?;
            let (verb, name) = (if is_new { "Added" } else { "Replaced" }, &channel.name);
            let test = format!("pstorage -c {} notify test {name}", at.name()?);
            (
                printed::notifications::channel(&channel),
                vec![format!("{verb} channel `{name}`. To try it, run `{test}`.")],
            )
        }
        Command::List => {
            let listing = notifications.list()?;
            if let Some(warning) = listing.warning() {
                eprintln!("pstorage: warning: {warning}");
            }
            (printed::notifications::list(&listing), describe(&listing))
        }
        Command::Test { name } => {
            let message = notifications.test(name)?;
            (json!({ "name": name, "message": message }), vec![message])
        }
        Command::Remove { name, yes } => {
            let removal = destructive::access::channel_removal(name);
            removal.run(&cluster, *yes, |cluster| Ok(cluster.notifications().remove(name)?))?;
            (json!({ "name": name }), vec![format!("Removed channel `{name}`.")])
        }
    };
    match a.json {
        true => println!("{json}"),
        false => lines.iter().for_each(|line| println!("{line}")),
    }
    Ok(())
}
