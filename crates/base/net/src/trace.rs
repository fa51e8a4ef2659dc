//! Messages as a log names them: by their kind alone, for what they carry may be a secret or somebody's data.

use std::fmt::{self, Write};
use wire::Msg;

/// Takes the names of two variants, one within the other, and refuses whatever follows.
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

/// Such as `ToMds.Renew`.
pub(crate) fn kind(msg: &Msg) -> String {
    let mut names = Names(String::new());
    // The error is what keeps the rest from being formatted.
    let _ = write!(names, "{msg:?}");
    names.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_but_the_kind_is_told() {
        assert_eq!(kind(&Msg::ToMds(wire::ToMds::Status { id: 7 })), "ToMds.Status");
    }
}
