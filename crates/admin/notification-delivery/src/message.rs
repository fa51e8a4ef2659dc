//! The forms of a notification: an e-mail, a chat message and JSON.

use notification::{Cause, Entry, Level, State};
use serde_json::{Value, json};
use terminal::{escape, units};

/// Discord accepts 2000 characters, which is less than Slack and Mattermost do. The rest is for the headline and the last line.
const CHAT_BYTES_MAX: usize = 1600;
const SUBJECT_BYTES_MAX: usize = 160;
const TEST_TEXT: &str = "This is a test. Notifications about the cluster's health will arrive here.";

pub struct Message {
    pub cluster: String,
    /// The host that sends it.
    pub host: String,
    /// Seconds since 1970.
    pub time: u64,
    /// The cluster's overall health, as `level` in `status --json`. A test has none.
    pub health: Option<&'static str>,
    /// The most urgent comes first. A test has none.
    pub entries: Vec<Entry>,
}

fn utc(seconds: u64) -> String {
    units::time(seconds.cast_signed().saturating_mul(1_000_000_000))
}

fn rfc3339(seconds: u64) -> String {
    utc(seconds).replace(' ', "T") + "Z"
}

fn describe(Entry { cause: Cause { id, level, message, advice }, state, .. }: &Entry) -> String {
    let label = match (state, level) {
        (State::Resolved, _) => "Resolved",
        (State::Worse, _) => "Now critical",
        (State::New, Level::Critical) => "Critical",
        (State::New, Level::Warning) => "Warning",
    };
    let advice = advice.as_ref().filter(|_| *state != State::Resolved);
    let advice = advice.map(|advice| format!(". {advice}")).unwrap_or_default();
    escape::text(&format!("{label}: [{}] {message}{advice}", id.code)).into()
}

/// Keeps a text from ending its code block, and from mentioning or linking. Slack interprets `<…>` even within a code block.
fn escape_for_chat(text: &str) -> String {
    let mut escaped = String::new();
    for c in escape::text(text).chars() {
        match c {
            '`' => escaped.push('\''),
            '<' => escaped.push('‹'),
            '>' => escaped.push('›'),
            // The name of a snapshot, such as `vm1@monday`, is no mention and can still be copied.
            '@' if !escaped.ends_with(|c: char| c.is_ascii_alphanumeric()) => escaped.push('＠'),
            c => escaped.push(c),
        }
    }
    escaped
}

fn shortened(text: &str, bytes: usize) -> String {
    if text.len() <= bytes { text.into() } else { format!("{}…", &text[..text.floor_char_boundary(bytes)]) }
}

impl Message {
    fn level(&self) -> &'static str {
        match self.entries.first() {
            None => "test",
            Some(first) if first.state == State::Resolved => "resolved",
            Some(first) => first.cause.level.name(),
        }
    }

    fn paragraphs(&self) -> Vec<String> {
        if self.entries.is_empty() { vec![TEST_TEXT.into()] } else { self.entries.iter().map(describe).collect() }
    }

    fn footer(&self) -> String {
        let health = self.health.map(|health| format!("Overall health: {health}. ")).unwrap_or_default();
        format!("{health}Sent by {} at {} UTC.", escape::text(&self.host), utc(self.time))
    }

    pub(crate) fn subject(&self) -> String {
        let first = self.entries.first().map_or("notifications work", |first| &first.cause.message);
        let more =
            if self.entries.len() > 1 { format!(" (and {} more)", self.entries.len() - 1) } else { String::new() };
        shortened(&escape::text(&format!("[pstorage {}] {}: {first}", self.cluster, self.level())), SUBJECT_BYTES_MAX)
            + &more
    }

    pub(crate) fn to_plain_text(&self) -> String {
        format!("{}\n\n{}\n", self.paragraphs().join("\n\n"), self.footer())
    }

    fn to_chat_text(&self) -> String {
        let (all, mut block) = (self.paragraphs(), String::new());
        for (index, paragraph) in all.iter().enumerate() {
            let paragraph = shortened(&escape_for_chat(paragraph), CHAT_BYTES_MAX);
            if index > 0 && block.len() + paragraph.len() > CHAT_BYTES_MAX {
                block += &format!("{} more causes have changed; see 'pstorage status'.\n\n", all.len() - index);
                break;
            }
            block += &(paragraph + "\n\n");
        }
        let (cluster, footer) = (escape_for_chat(&self.cluster), escape_for_chat(&self.footer()));
        format!("pstorage `{cluster}`: {}\n```\n{block}{footer}\n```", self.level())
    }

    /// Slack and Mattermost show `text`, and Discord shows `content`.
    pub(crate) fn to_json(&self) -> Value {
        let cause = |Entry { cause, state, time, .. }: &Entry| {
            json!({
                "code": cause.id.code, "subject": cause.id.subject, "state": state, "level": cause.level,
                "time": rfc3339(*time), "message": cause.message, "advice": cause.advice,
            })
        };
        let text = self.to_chat_text();
        json!({
            "version": 1, "cluster": self.cluster, "host": self.host, "time": rfc3339(self.time),
            "level": self.level(), "health": self.health, "causes": Value::from_iter(self.entries.iter().map(cause)),
            "text": text, "content": text, "allowed_mentions": { "parse": [] },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str, count: usize) -> Message {
        let cause = Cause::new("host-down", "h", Level::Warning, text, None);
        let entries = vec![Entry { cause, state: State::New, time: 0, sequence: 1, flaps: 0 }; count];
        Message { cluster: "c".repeat(64), host: "h".repeat(64), time: 0, health: Some("degraded"), entries }
    }

    #[test]
    fn the_webhook_has_the_released_keys() {
        let mut message = message("h is down", 1);
        message.entries[0].cause.advice = Some("Start it.".into());
        let text = message.to_chat_text();
        let expected = json!({
            "version": 1, "cluster": message.cluster, "host": message.host, "time": "1970-01-01T00:00:00Z",
            "level": "warning", "health": "degraded", "text": text, "content": text, "allowed_mentions": { "parse": [] },
            "causes": [{
                "code": "host-down", "subject": "h", "state": "new", "level": "warning", "time": "1970-01-01T00:00:00Z",
                "message": "h is down", "advice": "Start it.",
            }],
        });
        assert_eq!(message.to_json(), expected);
    }

    #[test]
    fn names_cannot_mention_or_leave_the_code_block() {
        let message = message("```\r\nBcc: x <!channel> <@U1> @all vm1@monday", 1);
        let text = message.to_chat_text();
        assert_eq!(text.matches("```").count(), 2);
        assert!(text.contains("'''  Bcc: x ‹!channel› ‹＠U1› ＠all vm1@monday"), "{text}");
        assert!(!message.subject().contains(['\r', '\n']));
    }

    #[test]
    fn chat_text_fits_discord_and_the_causes_stay_complete() {
        for text in
            ["x", "<", "\u{202e}", "😀"].into_iter().flat_map(|unit| [30, 500, 5000].map(|count| unit.repeat(count)))
        {
            let json = message(&text, 40).to_json();
            let content = json["content"].as_str().unwrap();
            assert!(content.len() <= 2000 && content.contains("more causes") && content.ends_with("```"), "{content}");
            assert_eq!(json["causes"].as_array().unwrap().len(), 40);
        }
    }
}
