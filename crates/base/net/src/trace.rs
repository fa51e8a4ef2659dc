//! Names messages in trace logs by their type only, because their fields may hold secrets or user data.

use std::fmt::{self, Write};
use wire::Msg;

/// A writer that captures the names of two nested variants from `Debug` output, then aborts formatting.
struct Names(String);
impl Write for Names {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            match c {
                '(' if !self.0.contains('.') => self.0.push('.'),
                c if c.is_ascii_alphabetic() => self.0.push(c),
                _ => return Err(fmt::Error),
            }
        }
        Ok(())
    }
}

/// Returns the type of a message, such as `ToMds.Renew`.
pub(crate) fn kind(msg: &Msg) -> String {
    let mut names = Names(String::new());
    // The error is intentional: it stops the fields from being formatted.
    let _ = write!(names, "{msg:?}");
    names.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_message_type_is_logged() {
        assert_eq!(kind(&Msg::ToMds(wire::ToMds::Status { id: 7 })), "ToMds.Status");
    }
}
