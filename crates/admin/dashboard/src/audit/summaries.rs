//! Combines a caller's requests beyond a burst into summaries, so that they cannot displace the rest of the event log. Does no I/O.

use std::collections::BTreeMap;
use types::Nanos;
use types::plural;

/// A caller gets `burst` single events, and regains one in each `interval`.
struct Limit {
    burst: u64,
    interval: Nanos,
}

const SUCCESSES: Limit = Limit { burst: 200, interval: Nanos::from_secs(60) };
const FAILURES: Limit = Limit { burst: 32, interval: Nanos::from_secs(1800) };
/// How long a summary collects requests. The time doubles while the requests continue.
const DELAY_MIN: Nanos = Nanos::from_secs(10);
const DELAY_MAX: Nanos = Nanos::from_secs(3600);
/// Requests with further titles share one summary.
const TITLES_MAX: usize = 8;
/// An event has 1,024 bytes, including its kind and subject.
const TEXT_BYTES_MAX: usize = 880;

pub struct Change {
    pub subject: String,
    pub user: String,
    pub is_failure: bool,
    /// The operation, the user, the address, the route and the outcome. Requests with the same title share a summary.
    pub title: String,
    pub objects: Vec<String>,
    /// The text of its own event.
    pub text: String,
}

#[derive(Default)]
struct Summary {
    count: u64,
    objects: Vec<String>,
    has_more_objects: bool,
    last_text: String,
}

impl Summary {
    fn add(&mut self, objects: Vec<String>, text: String, bytes_max: usize) {
        (self.count, self.last_text) = (self.count + 1, text);
        for object in objects {
            let used: usize = self.objects.iter().map(|listed| listed.len() + 1).sum();
            match self.objects.contains(&object) {
                true => {}
                false if used + object.len() <= bytes_max => self.objects.push(object),
                false => self.has_more_objects = true,
            }
        }
    }

    fn into_text(self, heading: &str) -> String {
        let more = if self.has_more_objects { " and more" } else { "" };
        match self.count {
            1 => self.last_text,
            count => format!("{heading}, {}, for {}{more}", plural::count(count, "time"), self.objects.join(" ")),
        }
    }
}

#[derive(Default)]
struct Account {
    /// When the whole burst is available again.
    refilled: Nanos,
    delay: Nanos,
    due: Nanos,
    pending: BTreeMap<String, Summary>,
}

/// The successes and the failures of each caller have an account. Only existing users and tokens get one.
#[derive(Default)]
pub struct Summaries(BTreeMap<(String, bool), Account>);

impl Summaries {
    /// Returns the change if it gets an event of its own.
    pub fn admit(&mut self, now: Nanos, change: Change) -> Option<Change> {
        let Limit { burst, interval } = if change.is_failure { FAILURES } else { SUCCESSES };
        let account = self.0.entry((change.subject.clone(), change.is_failure)).or_default();
        let refilled = account.refilled.max(now) + interval;
        if refilled.since(now).0 <= burst * interval.0 {
            account.refilled = refilled;
            return Some(change);
        }
        if account.pending.is_empty() {
            let has_paused = now > account.due + DELAY_MAX;
            let delay = if has_paused { DELAY_MIN } else { account.delay + account.delay };
            account.delay = delay.clamp(DELAY_MIN, DELAY_MAX);
            account.due = now + account.delay;
        }
        // A caller that keeps sending regains nothing.
        account.refilled = now + Nanos(burst * interval.0);
        let Change { user, is_failure, title, objects, text, .. } = change;
        let mut heading = title;
        if account.pending.len() >= TITLES_MAX && !account.pending.contains_key(&heading) {
            heading = format!("{user}: other requests: {}", if is_failure { "failed" } else { "accepted" });
        }
        let bytes_max = TEXT_BYTES_MAX.saturating_sub(heading.len());
        account.pending.entry(heading).or_default().add(objects, text, bytes_max);
        None
    }

    /// Returns the subjects and texts of the summaries that are due, or of all without a time.
    pub fn take_due(&mut self, now: Option<Nanos>) -> Vec<(String, String)> {
        let mut events = Vec::new();
        self.0.retain(|(subject, _), account| {
            if now.is_none_or(|now| now >= account.due) {
                let pending = std::mem::take(&mut account.pending).into_iter();
                events.extend(pending.map(|(heading, summary)| (subject.clone(), summary.into_text(&heading))));
            }
            now.is_none_or(|now| now < account.refilled.max(account.due))
        });
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the events for `count` requests that are `gap` milliseconds apart, and checks that they account for all.
    fn events(count: u64, gap: u64, routes: u64, is_failure: bool) -> Vec<String> {
        let (mut summaries, mut events) = (Summaries::default(), Vec::new());
        for n in 0..count {
            let (now, title, objects) =
                (Nanos::from_millis(n * gap), format!("user a R{}", n % routes), vec![format!("/v{n}")]);
            let change =
                Change { subject: "a".into(), user: "user a".into(), is_failure, title, objects, text: "one".into() };
            events.extend(summaries.admit(now, change).map(|change| change.text));
            events.extend(summaries.take_due((n + 1 < count).then_some(now)).into_iter().map(|(_, text)| text));
        }
        let requests =
            |text: &String| text.split(", ").find_map(|part| part.strip_suffix(" times")?.parse::<u64>().ok());
        assert_eq!(events.iter().map(|text| requests(text).unwrap_or(1)).sum::<u64>(), count);
        assert!(events.iter().all(|text| text.len() < 930));
        events
    }

    #[test]
    fn ordinary_work_has_one_event_for_each_change() {
        assert_eq!(events(600, 48_000, 5, false).len(), 600);
    }

    #[test]
    fn an_action_on_many_volumes_is_summarized() {
        let all = events(1100, 100, 1, false);
        assert_eq!(all.len(), 204);
        assert!(all[200].starts_with("user a R0, 101 times, for /v200 /v201 ") && all[202].ends_with(" and more"));
    }

    #[test]
    fn a_day_of_retries_leaves_most_of_the_log() {
        for (seconds, routes, limit) in [(5, 1, 70), (300, 1, 70), (1200, 1, 73), (5, 100, 330)] {
            let count = events(86_400 / seconds, seconds * 1000, routes, true).len();
            assert!(count < limit, "{count} events for {routes} routes every {seconds} s");
        }
    }
}
