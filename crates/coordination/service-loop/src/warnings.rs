//! Logs a failure that lasts only once.

use anyhow::Result;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Bounds the memory, because a subject may name the source of a connection.
const SUBJECTS_MAX: usize = 2048;

/// The last warning about each subject, which is not repeated. The log gets all texts escaped.
#[derive(Default)]
pub struct Warnings(Mutex<BTreeMap<String, String>>);

impl Warnings {
    /// Logs `SUBJECT: ERROR`, unless the subject's previous result was the same error.
    pub fn report<T>(&self, subject: &str, result: Result<T>) -> Option<T> {
        if let Some(text) = self.news(subject, &result) {
            tracing::warn!("{}", terminal::escape::text(&text));
        }
        result.ok()
    }

    /// Logs a warning that no later success ends.
    pub fn warn_once(&self, text: &str) {
        if self.remember(text, "") {
            tracing::warn!("{}", terminal::escape::text(text));
        }
    }

    fn news<T>(&self, subject: &str, result: &Result<T>) -> Option<String> {
        let Err(error) = result else {
            self.last().remove(subject);
            return None;
        };
        let text = format!("{subject}: {error:#}");
        self.remember(subject, &text).then_some(text)
    }

    /// Returns whether the text differs from the last one about its subject.
    fn remember(&self, subject: &str, text: &str) -> bool {
        let mut last = self.last();
        if last.len() >= SUBJECTS_MAX {
            last.clear();
        }
        last.insert(subject.into(), text.into()).as_deref() != Some(text)
    }

    fn last(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(cause: &'static str) -> Result<()> {
        Err(anyhow::anyhow!(cause))
    }

    #[test]
    fn a_failure_is_logged_again_only_after_a_success_or_another_failure() {
        let warnings = Warnings::default();
        assert_eq!(warnings.news("a", &failure("full")).as_deref(), Some("a: full"));
        assert_eq!(warnings.news("b", &failure("full")).as_deref(), Some("b: full"));
        assert_eq!(warnings.news("a", &failure("full")), None);
        assert_eq!(warnings.news("a", &failure("down")).as_deref(), Some("a: down"));
        assert_eq!(warnings.news("a", &Ok(())), None);
        assert_eq!(warnings.news("a", &failure("down")).as_deref(), Some("a: down"));
    }

    #[test]
    fn the_number_of_subjects_is_bounded() {
        let warnings = Warnings::default();
        for subject in 0..2 * SUBJECTS_MAX {
            warnings.news(&subject.to_string(), &failure("refused"));
            assert!(warnings.last().len() <= SUBJECTS_MAX);
        }
    }
}
