//! What each destructive operation would destroy. Its handler and its command both start from these functions.

pub mod access;
pub mod backups;
pub mod directories;
pub mod ha;
pub mod hosts;
pub mod mirrors;
pub mod shares;
pub mod snapshots;
pub mod targets;
pub mod volumes;

use manage::ErrorKind;
use types::plural::count;

const NAMES_SHOWN: usize = 10;

fn missing(what: &str) -> manage::Error {
    ErrorKind::NotFound.error(format!("{what} does not exist")).into()
}

fn list(items: &[String]) -> String {
    match items.len().saturating_sub(NAMES_SHOWN) {
        0 => items.join(", "),
        more => format!("{} and {more} more", items[..NAMES_SHOWN].join(", ")),
    }
}

/// `seconds` count from 1970.
fn time(seconds: u64) -> String {
    let nanoseconds = seconds.cast_signed().saturating_mul(1_000_000_000);
    format!("{} UTC", terminal::units::time(nanoseconds))
}
