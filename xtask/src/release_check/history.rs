//! The attempts that the release check has made on one commit. The file has one line of JSON for each.

use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Debug)]
pub struct Attempt {
    pub name: String,
    pub seconds: u64,
    /// `None` if the test passed.
    pub error: Option<String>,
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
        // An interruption may have left an incomplete line. Its test runs again.
        Ok(History { path: path.into(), attempts: text.lines().filter_map(parse).collect() })
    }

    pub fn record(&mut self, attempt: Attempt) -> Result<(), String> {
        let Attempt { name, seconds, error } = &attempt;
        let line = json!({"name": name, "seconds": seconds, "passed": error.is_none(), "error": error});
        let file = std::fs::File::options().create(true).append(true).open(&self.path);
        // The leading newline ends an incomplete line.
        file.and_then(|mut file| write!(file, "\n{line}").and_then(|()| file.sync_data()))
            .map_err(|e| format!("failed to write {}: {e}", self.path.display()))?;
        self.attempts.push(attempt);
        Ok(())
    }

    pub fn last(&self, name: &str) -> Option<&Attempt> {
        self.attempts.iter().rfind(|attempt| attempt.name == name)
    }

    pub fn has_passed(&self, name: &str) -> bool {
        self.last(name).is_some_and(|attempt| attempt.error.is_none())
    }

    pub fn failures(&self, name: &str) -> usize {
        self.attempts.iter().filter(|attempt| attempt.name == name && attempt.error.is_some()).count()
    }
}

fn parse(line: &str) -> Option<Attempt> {
    let value: Value = serde_json::from_str(line).ok()?;
    let error = if value["passed"].as_bool()? { None } else { Some(value["error"].as_str()?.into()) };
    Some(Attempt { name: value["name"].as_str()?.into(), seconds: value["seconds"].as_u64()?, error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_survive_an_interruption_in_the_middle_of_a_line() {
        let path = std::env::temp_dir().join(format!("xtask-history-{}", std::process::id()));
        let attempt =
            |name: &str, error: Option<&str>| Attempt { name: name.into(), seconds: 3, error: error.map(Into::into) };
        let mut history = History::open(&path).unwrap();
        for (name, error) in [("a", None), ("b", Some("exit\nstatus: 1")), ("c", None)] {
            history.record(attempt(name, error)).unwrap();
        }
        let text = std::fs::read(&path).unwrap();
        std::fs::write(&path, &text[..text.len() - 1]).unwrap();

        let mut history = History::open(&path).unwrap();
        assert_eq!(["a", "b", "c"].map(|name| history.has_passed(name)), [true, false, false]);
        assert_eq!(history.last("b"), Some(&attempt("b", Some("exit\nstatus: 1"))));
        history.record(attempt("b", None)).unwrap();
        let history = History::open(&path).unwrap();
        assert_eq!((history.has_passed("b"), history.failures("b"), history.last("c")), (true, 1, None));
        std::fs::remove_file(path).unwrap();
    }
}
