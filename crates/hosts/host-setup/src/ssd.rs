//! SSD support: placing chunk server journals on fast devices, and dividing a device between journals and a read cache.

mod advise;
mod configure;

pub use advise::{Advice, AdviceOptions, advise};
pub use configure::{Journal, JournalChange, JournalPlace, configure_journal};
