//! Erasure-coded chunks, without I/O. See `docs/internals/protocols/erasure-coding.md` and `docs/internals/formats/stripe.md`.
//!
//! A [`Survey`] finds out what a chunk and its snapshots contain. The result becomes the [`Manifest`] of a stripe, which says
//! where each block is. A [`Gather`] collects blocks from the shards until a [`Codec`] can compute a missing one.
#![forbid(unsafe_code)]

mod blocks;
mod codec;
mod contents;
mod gather;
mod manifest;
mod survey;

pub use blocks::BlockSet;
pub use codec::{Codec, Decoding, Shard};
pub use contents::{Contents, OldContent, Shown};
pub use gather::{Gather, Step};
pub use manifest::{MANIFEST_BLOCKS_MAX, MANIFEST_VERSION, Manifest, ManifestError};
pub use survey::{Holder, Part, Survey, SurveyReply, Surveyed};
