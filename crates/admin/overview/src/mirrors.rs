//! The mirrors in `status`, `mirror status`, the status page and the metrics.

use crate::{Verdict, Warning};
use manage::mirrors::{Attempt, Health, Listing, Progress, Status};
use manage::snapshots::interval_text;
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeMap;
use std::time::Duration;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use warning_codes::WarningCode;

/// Returns `None` if the leader does not list them.
pub fn of(cluster: &Snapshot) -> Option<Listing> {
    cluster.mirrors.as_ref().map(Listing::decode)
}

fn duration(seconds: u64) -> String {
    units::duration(Duration::from_secs(seconds))
}

/// Formats seconds since 1970 as in RFC 3339.
pub fn time(seconds: u64) -> String {
    units::time(seconds.cast_signed().saturating_mul(1_000_000_000)).replace(' ', "T") + "Z"
}

pub fn role(status: &Status) -> &'static str {
    if status.mirror.is_primary() { "primary" } else { "copy" }
}

pub fn state(status: &Status) -> &'static str {
    match status.health() {
        Health::Ok => "ok",
        Health::Initial => "initial",
        Health::Waiting => "waiting",
        Health::Switching => "switching",
        Health::Paused => "paused",
        Health::Failing => "failing",
        Health::Overdue => "overdue",
        Health::Conflict => "conflict",
    }
}

pub fn progress(status: &Status) -> Option<&Progress> {
    status.attempt.progress.as_ref().filter(|_| status.is_running && status.mirror.is_primary())
}

/// Returns the code and the text of a mirror's warning.
pub fn problem(status: &Status) -> Option<(WarningCode, String)> {
    let (name, peer) = (&status.name, &status.mirror.peer);
    let age = status.lag().map_or("it has no complete copy yet".into(), |lag| {
        format!("its newest complete copy is {} old", duration(lag))
    });
    let cause = match status.failure() {
        _ if status.is_held => format!(
            "the metadata was restored, or a change of its role was interrupted; run `pstorage mirror failback {name}` to make this \
             cluster the copy, or `pstorage mirror promote {name} --force` to make it the primary (with --as-is, if guests have \
             written here since the backup)"
        ),
        _ if status.has_interrupted_promotion() => format!(
            "its promotion was interrupted, so its volumes are read-only and may be incomplete; run `pstorage mirror promote {name} \
             --force` again, or let a transfer from peer `{peer}` complete the copy"
        ),
        Some(failure) => failure.cause.clone(),
        None if status.faulty_volume.is_some() => {
            let volume = status.faulty_volume.as_deref().unwrap_or_default();
            format!("its copy of volume `{volume}` is damaged or cannot be read; see `pstorage volume info {volume}`")
        }
        None if status.health() == Health::Failing && status.defect().is_some() => {
            format!("{}. Each transfer checks this again", status.defect().unwrap_or_default())
        }
        None if !status.mirror.is_primary() => format!("run `pstorage mirror status` in the cluster of peer `{peer}`"),
        None if status.is_running => {
            "a transfer is running; if this lasts, raise its interval or its rate with `pstorage mirror set`".into()
        }
        None => format!(
            "no host has started its transfer; start the agent on a storage host, or run `pstorage mirror sync {name}`"
        ),
    };
    let (code, text) = match status.health() {
        Health::Ok | Health::Initial | Health::Waiting | Health::Switching => return None,
        Health::Paused => {
            (WarningCode::MirrorPaused, format!("is paused, and {age}; run `pstorage mirror resume {name}`"))
        }
        Health::Failing if status.has_interrupted_promotion() || status.failure().is_none() => {
            (WarningCode::MirrorFailing, format!("is failing: {cause}"))
        }
        Health::Failing => (WarningCode::MirrorFailing, format!("is failing: {cause}. It tries again by itself")),
        Health::Overdue => (WarningCode::MirrorOverdue, format!("is overdue, and {age}: {cause}")),
        Health::Conflict => (WarningCode::MirrorConflict, format!("has stopped: {cause}")),
    };
    // The causes quote the peer.
    Some((code, escape::text(&format!("mirror `{name}` {text}")).into()))
}

/// A cut link affects all mirrors, so there is one warning for each code.
pub fn evaluate(listing: &Listing, verdict: &mut Verdict) {
    let unreadable = listing.unreadable.iter().map(|name| {
        let text =
            format!("mirror `{}` needs a newer release of pstorage, so its state is unknown", escape::text(name));
        (name, (WarningCode::MirrorFailing, text))
    });
    let problems = listing.mirrors.iter().filter_map(|status| Some((&status.name, problem(status)?)));
    let mut by_code = BTreeMap::<_, Vec<_>>::new();
    for (name, (code, text)) in problems.chain(unreadable) {
        by_code.entry(code).or_default().push((name.clone(), text));
    }
    for (code, each) in by_code {
        let (text, count) = (each[0].1.clone(), each.len());
        verdict.healthy &= ![WarningCode::MirrorOverdue, WarningCode::MirrorConflict].contains(&code);
        let more =
            if count > 1 { format!(". `pstorage mirror status` shows {} more", count - 1) } else { String::new() };
        verdict.warn(Warning::new(code, text + &more).with_subjects(each));
    }
}

/// Returns the summary for `status`, unless there are no mirrors.
pub fn line(listing: &Listing) -> Option<String> {
    let (all, primaries) =
        (&listing.mirrors, listing.mirrors.iter().filter(|status| status.mirror.is_primary()).count());
    let lag = all.iter().filter_map(Status::lag).max().map(|lag| format!("; the largest lag is {}", duration(lag)));
    (!all.is_empty())
        .then(|| format!("{primaries} outgoing, {} incoming{}", all.len() - primaries, lag.unwrap_or_default()))
}

pub fn table(listing: &Listing) -> Table {
    let row = |status: &Status| {
        let (mirror, interval) = (&status.mirror, status.mirror.settings.interval);
        let sending = progress(status).map(|Progress { volume, done, total }| {
            format!("{volume}, {} of {}", units::bytes(*done), units::bytes(*total))
        });
        let joining = mirror.names_of(&mirror.joining).into_iter().map(|name| format!("{name} (joining)"));
        vec![
            Cell::text(&status.name),
            Cell::text(role(status)),
            Cell::text(&mirror.peer),
            Cell::number(interval_text(interval), interval as f64),
            Cell::text(state(status)),
            Cell::number(status.lag().map_or("-".into(), duration), status.lag().unwrap_or(0) as f64),
            Cell::text(sending.unwrap_or("-".into())),
            Cell::text(mirror.names_of(&mirror.volumes).into_iter().chain(joining).collect::<Vec<_>>().join(" ")),
        ]
    };
    let columns = &["MIRROR", "ROLE", "PEER", "EVERY", "STATE", "LAG", "SENDING", "VOLUMES"];
    Table { columns, rows: listing.mirrors.iter().map(row).collect() }
}

pub fn mirror_json(status: &Status) -> Value {
    let Status { name, mirror, attempt: Attempt { host, started, ended, sent, .. }, .. } = status;
    let last = (mirror.is_primary() && *started > 0)
        .then(|| json!({ "host": host, "started": time(*started), "ended": ended.map(time), "sent": sent }));
    json!({
        "name": name, "role": role(status), "peer": mirror.peer, "volumes": mirror.names_of(&mirror.volumes),
        "every": interval_text(mirror.settings.interval), "rate": mirror.settings.rate, "paused": mirror.is_paused,
        "state": state(status), "running": status.is_running, "progress": progress(status), "last_transfer": last,
        "last_complete": mirror.complete.map(|point| time(point.time)), "lag": status.lag(),
        "problem": problem(status).map(|(code, message)| json!({ "code": code, "message": message })),
    })
}

pub fn to_json(listing: &Listing) -> Value {
    json!({ "mirrors": Value::from_iter(listing.mirrors.iter().map(mirror_json)), "unreadable": listing.unreadable })
}

pub fn add_metrics(m: &mut Metrics, listing: &Listing) {
    let each = |value: &dyn Fn(&Status) -> Option<u64>| {
        let labels = |s: &Status| label("mirror", &s.name) + &label("peer", &s.mirror.peer);
        Vec::from_iter(listing.mirrors.iter().filter_map(|status| Some((labels(status), value(status)? as f64))))
    };
    let flag = |is_set: fn(&Status) -> bool| each(&|status| Some(is_set(status).into()));
    m.gauge("mirror_lag_seconds", "Age of the newest complete copy.", each(&Status::lag));
    m.gauge("mirror_interval_seconds", "The mirror's interval.", each(&|s| Some(s.mirror.settings.interval)));
    m.gauge("mirror_primary", "1 if this cluster is the primary.", flag(|s| s.mirror.is_primary()));
    m.gauge("mirror_overdue", "1 if the mirror has missed a whole interval.", flag(|s| s.health() == Health::Overdue));
    m.gauge("mirror_conflict", "1 if an operator has to choose the primary.", flag(|s| s.health() == Health::Conflict));
    m.gauge("mirror_failing", "1 if the mirror's last transfer has failed.", flag(Status::is_failing));
    m.gauge("mirror_paused", "1 if the mirror is paused.", flag(|s| s.health() == Health::Paused));
    let sent = each(&|s| s.mirror.is_primary().then_some(s.attempt.sent));
    m.gauge("mirror_last_transfer_bytes", "Bytes that the current or last transfer has sent.", sent);
}
