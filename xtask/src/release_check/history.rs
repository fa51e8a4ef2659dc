//! The attempts that the release check has made on one commit. The file has one line of JSON for each event, and only grows.

use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    pub seconds: u64,
    /// `None` if the test passed.
    pub error: Option<String>,
}

#[derive(Debug)]
pub struct Attempt {
    name: String,
    /// Counts the attempts of one test, from 1.
    pub number: usize,
    /// `None` if the attempt was interrupted, or still runs.
    pub outcome: Option<Outcome>,
    /// A pass from before a restart does not count. A failure does.
    is_before_restart: bool,
}

impl Attempt {
    pub fn error(&self) -> Option<&str> {
        self.outcome.as_ref()?.error.as_deref()
    }
}

pub fn log_name(test: &str, attempt: usize) -> String {
    format!("{test}.{attempt}.log")
}

pub struct History {
    path: PathBuf,
    attempts: Vec<Attempt>,
}

impl History {
    /// Reads the file, if it exists.
    pub fn open(path: &Path) -> Result<History, String> {
        let text = match std::fs::read_to_string(path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
            result => result.map_err(|e| format!("failed to read {}: {e}", path.display()))?,
        };
        let mut history = History { path: path.into(), attempts: Vec::new() };
        // An interruption may have left an incomplete line. Its test runs again.
        for event in text.lines().filter_map(|line| serde_json::from_str(line).ok()) {
            history.apply(&event);
        }
        Ok(history)
    }

    /// Records the start of an attempt, and returns its number.
    pub fn start(&mut self, name: &str) -> Result<usize, String> {
        self.record(&json!({"event": "start", "name": name}))?;
        Ok(self.attempts(name).count())
    }

    /// Records the outcome of the test's latest attempt.
    pub fn finish(&mut self, name: &str, Outcome { seconds, error }: Outcome) -> Result<(), String> {
        self.record(&json!({"event": "finish", "name": name, "seconds": seconds, "error": error}))
    }

    /// Makes every test run again.
    pub fn restart(&mut self) -> Result<(), String> {
        self.record(&json!({"event": "restart"}))
    }

    fn record(&mut self, event: &Value) -> Result<(), String> {
        let file = std::fs::File::options().create(true).append(true).open(&self.path);
        // The leading newline ends an incomplete line.
        file.and_then(|mut file| write!(file, "\n{event}").and_then(|()| file.sync_data()))
            .map_err(|e| format!("failed to write {}: {e}", self.path.display()))?;
        self.apply(event);
        Ok(())
    }

    fn apply(&mut self, event: &Value) {
        let name = event["name"].as_str().unwrap_or_default();
        match event["event"].as_str() {
            Some("start") => {
                let number = self.attempts(name).count() + 1;
                self.attempts.push(Attempt { name: name.into(), number, outcome: None, is_before_restart: false });
            }
            Some("finish") => {
                if let Some(attempt) = self.attempts.iter_mut().rfind(|attempt| attempt.name == name) {
                    let seconds = event["seconds"].as_u64().unwrap_or_default();
                    attempt.outcome = Some(Outcome { seconds, error: event["error"].as_str().map(String::from) });
                }
            }
            Some("restart") => self.attempts.iter_mut().for_each(|attempt| attempt.is_before_restart = true),
            _ => {}
        }
    }

    pub fn attempts(&self, name: &str) -> impl DoubleEndedIterator<Item = &Attempt> {
        self.attempts.iter().filter(move |attempt| attempt.name == name)
    }

    pub fn failures(&self, name: &str) -> impl Iterator<Item = &Attempt> {
        self.attempts(name).filter(|attempt| attempt.error().is_some())
    }

    /// Returns the test's latest outcome since the last restart.
    pub fn outcome(&self, name: &str) -> Option<&Outcome> {
        let current = self.attempts(name).filter(|attempt| !attempt.is_before_restart);
        current.rev().find_map(|attempt| attempt.outcome.as_ref())
    }

    pub fn has_passed(&self, name: &str) -> bool {
        self.outcome(name).is_some_and(|outcome| outcome.error.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_survive_an_interruption_in_the_middle_of_a_line() {
        let path = std::env::temp_dir().join(format!("xtask-history-{}", std::process::id()));
        let outcome = |error: Option<&str>| Outcome { seconds: 3, error: error.map(Into::into) };
        let mut history = History::open(&path).unwrap();
        for (name, error) in [("a", None), ("b", Some("exit\nstatus: 1")), ("c", None)] {
            assert_eq!(history.start(name), Ok(1));
            history.finish(name, outcome(error)).unwrap();
        }
        let text = std::fs::read(&path).unwrap();
        std::fs::write(&path, &text[..text.len() - 1]).unwrap();

        let mut history = History::open(&path).unwrap();
        assert_eq!(["a", "b", "c"].map(|name| history.has_passed(name)), [true, false, false]);
        assert_eq!(history.outcome("b"), Some(&outcome(Some("exit\nstatus: 1"))));
        assert_eq!(history.start("b"), Ok(2));
        history.finish("b", outcome(None)).unwrap();

        let mut history = History::open(&path).unwrap();
        assert!(history.has_passed("b"));
        assert_eq!(history.failures("b").count(), 1);
        assert_eq!(history.outcome("c"), None);
        assert_eq!(history.start("c"), Ok(2), "the interrupted attempt keeps its log");
        std::fs::remove_file(path).unwrap();
    }
}
