//! Lets tests skip most of the work of creating a server or a backup repository, which they do thousands of times.

/// Whether `PSTORAGE_TEST_QUICK_SETUP` is set. A release build ignores it, because it makes logs slower and keys weaker.
pub fn is_enabled() -> bool {
    cfg!(debug_assertions) && std::env::var_os("PSTORAGE_TEST_QUICK_SETUP").is_some()
}
