//! SSD support: placing chunk server journals on fast devices, and dividing a device between journals and a read cache.

pub mod advise;
pub mod configure;
