//! Copies what an agent has written to standard error into the manager's log.

use super::lock;
use super::script::EXIT_REASON_PREFIX;
use ha::work::Call;
use ha_policy::model::Millis;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Mutex;

/// The most lines that are logged for one call, and the most bytes of each.
const LINES_MAX: usize = 100;
const LINE_BYTES_MAX: usize = 1000;
/// The words by which `ocf_log` marks a problem.
const SEVERE: [&str; 4] = ["CRIT:", "ERROR:", "WARNING:", EXIT_REASON_PREFIX];

/// The fingerprint of the messages of each resource's latest call, if that was a recurring one.
static LATEST: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

pub fn log(call: &Call, stderr: &str) {
    if is_repetition(&mut lock(&LATEST), &call.resource.name, call.interval, stderr) {
        return;
    }
    let source = format!("{} of {}", call.task, call.resource.name);
    let lines: Vec<&str> = stderr.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let (omitted, kept) = lines.split_at(lines.len().saturating_sub(LINES_MAX));
    if !omitted.is_empty() {
        tracing::warn!("{source}: omitting the first {} lines of its messages", omitted.len());
    }
    for line in kept.iter().map(|line| &line[..line.floor_char_boundary(LINE_BYTES_MAX)]) {
        match SEVERE.iter().any(|word| line.contains(word)) {
            true => tracing::warn!("{source}: {line}"),
            false => tracing::info!("{source}: {line}"),
        }
    }
}

/// Whether a recurring call has written the same as the one before it. Digits do not count, because each line has the time.
fn is_repetition(latest: &mut BTreeMap<String, u64>, resource: &str, interval: Millis, stderr: &str) -> bool {
    if interval == Millis::ZERO {
        latest.remove(resource);
        return false;
    }
    let mut fingerprint = DefaultHasher::new();
    stderr.bytes().filter(|byte| !byte.is_ascii_digit()).for_each(|byte| fingerprint.write_u8(byte));
    latest.insert(resource.into(), fingerprint.finish()) == Some(fingerprint.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unchanged_messages_of_a_monitor_are_left_out() {
        let mut latest = BTreeMap::new();
        let calls = [
            (10, "10:00 INFO: waiting", false),
            (10, "10:10 INFO: waiting", true),
            (10, "10:20 ERROR: lost", false),
            (0, "10:20 ERROR: lost", false),
            (10, "10:30 ERROR: lost", false),
        ];
        for (interval, text, expected) in calls {
            assert_eq!(is_repetition(&mut latest, "db", Millis::from_secs(interval), text), expected, "{text}");
        }
    }
}
