//! Texts and numbers whose rule is both checked on input and stated in the document.

use crate::Error;
use manage::ErrorKind;
use manage::backups::Retention;
use regex_lite::Regex;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::sync::LazyLock;

/// The largest integer that all JSON parsers keep exact.
pub const EXACT_MAX: i64 = (1 << 53) - 1;

macro_rules! texts {
    ($($name:ident: $lengths:expr, $pattern:expr, $example:literal, $rule:literal;)*) => {$(
        #[derive(Clone)]
        pub struct $name(pub String);

        impl std::str::FromStr for $name {
            type Err = &'static str;
            fn from_str(text: &str) -> Result<Self, &'static str> {
                static PATTERN: LazyLock<Regex> = LazyLock::new(|| Regex::new($pattern).expect("the pattern is valid"));
                let is_valid = $lengths.contains(&text.chars().count()) && PATTERN.is_match(text);
                if is_valid { Ok($name(text.into())) } else { Err(concat!("expected ", $rule)) }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                let (least, most) = $lengths.into_inner();
                json_schema!({ "type": "string", "minLength": least, "maxLength": most, "pattern": $pattern, "examples": [$example] })
            }
        }

        impl std::ops::Deref for $name {
            type Target = str;
            fn deref(&self) -> &str {
                &self.0
            }
        }
    )*};
}

const NAME: &str = "^[A-Za-z0-9][A-Za-z0-9._-]*$";
const PRINTABLE: &str = r"^[^\x00-\x1f\x7f-\x9f]+$";

texts! {
    VolumeName: 1..=128, NAME, "vm1", "1 to 128 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    SnapshotName: 1..=64, NAME, "monday", "1 to 64 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    FullSnapshotName: 3..=193, "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}@[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", "vm1@monday",
        "VOLUME@NAME";
    DeviceName: 1..=193, "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}(@[A-Za-z0-9][A-Za-z0-9._-]{0,63})?$", "vm1",
        "the name of a volume, or VOLUME@NAME";
    OwnerName: 1..=255, "^[A-Za-z0-9][A-Za-z0-9._:/@-]*$", "host1",
        "1 to 255 letters, digits and `._-:/@`, starting with a letter or a digit";
    NodeName: 1..=64, "^[A-Za-z0-9_][A-Za-z0-9._-]*$", "host1", "a name from `pstorage node list`";
    HostName: 1..=255, PRINTABLE, "host1", "a name from `pstorage host list`";
    SiteName: 1..=64, PRINTABLE, "a", "a name from `pstorage site list`";
    DiskPath: 2..=4096, r"^/[^\x00-\x1f\x7f-\x9f]+$", "/dev/sdb", "an absolute path, such as /dev/sdb";
    DiskDescription: 1..=8192, r"^[^\x00]+$", "/dev/sdb (ACME HD, serial number S1, 3.6 TiB)", "the `disk` of the check";
    SettingName: 1..=64, NAME, "cs.scrub.days", "a name from `pstorage config list`";
    SettingText: 1..=64, PRINTABLE, "14d", "1 to 64 characters, such as 10m";
    JobName: 1..=64, NAME, "balance", "a name from `pstorage jobs`";
    ResourceName: 1..=255, PRINTABLE, "db", "a name from `pstorage ha status`";
    ServiceName: 1..=63, "^[A-Za-z][A-Za-z0-9._-]*$", "web", "1 to 63 letters, digits, `.`, `_` and `-`, starting with a letter";
    TargetName: 1..=63, "^[a-z0-9][a-z0-9.-]*$", "disks",
        "1 to 63 lower-case letters, digits, `.` and `-`, starting with a letter or a digit";
    IscsiName: 1..=223,
        r"^([iI][qQ][nN]\.[0-9]{4}-[0-9]{2}\.[A-Za-z0-9][A-Za-z0-9.:_-]*|[eE][uU][iI]\.[0-9A-Fa-f]{16}|[nN][aA][aA]\.([0-9A-Fa-f]{16}){1,2})$",
        "iqn.2026-01.org.example:host1", "an iSCSI name such as iqn.2026-01.org.example:host1";
    Portal: 6..=53, r"^(((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.){3}(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\[[0-9A-Fa-f:.]{2,45}\]):[1-9][0-9]{0,4}$",
        "127.0.0.1:3260", "an IP address with a port, such as 192.0.2.1:3260 or [2001:db8::1]:3260";
    LoginName: 1..=64, "^[A-Za-z0-9._@-]+$", "admin", "1 to 64 letters, digits and `._-@`";
    KeyName: 1..=64, "^[A-Za-z0-9._-]+$", "team-a", "1 to 64 letters, digits and `._-`";
    JoinTokenId: 16..=16, "^[0-9a-f]+$", "b320ae0a3f296e1f", "16 hexadecimal digits";
    ChapUser: 1..=255, PRINTABLE, "host1", "1 to 255 characters, without control characters";
    ChapSecret: 12..=255, PRINTABLE, "correct-horse-battery", "12 to 255 characters, without control characters";
    T10DevId: 1..=59, "^[A-Za-z0-9._:+-]+$", "disk0001", "1 to 59 letters, digits and `._-:+`";
    EncryptionKey: 1..=64, "^[A-Za-z0-9][A-Za-z0-9._-]*$", "default", "1 to 64 letters, digits and `._-`, starting with a letter or a digit";
    Encoding: 3..=4, r"^(none|([2-9]|1[0-6])\+[1-4])$", "4+2", "`none`, or 2 to 16 data and 1 to 4 parity shards such as 4+2";
    BackupTargetName: 1..=128, NAME, "offsite", "1 to 128 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    BackupLocation: 2..=4096, r"^(/|s3:)[^\x00-\x1f\x7f-\x9f]+$", "s3:https://s3.example.org/backups",
        "an absolute path, s3:https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX]";
    BackupId: 8..=64, "^[0-9a-f]+$", "4f1c09ab", "8 to 64 hexadecimal digits";
    SourceId: 8..=32, "^[0-9a-f]+$", "9c1e07b2", "8 to 32 hexadecimal digits";
    BackupScheduleName: 1..=64, NAME, "hourly", "1 to 64 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    ChannelName: 1..=64, NAME, "chat", "1 to 64 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    MirrorName: 1..=128, NAME, "db", "1 to 128 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    PeerName: 1..=128, NAME, "west", "1 to 128 letters, digits, `.`, `_` and `-`, starting with a letter or a digit";
    PeerAddress: 1..=260, "^[!-~]+$", "192.0.2.1:2513", "a host name or an IP address, with an optional port";
    ClusterPath: 2..=1024, r"^/[^\x00]+$", "/home", "a path in the cluster that starts with `/`";
    DirectoryPath: 1..=4096, r"^/[^\x00]*$", "/home", "a path in the cluster that starts with `/`";
    DirectoryCursor: 0..=510, "^([0-9a-f]{2})*$", "686f6d65", "the `next` of a page";
    FileMode: 3..=4, "^[0-7]+$", "755", "three or four octal digits, such as 755";
    ShareName: 1..=48, "^[A-Za-z][A-Za-z0-9._-]*$", "data", "1 to 48 letters, digits, `.`, `_` and `-`, starting with a letter";
    ShareUserName: 1..=32, "^[a-z][a-z0-9._-]*$", "editor",
        "1 to 32 lower-case letters, digits, `.`, `_` and `-`, starting with a letter";
    ShareOption: 2..=2049, r"^[^=\x00-\x1f\x7f-\x9f]+=[^\x00-\x1f\x7f-\x9f]*$", "veto files=/*.mp3/", "NAME=VALUE, on one line";
    ShareOptionName: 1..=1024, PRINTABLE, "veto files", "the name of one of the share's options";
    ShareAddress: 2..=45, "^[0-9A-Fa-f:.]+$", "192.0.2.50", "an IP address, such as 192.0.2.50";
    ClientNetwork: 2..=49, "^[0-9A-Fa-f:.]+(/[0-9]{1,3})?$", "192.0.2.0/24", "an IP address or a network, such as 192.0.2.0/24";
    BackupPattern: 1..=200, r"^([A-Za-z0-9._*-]{1,128}|/[^\x00-\x1f\x7f-\x9f]+)$", "vm*",
        "1 to 128 letters, digits, `.`, `_` and `-`, or the path of a directory, with `*` for any text";
    VolumePattern: 1..=128, "^[A-Za-z0-9._*-]+$", "vm*", "1 to 128 letters, digits, `.`, `_` and `-`, with `*` for any text";
    RetentionPolicy: 1..=71, "^[1-9][0-9]{0,8}(h|d|w|mo|y)?(,[1-9][0-9]{0,8}(h|d|w|mo|y)?){0,5}$", "24h,14d,12mo",
        "counts with the units h, d, w, mo, y or none, such as 24h,14d,12mo";
    Uuid: 32..=32, "^[0-9a-f]+$", "9f2c6e1a5d1b4c588a550f4f6f3b7a10", "32 hexadecimal digits";
    OperationId: 24..=24, "^[0-9a-f]+$", "6955b9000123456789abcdef", "24 hexadecimal digits";
    ImpactId: 32..=32, "^[0-9a-f]+$", "9f2c6e1a5d1b4c588a550f4f6f3b7a10", "the `expect` of a preview";
    HttpMethod: 3..=6, "^(PUT|POST|PATCH|DELETE)$", "DELETE", "PUT, POST, PATCH or DELETE";
    RequestTarget: 2..=8192, "^/[!-~]+$", "/api/v2/volumes/vm1?purge=true", "a percent-encoded path that starts with `/`";
    IdempotencyKey: 1..=255, "^[!-~]+$", "9f2c6e1a-5d1b-4c58-8a55-0f4f6f3b7a10", "1 to 255 ASCII characters, without spaces";
    Cursor: 0..=255, r"^[^\x00]*$", "vm1", "the `next` of a page";
}

impl RetentionPolicy {
    /// Fails if a unit occurs twice.
    pub fn get(&self) -> Result<Retention, Error> {
        self.parse::<Retention>().map_err(|e| Error::of(ErrorKind::InvalidInput, e.to_string()))
    }
}

impl Uuid {
    pub fn get(&self) -> u128 {
        u128::from_str_radix(self, 16).expect("the pattern admits only hexadecimal digits")
    }
}

/// An integer in a range.
#[derive(Clone, Copy)]
pub struct Int<const MIN: i64, const MAX: i64>(i64);

/// In bytes, up to 1 PiB.
pub type Size = Int<1, { 1 << 50 }>;
pub type Amount = Int<0, EXACT_MAX>;
/// In seconds, up to a year.
pub type Interval = Int<1, { 366 * 86_400 }>;
/// In seconds, up to 100 years.
pub type Age = Int<0, { 100 * 366 * 86_400 }>;
/// In bytes per second.
pub type Rate = Int<{ 64 << 10 }, EXACT_MAX>;
pub type Replicas = Int<1, 15>;
/// Of a user or a group. The highest value stands for none.
pub type UnixId = Int<0, { u32::MAX as i64 - 1 }>;

/// A type that an [`Int`] can be converted to.
pub trait Integer {
    const MIN: i128;
    const MAX: i128;
    fn wrapping_from(value: i64) -> Self;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Integer for $type {
            const MIN: i128 = <$type>::MIN as i128;
            const MAX: i128 = <$type>::MAX as i128;
            fn wrapping_from(value: i64) -> Self {
                value as $type
            }
        }
    )*};
}
integers!(i8, i16, i32, u8, u16, u32, u64, usize);

impl<const MIN: i64, const MAX: i64> Int<MIN, MAX> {
    pub fn get<T: Integer>(self) -> T {
        const { assert!(T::MIN <= MIN as i128 && MAX as i128 <= T::MAX, "the range must fit the type") };
        T::wrapping_from(self.0)
    }
}

impl<'de, const MIN: i64, const MAX: i64> Deserialize<'de> for Int<MIN, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_i64(Int(MIN))
    }
}

impl<const MIN: i64, const MAX: i64> de::Visitor<'_> for Int<MIN, MAX> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an integer from {MIN} to {MAX}")
    }

    fn visit_i64<E: de::Error>(self, n: i64) -> Result<Self, E> {
        if (MIN..=MAX).contains(&n) { Ok(Int(n)) } else { Err(E::invalid_value(de::Unexpected::Signed(n), &self)) }
    }

    fn visit_u64<E: de::Error>(self, n: u64) -> Result<Self, E> {
        self.visit_i64(n.try_into().map_err(|_| E::invalid_value(de::Unexpected::Unsigned(n), &self))?)
    }

    /// JSON Schema counts `1.0` as an integer.
    fn visit_f64<E: de::Error>(self, n: f64) -> Result<Self, E> {
        if n.fract() == 0.0 { self.visit_i64(n as i64) } else { Err(E::invalid_value(de::Unexpected::Float(n), &self)) }
    }
}

impl<const MIN: i64, const MAX: i64> JsonSchema for Int<MIN, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Int{MIN}To{MAX}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "integer", "format": "int64", "minimum": MIN, "maximum": MAX })
    }
}

/// Seconds since 1970, which are sent in the form of RFC 3339.
#[derive(Clone, Copy)]
pub struct Time(pub u64);

impl Time {
    pub fn now() -> Time {
        Time(std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs()))
    }

    pub fn of_nanoseconds(nanoseconds: i64) -> Time {
        Time(u64::try_from(nanoseconds).unwrap_or(0) / 1_000_000_000)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nanoseconds = i64::try_from(self.0).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
        serializer.serialize_str(&(terminal::units::time(nanoseconds).replace(' ', "T") + "Z"))
    }
}

impl JsonSchema for Time {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Time".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "date-time" })
    }
}
