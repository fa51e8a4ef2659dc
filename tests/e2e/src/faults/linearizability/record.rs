//! A worker's operation log, a text file outside the file system under test.
//!
//! Each operation is logged before it starts and its result before the next one starts, with one system call per line.
//! The log therefore shows what a killed worker had in flight.
//!
//! ```text
//! 7301 write 0 3 12.7      boot-time clock in ns, shared by all hosts of one machine; file, block, stamp
//! 7355 done
//! 7360 read 0 3
//! 7391 saw 12.7
//! 7395 fsync 0
//! 7411 error 5             errno
//! ```

use super::stamp::{BlockId, Content, Stamp};
use anyhow::{Context, Result, bail};
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A time later than any real time.
pub const NEVER: u64 = u64::MAX;

/// A file operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Request {
    /// Write a whole block.
    Write(BlockId, Stamp),
    /// Read a whole block.
    Read(BlockId),
    /// Sync a file.
    Fsync(u16),
}
impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Write(p, stamp) => write!(f, "write {} {} {stamp}", p.file, p.block),
            Request::Read(p) => write!(f, "read {} {}", p.file, p.block),
            Request::Fsync(file) => write!(f, "fsync {file}"),
        }
    }
}

/// The result of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write or fsync succeeded.
    Done,
    /// The read returned this content.
    Saw(Content),
    /// The call failed with this errno. A failed write may still take effect.
    Error(i32),
}
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done => f.write_str("done"),
            Outcome::Saw(seen) => write!(f, "saw {seen}"),
            Outcome::Error(errno) => write!(f, "error {errno}"),
        }
    }
}

/// An operation with its timing and result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Op {
    /// The number of the worker, as used in its stamps.
    pub worker: u32,
    pub request: Request,
    /// The time just before the call.
    pub start: u64,
    /// The time just after the call returned, or [`NEVER`].
    pub end: u64,
    /// `None` if the call never returned.
    pub outcome: Option<Outcome>,
}
impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.worker, self.request)?;
        match &self.outcome {
            Some(a) => write!(f, ": {a} after {} us", (self.end - self.start) / 1000),
            None => f.write_str(": never returned"),
        }
    }
}

/// An open operation log.
pub struct Log(File);

impl Log {
    /// Creates the log, which must not exist yet.
    pub fn create(path: &Path) -> Result<Log> {
        let file = File::options().create_new(true).append(true).open(path);
        Ok(Log(file.with_context(|| format!("failed to create `{}`", path.display()))?))
    }
    /// Appends a line prefixed with the current time.
    pub fn append(&mut self, line: &impl fmt::Display) -> Result<()> {
        self.0.write_all(format!("{} {line}\n", now()).as_bytes()).context("failed to write the history")
    }
}

/// Returns the boot-time clock in nanoseconds.
pub fn now() -> u64 {
    ::host::clock::now().0
}

/// Parses a worker's log, ignoring a last line that was truncated by a kill.
pub fn parse(worker: u32, text: &str) -> Result<Vec<Op>> {
    let mut ops: Vec<Op> = Vec::new();
    for line in text.split_inclusive('\n').filter_map(|l| l.strip_suffix('\n')) {
        let words: Vec<&str> = line.split(' ').collect();
        let invalid = || format!("invalid line in the log of worker {worker}: `{line}`");
        let place = |file: &str, block: &str| -> Result<BlockId> {
            Ok(BlockId { file: file.parse().with_context(invalid)?, block: block.parse().with_context(invalid)? })
        };
        let at: u64 = words[0].parse().with_context(invalid)?;
        let request = match words[1..] {
            ["write", file, block, stamp] => Request::Write(place(file, block)?, stamp.parse().with_context(invalid)?),
            ["read", file, block] => Request::Read(place(file, block)?),
            ["fsync", file] => Request::Fsync(file.parse().with_context(invalid)?),
            ref answer => {
                let answer = match answer {
                    ["done"] => Outcome::Done,
                    ["saw", seen] => Outcome::Saw(seen.parse().with_context(invalid)?),
                    ["error", errno] => Outcome::Error(errno.parse().with_context(invalid)?),
                    _ => bail!(invalid()),
                };
                let last = ops.last_mut().filter(|o| o.outcome.is_none()).with_context(invalid)?;
                (last.end, last.outcome) = (at, Some(answer));
                continue;
            }
        };
        ops.push(Op { worker, request, start: at, end: NEVER, outcome: None });
    }
    Ok(ops)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lines_and_ignores_truncated_last_line() {
        let text = "1 write 0 3 12.7\n2 done\n3 read 0 3\n4 saw 12.7+0.0\n5 fsync 2\n6 error 5\n7 read 1 1\n8 sa";
        let ops = parse(9, text).unwrap();
        let place = BlockId { file: 0, block: 3 };
        let stamp = Stamp { writer: 12, version: 7 };
        assert_eq!(
            ops[0],
            Op { worker: 9, request: Request::Write(place, stamp), start: 1, end: 2, outcome: Some(Outcome::Done) }
        );
        assert_eq!(ops[1].outcome, Some(Outcome::Saw("12.7+0.0".parse().unwrap())));
        assert_eq!((ops[2].request, ops[2].outcome.clone()), (Request::Fsync(2), Some(Outcome::Error(5))));
        assert_eq!((ops[3].end, ops[3].outcome.clone()), (NEVER, None));
        assert_eq!(ops.len(), 4);
        assert!(ops[2].to_string().contains("fsync 2: error 5"));
    }

    #[test]
    fn malformed_logs_are_rejected() {
        for bad in ["1 done\n", "x read 0 0\n", "1 read 0\n", "1 read 0 0\n2 done\n3 done\n", "1 write 0 0 7\n"] {
            assert!(parse(1, bad).is_err(), "{bad}");
        }
    }
}
