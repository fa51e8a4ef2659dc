//! The backup schedules in `status`, `backup schedule list`, the dashboard and the metrics.

use crate::{Verdict, Warning};
use manage::backups::{
    Attempt, Cause, Definition, Health, NO_SCHEDULER_ADVICE, Progress, ReadBack, Schedule, ScheduleListing,
    advice_on_hold,
};
use manage::snapshots::interval_text;
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::time::Duration;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use types::plural;
use warning_codes::WarningCode;

/// Returns `None` if the leader does not list them.
pub fn of(cluster: &Snapshot) -> Option<ScheduleListing> {
    cluster.backup_schedules.as_ref().map(ScheduleListing::decode)
}

fn age(time: u64, now: u64) -> String {
    units::duration(Duration::from_secs(now.saturating_sub(time)))
}

fn time(seconds: u64) -> String {
    units::time(seconds.cast_signed().saturating_mul(1_000_000_000))
}

fn minimum_age(definition: &Definition) -> Option<String> {
    (definition.minimum_age > 0).then(|| interval_text(definition.minimum_age))
}

/// Returns `None` if the schedule reads no data back, or has not started to.
pub fn read_back(schedule: &Schedule) -> Option<ReadBack> {
    schedule.runs.maintenance.read_back.filter(|_| schedule.definition.read_back > 0)
}

fn describe_proof(state: ReadBack) -> String {
    match (state.proved, state.unproved) {
        (Some(since), _) => format!("the newest backups at the last check, by reads since {}", time(since)),
        (None, 0) => "nothing yet".into(),
        (None, count) => format!("not yet for {count} of the newest backups; see `pstorage backup list --by-volume`"),
    }
}

fn describe_progress(Progress { activity, done, total, .. }: &Progress) -> String {
    let amount = format!(", {} of {}", units::bytes(*done), units::bytes(*total));
    format!("{activity}{}", if *total > 0 { &amount } else { "" })
}

/// Says why the backups are failing or overdue.
fn explain(schedule: &Schedule, cause: Cause) -> String {
    match cause {
        Cause::Failed(first, count) => {
            let host = schedule.runs.last.as_ref().filter(|last| last.ended.is_some());
            let host = host.map(|last| format!(" on {}", last.host)).unwrap_or_default();
            let noun =
                if schedule.definition.directories().next().is_some() { "volumes or directories" } else { "volumes" };
            let more = if count > 1 { format!(" for {count} {noun}, starting with") } else { ":".into() };
            let failure = first.first().map(ToString::to_string).unwrap_or_default();
            format!("its last run has failed{host}{more} {failure}. It tries again by itself")
        }
        Cause::Slow(Attempt { host, progress, .. }) => {
            let doing =
                progress.as_ref().map(|progress| format!(" ({})", describe_progress(progress))).unwrap_or_default();
            format!(
                "its runs on {host} take longer than its interval{doing}. That is usual for a first backup; otherwise raise its \
                 interval or its rate"
            )
        }
        Cause::Stalled(Attempt { host, progress, .. }) => {
            let progress = progress.clone().unwrap_or_default();
            let (doing, stalled) =
                (describe_progress(&progress), units::duration(Duration::from_secs(progress.stalled)));
            let note = progress.note.unwrap_or("check that the target responds".into());
            format!("its run on {host} ({doing}) has not advanced for {stalled}: {note}")
        }
        Cause::Interrupted(Attempt { host, .. }) => {
            format!("its run on {host} was interrupted, and no host has continued it; {NO_SCHEDULER_ADVICE}")
        }
        Cause::Held => advice_on_hold(&schedule.name),
        Cause::NotStarted => format!("no host has started its run; {NO_SCHEDULER_ADVICE}"),
    }
}

/// Returns the code and the text of each warning about a schedule.
pub fn problems(schedule: &Schedule, now: u64) -> Vec<(WarningCode, String)> {
    let (Schedule { name, definition, runs, .. }, mut all) = (schedule, Vec::new());
    let (target, maintenance) = (&definition.target, &runs.maintenance);
    let newest = runs.complete.map_or("it has not completed a run yet".into(), |time| {
        format!("its last complete run was {} ago", age(time, now))
    });
    match schedule.health(now) {
        Health::Ok => {}
        Health::Paused if schedule.is_held() => all.push((
            WarningCode::BackupPaused,
            format!("backup schedule `{name}` makes no backups: {}", advice_on_hold(name)),
        )),
        Health::Paused => all.push((
            WarningCode::BackupPaused,
            format!("backup schedule `{name}` is paused, and {newest}; run `pstorage backup schedule resume {name}`"),
        )),
        Health::Failing(cause) => {
            all.push((WarningCode::BackupSchedule, format!("backup schedule `{name}`: {}", explain(schedule, cause))))
        }
        Health::Overdue(cause) => all.push((
            WarningCode::BackupOverdue,
            format!("backup schedule `{name}` is overdue: {newest}, and {}", explain(schedule, cause)),
        )),
    }
    let patterns = runs.unmatched.iter().filter(|pattern| definition.volumes.contains(pattern));
    let patterns = Vec::from_iter(patterns.map(|pattern| format!("`{pattern}`"))).join(", ");
    all.extend((!patterns.is_empty()).then(|| {
        let noun = if definition.directories().next().is_some() { "volume or directory" } else { "volume" };
        let advice = "was renamed or deleted, repeat `pstorage backup schedule set` with the current names";
        (
            WarningCode::BackupNoVolume,
            format!("backup schedule `{name}` has found no {noun} for {patterns}; if a {noun} {advice}"),
        )
    }));
    all.extend(maintenance.damage.as_ref().map(|damage| {
        (
            WarningCode::BackupDamaged,
            format!("in backup target `{target}`, {damage}; run `pstorage backup verify --target {target}`"),
        )
    }));
    let advice = "If the target's credentials must not delete, set the schedule without --keep";
    let stuck =
        [("delete its expired backups", &maintenance.delete_error), ("prune its target", &maintenance.prune_error)];
    let stuck = stuck.into_iter().find_map(|(what, error)| Some((what, error.as_ref()?)));
    all.extend(stuck.filter(|_| definition.retention.is_some()).map(|(what, error)| {
        (
            WarningCode::BackupRetention,
            format!("backup schedule `{name}` cannot {what}, so the target keeps growing: {error}. {advice}"),
        )
    }));
    // The causes quote servers outside the cluster.
    all.into_iter().map(|(code, text)| (code, escape::text(&text).to_string())).collect()
}

pub fn evaluate(listing: &ScheduleListing, verdict: &mut Verdict) {
    for schedule in &listing.schedules {
        for (code, text) in problems(schedule, listing.now) {
            verdict.healthy &= ![WarningCode::BackupOverdue, WarningCode::BackupDamaged].contains(&code);
            verdict.warn(Warning::new(code, text).with_subject(&schedule.name));
        }
    }
    for name in &listing.unreadable {
        let text = format!("backup schedule `{name}` needs a newer release of pstorage, so its state is unknown");
        verdict.warn(Warning::new(WarningCode::BackupSchedule, escape::text(&text).to_string()).with_subject(name));
    }
}

/// Returns one word. A schedule is `waiting` until its first run starts.
pub fn state(schedule: &Schedule, now: u64) -> &'static str {
    match schedule.health(now) {
        _ if schedule.is_held() => "held",
        Health::Overdue(_) => "overdue",
        Health::Failing(_) => "failing",
        Health::Paused => "paused",
        Health::Ok if schedule.is_running => "running",
        Health::Ok if schedule.runs.complete.is_none() => "waiting",
        Health::Ok => "ok",
    }
}

/// Returns a line for each schedule.
pub fn lines(listing: &ScheduleListing) -> Vec<String> {
    let line = |schedule: &Schedule| {
        let Schedule { name, definition, runs, .. } = schedule;
        let newest = runs
            .complete
            .map_or("no complete run yet".into(), |time| format!("last complete run {} ago", age(time, listing.now)));
        let running = runs
            .last
            .as_ref()
            .filter(|_| schedule.is_running)
            .and_then(|last| Some(format!("; {} on {}", describe_progress(last.progress.as_ref()?), last.host)));
        let (every, running) = (interval_text(definition.interval), running.unwrap_or_default());
        escape::text(&format!("{name}, every {every} to {}; {newest}{running}", definition.target)).to_string()
    };
    listing.schedules.iter().map(line).collect()
}

pub fn table(listing: &ScheduleListing) -> Table {
    let row = |schedule: &Schedule| {
        let Schedule { name, definition, runs, .. } = schedule;
        let count = runs.last.as_ref().map(|last| last.totals.volumes);
        let next = schedule.due_time(listing.now).map(|due| if due > listing.now { time(due) } else { "now".into() });
        vec![
            Cell::text(name),
            Cell::text(&definition.target),
            Cell::number(interval_text(definition.interval), definition.interval as f64),
            Cell::text(definition.retention.map_or("all".into(), |policy| policy.to_string())),
            Cell::number(count.map_or("-".into(), |count| count.to_string()), count.unwrap_or(0)),
            Cell::text(state(schedule, listing.now)),
            Cell::text(runs.complete.map_or("-".into(), time)),
            Cell::text(next.unwrap_or("-".into())),
        ]
    };
    let columns = &["SCHEDULE", "TARGET", "EVERY", "KEEP", "VOLUMES", "STATE", "LAST COMPLETE", "NEXT"];
    Table { columns, rows: listing.schedules.iter().map(row).collect() }
}

/// Returns the labels and the values that `backup schedule show` prints.
pub fn details(schedule: &Schedule, now: u64) -> Vec<(&'static str, String)> {
    let Schedule { name, definition, runs, .. } = schedule;
    let patterns = |all: &[String]| Some(all.join(" ")).filter(|text| !text.is_empty());
    let start = format!(", at {:02}:{:02} UTC", definition.offset / 3600 % 24, definition.offset % 3600 / 60);
    let last = runs.last.as_ref().map(|Attempt { host, started, totals, .. }| {
        let [read, uploaded] = [totals.read, totals.uploaded].map(units::bytes);
        let counts = format!(
            "{} created, {} expired, {}",
            totals.created,
            totals.expired,
            plural::count(totals.requests, "request")
        );
        format!("{} on {host}: read {read}, uploaded {uploaded}; {counts}", time(*started))
    });
    let progress = runs.last.as_ref().filter(|_| schedule.is_running).and_then(|last| last.progress.as_ref());
    let all = [
        ("name", Some(name.clone())),
        ("target", Some(definition.target.clone())),
        ("every", Some(interval_text(definition.interval) + if definition.offset > 0 { &start } else { "" })),
        ("keep", Some(definition.retention.map_or("all".into(), |policy| policy.to_string()))),
        ("keep within", minimum_age(definition)),
        ("patterns", patterns(&definition.volumes)),
        ("exclude", patterns(&definition.exclude)),
        ("together", definition.is_together.then(|| "yes".into())),
        ("metadata", definition.has_metadata.then(|| "yes".into())),
        ("rate", definition.rate.map(|rate| format!("{}/s", units::bytes(rate)))),
        ("read back", (definition.read_back > 0).then(|| format!("{}% each week", definition.read_back))),
        ("proved", read_back(schedule).map(describe_proof)),
        ("state", Some(state(schedule, now).into())),
        ("last complete", runs.complete.map(time)),
        ("last run", last),
        ("progress", progress.map(describe_progress)),
    ];
    let known = all.into_iter().filter_map(|(label, value)| Some((label, value?)));
    let failures = runs.failed.iter().map(|failure| ("failed", failure.to_string()));
    known.chain(failures).map(|(label, value)| (label, escape::text(&value).to_string())).collect()
}

pub fn schedule_json(schedule: &Schedule, now: u64) -> Value {
    let Schedule { name, definition, runs, is_running } = schedule;
    let iso = |seconds: u64| time(seconds).replace(' ', "T") + "Z";
    let last = runs.last.as_ref().map(|Attempt { host, started, ended, progress, totals }| {
        let progress = progress.as_ref().filter(|_| *is_running);
        json!({ "host": host, "started": iso(*started), "ended": ended.map(iso), "progress": progress, "totals": totals })
    });
    let problems =
        problems(schedule, now).into_iter().map(|(code, message)| json!({ "code": code, "message": message }));
    json!({
        "name": name, "target": definition.target, "every": interval_text(definition.interval), "offset": definition.offset,
        "keep": definition.retention.map(|policy| policy.to_string()), "patterns": definition.volumes,
        "keep_within": minimum_age(definition), "held": schedule.is_held(),
        "exclude": definition.exclude, "together": definition.is_together, "metadata": definition.has_metadata,
        "rate": definition.rate, "paused": definition.is_paused, "state": state(schedule, now), "running": is_running,
        "last_complete": runs.complete.map(iso), "next": schedule.due_time(now).map(|due| iso(due.max(now))),
        "read_back": definition.read_back, "proved": read_back(schedule).and_then(|state| state.proved).map(iso),
        "unproved": read_back(schedule).map(|state| state.unproved),
        "last_run": last, "failed": runs.failed, "failed_count": runs.failed_count, "problems": Value::from_iter(problems),
    })
}

pub fn to_json(listing: &ScheduleListing) -> Value {
    let schedules = Value::from_iter(listing.schedules.iter().map(|schedule| schedule_json(schedule, listing.now)));
    json!({ "schedules": schedules, "unreadable": listing.unreadable })
}

pub fn add_metrics(m: &mut Metrics, listing: &ScheduleListing) {
    let each = |value: &dyn Fn(&Schedule) -> Option<f64>| {
        let labels = |s: &Schedule| label("schedule", &s.name) + &label("target", &s.definition.target);
        Vec::from_iter(listing.schedules.iter().filter_map(|schedule| Some((labels(schedule), value(schedule)?))))
    };
    let flag = |is_set: &dyn Fn(&Schedule) -> bool| each(&|schedule| Some(is_set(schedule).into()));
    let ended = |value: fn(&Attempt, u64) -> u64| {
        each(&|schedule| schedule.runs.last.as_ref().and_then(|last| Some(value(last, last.ended?) as f64)))
    };
    let now = listing.now;
    let help = "1 if the schedule has missed a whole interval.";
    m.gauge("backup_overdue", help, flag(&|s| matches!(s.health(now), Health::Overdue(_))));
    m.gauge("backup_failing", "1 if the schedule's last run has failed.", flag(&|s| !s.runs.failed.is_empty()));
    m.gauge("backup_running", "1 if a host is running the schedule.", flag(&|s| s.is_running));
    m.gauge("backup_paused", "1 if the schedule is paused.", flag(&|s| s.definition.is_paused));
    m.gauge("backup_held", "1 if a restore of the metadata has paused the schedule.", flag(&Schedule::is_held));
    let help = "1 if the schedule has found its target damaged.";
    m.gauge("backup_target_damaged", help, flag(&|s| s.runs.maintenance.damage.is_some()));
    let help = "Everything that the schedule selects has a backup from this time or later.";
    m.gauge("backup_last_complete_timestamp_seconds", help, each(&|s| s.runs.complete.map(|time| time as f64)));
    let help =
        "The backups that were the newest at the last check have been read back completely at this time or later.";
    m.gauge("backup_proved_timestamp_seconds", help, each(&|s| Some(read_back(s)?.proved? as f64)));
    let help = "Volumes and directories whose newest backup had not been read back completely at the last check.";
    m.gauge("backup_unproved_volumes", help, each(&|s| Some(read_back(s)?.unproved.into())));
    m.gauge("backup_interval_seconds", "The schedule's interval.", each(&|s| Some(s.definition.interval as f64)));
    m.gauge(
        "backup_last_run_volumes",
        "Volumes and directories that the last run has selected.",
        ended(|last, _| last.totals.volumes.into()),
    );
    m.gauge(
        "backup_last_run_seconds",
        "Duration of the last run.",
        ended(|last, end| end.saturating_sub(last.started)),
    );
    m.gauge("backup_last_run_read_bytes", "Bytes that the last run has read.", ended(|last, _| last.totals.read));
    m.gauge(
        "backup_last_run_uploaded_bytes",
        "Bytes that the last run has uploaded.",
        ended(|last, _| last.totals.uploaded),
    );
    m.gauge(
        "backup_last_run_requests",
        "Requests of the last run to the target.",
        ended(|last, _| last.totals.requests),
    );
}
