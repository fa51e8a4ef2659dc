//! Serves the cluster's volumes as block devices. A [`VolumeStack`] passes each request down through these [`Layer`]s:
//!
//! | Layer | Acts on | Passes on |
//! |---|---|---|
//! | `encryption` | encrypted volumes, whose data it encrypts and decrypts | cipher text, and all other requests |
//! | `snapshot_views` | native snapshots, which it opens as `VOLUME@NAME` | the requests for volumes |
//! | `stores` | volumes with a csnap store, for which it runs a [`Plug`]'s layers | all other requests |
//! | `devices` | every volume: its attachment, its rate limits and its order of requests | operations of the cluster's client |
//!
//! [`Volume`] has blocking calls for one volume of a stack.
#![forbid(unsafe_code)]

mod blocking;
mod damage_warnings;
mod devices;
mod encryption;
mod identity;
mod layer;
mod snapshot_views;
mod stack;
mod stores;

pub use self::encryption::keyring;
pub use blocking::{Abort, Completion, Volume};
pub use devices::Devices;
pub use identity::{format_time, identity};
pub use layer::{Layer, StoreOption};
pub use stack::VolumeStack;
pub use stores::{Plug, StoreTransport, Stores};
