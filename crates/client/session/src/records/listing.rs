//! The records of a directory, together with those that cannot be read.

use crate::observer::Observer;
use anyhow::Result;
use wire::names::Attr;

pub struct Entry<T> {
    pub name: String,
    /// The attributes of the record's file.
    pub attr: Attr,
    pub value: T,
}

struct Unreadable {
    name: String,
    error: anyhow::Error,
}

/// Every method that returns the entries also reports the unreadable records, as an error or as warnings.
#[must_use]
pub struct Listing<T> {
    entries: Vec<Entry<T>>,
    unreadable: Vec<Unreadable>,
}

impl<T> Listing<T> {
    pub(super) fn new() -> Listing<T> {
        Listing { entries: Vec::new(), unreadable: Vec::new() }
    }

    /// A file without the attribute is left out.
    pub(super) fn add(&mut self, name: String, attr: Attr, decoded: Result<Option<T>>) {
        match decoded {
            Ok(Some(value)) => self.entries.push(Entry { name, attr, value }),
            Ok(None) => {}
            Err(error) => self.unreadable.push(Unreadable { name, error }),
        }
    }

    /// Returns the readable records, and warns of each of the others.
    pub fn warn(self, observer: &dyn Observer) -> Vec<Entry<T>> {
        for record in &self.unreadable {
            observer.warn(&format!("{:#}", record.error));
        }
        self.entries
    }

    /// Like [`Self::warn`], but fails if `is_needed` selects the name of an unreadable record.
    pub fn require(mut self, is_needed: impl Fn(&str) -> bool, observer: &dyn Observer) -> Result<Vec<Entry<T>>> {
        match self.unreadable.iter().position(|record| is_needed(&record.name)) {
            Some(index) => Err(self.unreadable.swap_remove(index).error),
            None => Ok(self.warn(observer)),
        }
    }

    /// Fails if any record is unreadable.
    pub fn require_all(self) -> Result<Vec<Entry<T>>> {
        match self.unreadable.into_iter().next() {
            Some(record) => Err(record.error),
            None => Ok(self.entries),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[derive(Default)]
    struct Warnings(Mutex<Vec<String>>);

    impl Observer for Warnings {
        fn warn(&self, message: &str) {
            self.0.lock().unwrap().push(message.into());
        }
    }

    #[test]
    fn an_unreadable_record_is_an_error_where_it_is_needed_and_otherwise_a_warning() {
        let listing = || {
            let unreadable = Unreadable { name: "a".into(), error: anyhow::anyhow!("cannot read a") };
            Listing::<u32> { entries: Vec::new(), unreadable: vec![unreadable] }
        };
        let warnings = Warnings::default();
        assert!(listing().require_all().is_err());
        assert!(listing().require(|name| name == "a", &warnings).is_err());
        assert!(listing().require(|name| name == "b", &warnings).is_ok());
        assert_eq!(*warnings.0.lock().unwrap(), ["cannot read a"]);
    }
}
