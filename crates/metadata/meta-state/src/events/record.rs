//! An event as a message name with fields, and its conversion to and from a line of text.

use super::messages::{ALL, Message};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use types::plural;
use wire::events::format_line;

/// The name of the message whose only field is a line that was worded elsewhere.
const LINE: &str = "line";
/// The maximum number of fields.
const FIELDS_MAX: usize = 16;

/// A stored event. A release that does not know the message still shows its kind and fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventRecord {
    /// The [name](wire::events::Kind::name) of its kind.
    pub kind: String,
    /// The server or host that it concerns. May be empty.
    pub subject: String,
    /// The name of its message in [`super::messages`].
    pub message: String,
    /// The names and values of the message's fields.
    pub fields: Vec<(String, String)>,
}

impl EventRecord {
    /// Sets the server or host that the event concerns.
    pub fn about(self, subject: impl Display) -> EventRecord {
        EventRecord { subject: subject.to_string(), ..self }
    }
    /// Returns the message in the wording of this release.
    pub fn text(&self) -> String {
        match self.definition() {
            Some(message) => self.fill(message.text),
            None => {
                self.fields.iter().fold(self.message.clone(), |text, (name, value)| format!("{text} {name}={value}"))
            }
        }
    }
    /// Returns the event as a [line](format_line).
    pub fn line(&self) -> String {
        self.foreign_line().map_or_else(|| self.line_with(&self.text()), str::to_owned)
    }
    /// Returns the line of an event that was worded elsewhere.
    pub(super) fn foreign_line(&self) -> Option<&str> {
        match (&self.message[..], &self.fields[..]) {
            (LINE, [(_, line)]) => Some(line),
            _ => None,
        }
    }
    /// Wraps an already formatted [event line](wire::events::format_line).
    pub fn of_foreign_line(line: &str) -> EventRecord {
        let fields = vec![(LINE.into(), line.into())];
        EventRecord { kind: String::new(), subject: String::new(), message: LINE.into(), fields }
    }
    fn line_with(&self, text: &str) -> String {
        let kind = wire::events::Kind::from_name(&self.kind).unwrap_or(wire::events::Kind::Other);
        format_line(kind, &self.subject, text)
    }
    /// Returns the line that is stored at feature level 1. For an event that the state machine itself writes, every
    /// release must produce the same bytes.
    pub(super) fn first_release_line(&self) -> String {
        self.definition().and_then(|message| message.first_release).map_or_else(|| self.line(), |line| self.fill(line))
    }
    /// Recovers the fields from a line that the state machine wrote at feature level 1. Other lines are kept as they are.
    pub(super) fn from_line(line: &str) -> EventRecord {
        let recover = |message: &Message| Some(message.record(match_fields(message.first_release?, line)?));
        match ALL.iter().find_map(recover) {
            Some(record) => record.about(wire::events::parse_line(line).subject),
            None => EventRecord::of_foreign_line(line),
        }
    }
    /// Limits the number of fields, and the length of every string to `max` bytes.
    pub(super) fn truncated(mut self, max: usize) -> EventRecord {
        self.fields.truncate(FIELDS_MAX);
        let fields = self.fields.iter_mut().flat_map(|(name, value)| [name, value]);
        for text in fields.chain([&mut self.kind, &mut self.subject, &mut self.message]) {
            text.truncate(text.floor_char_boundary(max));
        }
        self
    }

    fn definition(&self) -> Option<&'static Message> {
        ALL.iter().find(|message| message.name == self.message)
    }
    /// Replaces each `{name}` in a template with the value of that field.
    fn fill(&self, template: &str) -> String {
        let value = |name: &str| self.fields.iter().find(|(n, _)| n == name).map_or("?", |(_, value)| value);
        let word = |field| match split_field(field) {
            (name, None) => value(name).to_owned(),
            (name, Some(words)) => match words.split_once('|') {
                Some((one, many)) => plural::phrase(value(name), one, many),
                None => plural::count(value(name), words),
            },
        };
        let (start, fields) = split_template(template);
        fields.fold(start.to_owned(), |text, (field, literal)| text + &word(field) + literal)
    }
}

/// Splits a template's field into its name and the words that follow its value.
pub(super) fn split_field(field: &str) -> (&str, Option<&str>) {
    field.split_once(':').map_or((field, None), |(name, words)| (name, Some(words)))
}

/// Returns the text before the first field of a template, and each field's name with the text that follows it.
pub(super) fn split_template(template: &str) -> (&str, impl Iterator<Item = (&str, &str)>) {
    let mut parts = template.split('{');
    (parts.next().unwrap_or_default(), parts.filter_map(|part| part.split_once('}')))
}

/// Returns the fields for which `template` yields `line`, if there are any.
fn match_fields(template: &str, line: &str) -> Option<Vec<(String, String)>> {
    let (start, parts) = split_template(template);
    let (mut rest, mut fields) = (line.strip_prefix(start)?, Vec::new());
    for (name, literal) in parts {
        let (value, after) = if literal.is_empty() { (rest, "") } else { rest.split_once(literal)? };
        fields.push((name.to_owned(), value.to_owned()));
        rest = after;
    }
    rest.is_empty().then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::super::messages;
    use super::*;

    #[test]
    fn lines_of_the_first_release_are_shown_in_current_terms() {
        let reworded = |line| EventRecord::from_line(line).line();
        assert_eq!(reworded("metadata server 4 at h:1 is to join the group"), messages::mds_joining(4, "h:1").line());
        assert_eq!(reworded("the setting a.b is now as usual"), "setting\tsetting a.b was reset to its default");
        assert_eq!(reworded("the setting a.b is now {x}"), "setting\tsetting a.b was changed to {x}");
        assert_eq!(reworded("leader 1\tsomething else"), "leader 1\tsomething else");
        for message in ALL.iter().filter(|message| message.first_release.is_some()) {
            let record = message.record(message.fields.iter().map(|name| (name.to_string(), "7".into())).collect());
            assert_eq!(EventRecord::from_line(&record.first_release_line()).text(), record.text());
        }
    }

    #[test]
    fn words_agree_with_the_numbers_in_an_event() {
        assert!(messages::chunks_lost(1).text().starts_with("1 chunk has no usable replica"));
        assert!(messages::chunks_lost(2).text().starts_with("2 chunks have no usable replica"));
        assert!(messages::quarantine_released(1).text().ends_with(" 1 quarantined file"));
    }

    #[test]
    fn a_message_from_a_later_release_is_shown_with_its_fields() {
        let record = EventRecord { message: "volume_full".into(), ..messages::mds_left(3).about("vm1") };
        assert_eq!(record.line(), "mds-group vm1\tvolume_full mds=3");
    }
}
