//! The process's limit on open files. The soft limit is usually 1,024 for the sake of select(2), which nothing here uses.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit, as far as that is permitted.
pub fn raise_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // On failure the old limit stays in force, and `limit` reports that one.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// The current soft limit.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
