//! `event list`: prints the cluster's event log, which is the same from every host.

use anyhow::Result;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use manage::events::{Filter, long_name, parse_kind, parse_severity};
use operations::printed;
use session::cluster::ClusterSpec;
use session::link::Link;
use std::time::Duration;
use terminal::compat::{self, EVENT_KINDS};
use terminal::units;
use wire::events::{Kind, Severity};
use wire::status::EventReport;

/// List the cluster's events.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl event list --since 12h
  pstorage -c mycl event list --follow")]
pub struct Event {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    #[command(visible_alias = "ls")]
    List(GetEvent),
}

/// Show the cluster's event log, oldest first.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl event list                           show all retained events
  pstorage -c mycl event list -n 20 -f                  show the last 20, then follow new ones
  pstorage -c mycl event list --severity warn --since 12h
  pstorage -c mycl event list --kind cs-unreachable,cs-online --since '2026-12-01 08:00'
  pstorage -c mycl event list --volume vm1
  pstorage -c mycl event list --audit --since 90d       show who has deleted or changed what
  pstorage -c mycl event list --json | jq -r .text

The metadata servers retain the last 1024 events. From feature level 18, they keep the destructive and security-relevant ones much
longer in the audit log. Times are in UTC. `pstorage-eventlog` is an alias for this command.")]
pub struct GetEvent {
    /// Show only the last COUNT matching events.
    #[arg(short = 'n', long, value_name = "COUNT")]
    lines: Option<usize>,
    /// Keep printing new events until interrupted.
    #[arg(short, long)]
    follow: bool,
    /// Show only events of this severity or higher.
    #[arg(short, long, value_name = "SEVERITY", ignore_case = true, value_parser = severities())]
    severity: Option<Severity>,
    /// Show only events of these kinds, separated by commas.
    #[arg(short, long, value_name = "KIND", value_delimiter = ',', ignore_case = true, value_parser = kinds())]
    kind: Vec<Kind>,
    /// Show only events about this volume.
    #[arg(long, value_name = "NAME")]
    volume: Option<String>,
    /// Show the audit log instead.
    #[arg(long)]
    audit: bool,
    /// Show only events at or after TIME: `30m`, `12h`, `3d`, `08:00`, `2026-12-01` or `2026-12-01 08:00`.
    #[arg(long, value_name = "TIME", value_parser = units::parse_time)]
    since: Option<i64>,
    /// Show only events before TIME.
    #[arg(long, value_name = "TIME", value_parser = units::parse_time)]
    until: Option<i64>,
    /// Print JSON, one event per line.
    #[arg(long)]
    json: bool,
}

fn severities() -> impl TypedValueParser<Value = Severity> {
    let all = Severity::ALL.map(|severity| PossibleValue::new(severity.name()).alias(long_name(severity)));
    PossibleValuesParser::new(all).map(|text| parse_severity(&text).unwrap_or(Severity::Info))
}
fn kinds() -> impl TypedValueParser<Value = Kind> {
    let all = Kind::ALL
        .iter()
        .map(|k| PossibleValue::new(EVENT_KINDS.standard(k.name())).alias(k.name()).help(k.description()));
    PossibleValuesParser::new(all).map(|n| parse_kind(&n).unwrap_or(Kind::Other))
}

impl GetEvent {
    fn filter(&self) -> Filter {
        Filter {
            severity: self.severity,
            kinds: self.kind.clone(),
            since: self.since,
            until: self.until,
            last: self.lines,
            volume: self.volume.clone(),
            is_audit: self.audit,
        }
    }
    fn print(&self, events: &[EventReport]) {
        for e in events {
            match self.json {
                true => {
                    let mut json = compat::json("events", e);
                    printed::add_rfc3339(&mut json, "time", e.time);
                    println!("{json}");
                }
                false => println!("{}", row(&units::time(e.time), &e.source, &e.severity, &e.text)),
            }
        }
    }
}

fn row(time: &str, source: &str, severity: &str, text: &str) -> String {
    format!("{time:<19}  {source:<4}  {severity:<4}  {text}")
}

/// Interval between polls for new events.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub fn event(at: &ClusterSpec, a: &Event) -> Result<()> {
    match &a.command {
        Command::List(a) => get_event(at, a),
    }
}

pub fn get_event(at: &ClusterSpec, a: &GetEvent) -> Result<()> {
    let mut link = Link::open_for_queries(at, Duration::from_secs(5))?;
    link.stop_on_signals()?;
    let ended = print_events(&mut link, a);
    // Ctrl-C is the normal way to end `--follow`.
    if a.follow && link.was_interrupted() { Ok(()) } else { ended }
}

fn print_events(link: &mut Link, a: &GetEvent) -> Result<()> {
    let filter = a.filter();
    let all = filter.fetch(link, 0)?;
    let mut newest = all.last().map_or(0, |e| e.seq);
    if !a.json {
        println!("{}", row("TIME", "SYS", "SEV", "MESSAGE"));
    }
    a.print(&filter.select(all));
    while a.follow && !terminal::output::is_closed() {
        link.sleep(POLL_INTERVAL)?;
        let news = filter.fetch(link, newest)?;
        newest = news.last().map_or(newest, |e| e.seq);
        a.print(&news.into_iter().filter(|e| filter.matches(e)).collect::<Vec<_>>());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use wire::events::format_line;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        a: GetEvent,
    }
    fn wanted(args: &[&str]) -> Vec<u64> {
        let a = Line::parse_from(["get-event"].iter().chain(args)).a;
        let at = |secs: i64| secs * 1_000_000_000;
        let all = [
            EventReport::new(1, at(0), &format_line(Kind::CsStarted, 1025, "x")),
            EventReport::new(2, at(86_400), &format_line(Kind::CsSilent, 1025, "x")),
            EventReport::new(3, at(2 * 86_400), &format_line(Kind::Lost, 1026, "x")),
            EventReport::new(4, at(3 * 86_400), "legacy event without a kind"),
        ];
        all.iter().filter(|e| a.filter().matches(e)).map(|e| e.seq).collect()
    }

    #[test]
    fn filters_select_matching_events() {
        assert_eq!(wanted(&[]), [1, 2, 3, 4]);
        assert_eq!((wanted(&["-k", "cs-unreachable"]), wanted(&["-k", "cs-silent"])), (vec![2], vec![2]));
        assert_eq!(wanted(&["-s", "warn"]), [2, 3]);
        assert_eq!((wanted(&["-s", "Warning"]), wanted(&["-k", "CS-Unreachable"])), (vec![2, 3], vec![2]));
        assert_eq!(wanted(&["-k", "cs-started,lost"]), [1, 3]);
        assert_eq!(wanted(&["--since", "1970-01-02", "--until", "1970-01-03 00:00:01"]), [2, 3]);
        assert!(Line::try_parse_from(["get-event", "-k", "nonsense"]).is_err());
    }

    /// The documentation must describe every event kind with the same text as `--help`.
    #[test]
    fn kinds_are_documented() {
        let page = include_str!("../../../../docs/reference/events.md");
        for k in Kind::ALL {
            let name = EVENT_KINDS.standard(k.name());
            let row = format!("| `{name}` | {} | {} | {} |", k.source().name(), k.severity().name(), k.description());
            assert!(page.contains(&row), "docs/reference/events.md lacks this line:\n{row}");
        }
    }
}
