//! The public API of the `connect` crate as of releases 0.3 (commit f275ac54) and 0.4 (commit 7e85a855). These files must keep
//! compiling: add to them, but never rename or remove anything in them. See `docs/reference/compatibility.md`.

/// Requires that a struct has these public fields. It may have more.
macro_rules! fields {
    ($owner:ty { $($field:ident: $type:ty),+ $(,)? }) => {
        $(const _: for<'v> fn(&'v $owner) -> &'v $type = |value| &value.$field;)+
    };
}

/// Requires that an enum has these variants, each with exactly these fields. It may have more variants.
macro_rules! variants {
    ($owner:ident { $($variant:ident $(($($item:ty),+))? $({ $($field:ident: $type:ty),+ })?),+ $(,)? }) => {
        $(variants!(@one $owner $variant $(($($item),+))? $({ $($field: $type),+ })?);)+
    };
    (@one $owner:ident $variant:ident) => {
        const _: fn() -> $owner = || $owner::$variant;
    };
    (@one $owner:ident $variant:ident ($($item:ty),+)) => {
        const _: fn($($item),+) -> $owner = $owner::$variant;
    };
    (@one $owner:ident $variant:ident { $($field:ident: $type:ty),+ }) => {
        const _: fn($($type),+) -> $owner = |$($field),+| $owner::$variant { $($field),+ };
    };
}

mod clusters;
mod release_0_4;
mod sessions;
mod snapshots;
mod volumes;

use connect::error::ErrorKind;

const _: fn(&mut connect::ClusterStorage) -> &mut dyn gateway::Storage = |storage| storage;
const _: fn(connect::Volume) -> Box<dyn Send + Sync> = |volume| Box::new(volume);

#[test]
fn errors_keep_their_kinds() {
    fn check(is_valid: bool) -> anyhow::Result<()> {
        connect::ensure_as!(InvalidInput, is_valid, "invalid");
        connect::bail_as!(Busy, "busy")
    }
    let kinds = [
        (check(false).unwrap_err(), ErrorKind::InvalidInput),
        (check(true).unwrap_err(), ErrorKind::Busy),
        (connect::error_as!(Exists, "exists"), ErrorKind::Exists),
        (connect::volumes::not_found("disk"), ErrorKind::NotFound),
        (connect::snapshots::manage::check_device_name("a b").unwrap_err(), ErrorKind::InvalidInput),
        (connect::volumes::encryption::Error::Unsupported.into(), ErrorKind::Unsupported),
        (csnap::protocol::Refusal::HasClones.into(), ErrorKind::InUse),
        (block::Error::NoSpace.into(), ErrorKind::NoSpace),
    ];
    for (error, kind) in kinds {
        assert_eq!(ErrorKind::of(&error), kind, "{error}");
    }
}
