//! What is wrong with a document, where, and what to do about it.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Valid, but probably not what the author meant.
    Note,
    /// Read as intended as far as that can be told, but it should be corrected.
    Warning,
    /// An invalid value or constraint. Pacemaker goes on without it, and so does the reader.
    Error,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Severity::Note => "note",
            Severity::Warning => "warning",
            Severity::Error => "error",
        })
    }
}

/// A problem that did not stop the reader. The texts quote the document and may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    /// Counts from 1.
    pub line: usize,
    pub cause: String,
    pub remedy: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}; {}", self.line, self.cause, self.remedy)
    }
}

/// Why a document was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub finding: Finding,
    /// False if the input does not even begin like XML text.
    pub is_xml: bool,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.finding.fmt(f)
    }
}

impl std::error::Error for Error {}

/// A problem at a byte offset. Lines are only counted when there is something to report.
#[derive(Debug)]
pub(crate) struct Problem {
    pub offset: usize,
    pub cause: String,
    pub remedy: String,
}

pub(crate) type Result<T> = std::result::Result<T, Problem>;

impl Problem {
    pub fn new(offset: usize, cause: impl Into<String>, remedy: impl Into<String>) -> Problem {
        Problem { offset, cause: cause.into(), remedy: remedy.into() }
    }

    pub fn into_finding(self, severity: Severity, lines: &mut Lines) -> Finding {
        Finding { severity, line: lines.at(self.offset), cause: self.cause, remedy: self.remedy }
    }

    pub fn into_error(self, text: &[u8], is_xml: bool) -> Error {
        Error { finding: self.into_finding(Severity::Error, &mut Lines::new(text)), is_xml }
    }
}

/// Turns ascending offsets into line numbers. A line ends with LF, CRLF or CR.
pub(crate) struct Lines<'a> {
    text: &'a [u8],
    offset: usize,
    line: usize,
}

impl<'a> Lines<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Lines { text, offset: 0, line: 1 }
    }

    pub fn at(&mut self, offset: usize) -> usize {
        while self.offset < offset.min(self.text.len()) {
            let byte = self.text[self.offset];
            self.offset += 1;
            self.line += usize::from(byte == b'\n' || (byte == b'\r' && self.text.get(self.offset) != Some(&b'\n')));
        }
        self.line
    }
}

/// Shortens text from the document, so that one huge value cannot flood a message.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(80) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_string(),
    }
}

/// The candidate that `word` is most likely a misspelling of.
pub(crate) fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let tolerance = if word.len() < 8 { 1 } else { 2 };
    let near = candidates.into_iter().filter(|c| word.len() <= 80 && c.len().abs_diff(word.len()) <= tolerance);
    let (distance, best) = near.map(|candidate| (edit_distance(word, candidate), candidate)).min()?;
    (distance <= tolerance).then_some(best)
}

fn edit_distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.bytes().enumerate() {
            let best = (diagonal + usize::from(!x.eq_ignore_ascii_case(&y))).min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], best);
        }
    }
    row[b.len()]
}
