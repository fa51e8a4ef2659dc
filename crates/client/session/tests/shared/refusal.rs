//! Checks refusals in the unit tests of the crates that use `session`. They include this file by its path.

use anyhow::Result;
use session::error::ErrorKind;

/// Checks the kind of an error, which decides the status in the management API, and a part of its message.
#[track_caller]
pub fn assert_refused<T>(result: Result<T>, kind: ErrorKind, text: &str) {
    let Err(error) = result else { panic!("accepted, although this refusal was expected: {text}") };
    let message = format!("{error:#}");
    assert!(message.contains(text), "expected `{text}` in: {message}");
    assert_eq!(ErrorKind::of(&error), kind, "{message}");
}
