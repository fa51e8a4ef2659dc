//! The parts of requests that must not appear in responses or logs. Unlike those of `serde`, their errors quote nothing.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserialize, Deserializer};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use web_access::users::PASSWORD_CHARS;

/// The fields that a request's description leaves out. A location with a password is refused, but only later.
pub const UNLOGGED_FIELDS: [&str; 14] = [
    "command",
    "check_command",
    "check_http",
    "secret",
    "token",
    "password",
    "old_password",
    "variables",
    "location",
    "ca_certificates",
    "webhook",
    "email",
    "url",
    "authorization",
];

/// Those that name a file are missing, because the file would be one of the server's host.
const VARIABLES: [&str; 8] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_ENDPOINT_URL",
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "NO_PROXY",
];

pub struct Password(pub String);

impl<'de> Deserialize<'de> for Password {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // `backup target add` and restic's password files ignore the same characters.
        match Value::deserialize(deserializer)?.as_str().map(|text| text.trim_start_matches('\u{feff}').trim()) {
            Some(text) if !text.is_empty() => Ok(Password(text.into())),
            _ => Err(de::Error::custom("expected a string that is not blank")),
        }
    }
}

impl JsonSchema for Password {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Password".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "password", "pattern": r"\S", "writeOnly": true })
    }
}

/// Unlike a [`Password`], it keeps its white space.
pub struct UserPassword(pub String);

impl<'de> Deserialize<'de> for UserPassword {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (least, most) = PASSWORD_CHARS.into_inner();
        match Value::deserialize(deserializer)? {
            Value::String(text) if PASSWORD_CHARS.contains(&text.chars().count()) => Ok(UserPassword(text)),
            _ => Err(de::Error::custom(format!("expected {least} to {most} characters"))),
        }
    }
}

impl JsonSchema for UserPassword {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "UserPassword".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let (least, most) = PASSWORD_CHARS.into_inner();
        json_schema!({ "type": "string", "format": "password", "minLength": least, "maxLength": most, "writeOnly": true })
    }
}

#[derive(Default)]
pub struct S3Variables(pub BTreeMap<String, String>);

impl<'de> Deserialize<'de> for S3Variables {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = serde_json::from_value::<BTreeMap<String, String>>(Value::deserialize(deserializer)?).ok();
        let known = all.filter(|all| all.keys().all(|name| VARIABLES.contains(&name.as_str())));
        let expected = || format!("expected an object of strings, with keys from {}", VARIABLES.join(", "));
        known.map(S3Variables).ok_or_else(|| de::Error::custom(expected()))
    }
}

impl JsonSchema for S3Variables {
    fn schema_name() -> Cow<'static, str> {
        "S3Variables".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let properties = Map::from_iter(VARIABLES.map(|name| (name.into(), json!({ "type": "string" }))));
        json_schema!({ "type": "object", "properties": properties, "additionalProperties": false, "writeOnly": true })
    }
}

/// An object with secrets. The usual error would quote a secret that was sent in place of the object.
#[derive(JsonSchema)]
#[schemars(transparent)]
pub struct Confidential<T>(pub T);

impl<'de, T: de::DeserializeOwned> Deserialize<'de> for Confidential<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match Value::deserialize(deserializer)? {
            object @ Value::Object(_) => {
                serde_path_to_error::deserialize(object).map(Confidential).map_err(de::Error::custom)
            }
            _ => Err(de::Error::custom("expected an object")),
        }
    }
}
