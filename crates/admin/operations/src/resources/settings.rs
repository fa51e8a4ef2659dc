//! The settings that a volume gets when it is created, cloned or changed.

use crate::Error;
use manage::ErrorKind;
use manage::layout::{self, Change};
use manage::volumes::{AccessMode, Settings, parse_bandwidth};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An exclusive volume has one writer at a time, and can be attached to an owner.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Shared,
    Exclusive,
}

/// The unit that holds at most one replica of a chunk.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FailureDomain {
    Disk,
    Host,
    Rack,
    Row,
    Room,
}

/// Whether a write is on disk after the next flush, or when it is acknowledged.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    Flush,
    Sync,
}

/// Converts between two enumerations whose variants have the same names.
macro_rules! same_variants {
    ($own:ty, $other:ty: $($variant:ident),+) => {
        impl From<$own> for $other {
            fn from(value: $own) -> Self {
                match value { $(<$own>::$variant => Self::$variant),+ }
            }
        }

        impl From<$other> for $own {
            fn from(value: $other) -> Self {
                match value { $(<$other>::$variant => Self::$variant),+ }
            }
        }
    };
}

pub(crate) use same_variants;

same_variants!(Access, AccessMode: Shared, Exclusive);
same_variants!(FailureDomain, layout::FailureDomain: Disk, Host, Rack, Row, Room);
same_variants!(Durability, layout::Durability: Flush, Sync);

/// Defines a body with further fields for the settings. With `serde(flatten)`, errors would not name their field.
macro_rules! with_settings {
    ($(#[$meta:meta])* pub struct $name:ident { $($fields:tt)* }) => {
        $(#[$meta])*
        #[derive(serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($fields)*
            /// It can change only while the volume is not in use.
            access: Option<$crate::resources::settings::Access>,
            /// The target number of replicas.
            replicas: Option<$crate::values::Replicas>,
            /// The replicas that a write needs. It can only be set with `replicas`, and by default is one less.
            min_replicas: Option<$crate::values::Replicas>,
            tier: Option<$crate::values::Int<0, 3>>,
            failure_domain: Option<$crate::resources::settings::FailureDomain>,
            durability: Option<$crate::resources::settings::Durability>,
            /// A power of two. It cannot change once the volume has data.
            #[schemars(extend("enum" = $crate::resources::settings::chunk_sizes()))]
            chunk_size: Option<$crate::values::Int<{ 1 << 20 }, { 1 << 30 }>>,
            /// The data and parity shards in which quiet chunks are erasure coded. Each needs its own failure domain.
            encoding: Option<$crate::values::Encoding>,
            /// The seconds without a write after which a chunk is encoded. By default, it is a day.
            encode_after: Option<$crate::values::Int<0, { manage::encoding::Encoding::AFTER_MAX as i64 }>>,
            /// Accepts an encoding that survives fewer failures than the replicas.
            allow_less_redundancy: Option<bool>,
            /// The most requests per second through each gateway, or 0 for no limit.
            iops_limit: Option<$crate::values::Amount>,
            /// The most bytes per second through each gateway, at least 4096, or 0 for no limit.
            bandwidth_limit: Option<$crate::values::Amount>,
            /// A backup schedule that includes the volume whatever its patterns are, or `none`.
            backup_schedule: Option<$crate::values::BackupScheduleName>,
        }

        impl $name {
            fn settings(&self) -> Result<manage::volumes::Settings, $crate::Error> {
                use $crate::values::Int;
                let layout = manage::layout::Change {
                    tier: self.tier.map(Int::get),
                    failure_domain: self.failure_domain.map(Into::into),
                    durability: self.durability.map(Into::into),
                    encoding: self.encoding.as_deref().map(manage::encoding::parse_scheme).transpose()?,
                    encode_after: self.encode_after.map(Int::get),
                    allows_less_redundancy: self.allow_less_redundancy == Some(true),
                    ..Default::default()
                };
                let (iops, bandwidth) = (self.iops_limit.map(Int::get), self.bandwidth_limit.map(Int::get));
                let backup_schedule = self.backup_schedule.as_deref().map(manage::backups::ScheduleName::parse_setting).transpose()?;
                let access = self.access.map(Into::into);
                let settings = manage::volumes::Settings { layout, access, iops, bandwidth, backup_schedule, ..Default::default() };
                let replicas = (self.replicas.map(Int::get), self.min_replicas.map(Int::get));
                $crate::resources::settings::complete(settings, replicas, self.chunk_size.map(Int::get))
            }
        }
    };
}

pub(crate) use with_settings;

pub fn chunk_sizes() -> Vec<Option<u64>> {
    (20..=30).map(|log2| Some(1 << log2)).chain([None]).collect()
}

/// Adds and checks the settings that have rules beyond their ranges.
pub fn complete(
    mut settings: Settings,
    replicas: (Option<u8>, Option<u8>),
    chunk_size: Option<u64>,
) -> Result<Settings, Error> {
    let invalid = |why: &str| Err(Error::of(ErrorKind::InvalidInput, why));
    let Change { replicas: both, chunk_log2, .. } = &mut settings.layout;
    *both = match replicas {
        (None, None) => None,
        (Some(norm), None) => Some(layout::parse_replicas(&norm.to_string())?),
        (Some(norm), Some(min)) if min <= norm => Some((norm, min)),
        (_, Some(_)) => return invalid("`min_replicas` needs `replicas`, and cannot be more than that"),
    };
    *chunk_log2 = match chunk_size {
        Some(size) if !size.is_power_of_two() => return Err(Error::malformed("`chunk_size` must be a power of two")),
        size => size.map(|size| size.trailing_zeros() as u8),
    };
    match settings.bandwidth.map(|limit| parse_bandwidth(&limit.to_string())) {
        Some(Err(_)) => invalid("`bandwidth_limit` is in bytes per second, and must be 0 or at least 4096"),
        _ => Ok(settings),
    }
}
