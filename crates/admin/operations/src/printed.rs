//! What commands print with `--json`: the output of their operation, with the keys that earlier releases have printed.
//!
//! A new field goes into the operation's output. The released forms in `overview` and in the commands do not grow.

pub mod access;
pub mod backups;
pub mod cluster;
pub mod directories;
pub mod mirrors;
pub mod nodes;
pub mod notifications;
pub mod scrubs;
pub mod shares;
pub mod sites;
pub mod snapshots;
pub mod targets;
pub mod volumes;

use crate::values::Time;
use serde::Serialize;
use serde_json::{Value, json};

/// Where both have a key, the released value stays.
pub fn with_released(output: impl Serialize, mut released: Value) -> Value {
    add_missing(&mut released, json!(output));
    released
}

/// Like [`with_released`], where the released values of the keys `times` are numbers or lack a zone, and so hide the output's.
fn with_released_times(output: impl Serialize, mut released: Value, times: &[&str]) -> Value {
    let output = json!(output);
    for key in times {
        released[rfc3339_key(key)] = output[key].clone();
    }
    with_released(output, released)
}

/// Adds the standard form of the released time `key`, for an object that has no output type.
pub fn add_rfc3339(released: &mut Value, key: &str, nanoseconds: i64) {
    released[rfc3339_key(key)] = json!(Time::of_nanoseconds(nanoseconds));
}

fn rfc3339_key(key: &str) -> String {
    format!("{key}_rfc3339")
}

fn add_missing(released: &mut Value, output: Value) {
    match (released, output) {
        (Value::Object(released), Value::Object(output)) => {
            for (key, value) in output {
                if let Some(existing) = released.get_mut(&key) {
                    add_missing(existing, value);
                } else {
                    released.insert(key, value);
                }
            }
        }
        (Value::Array(released), Value::Array(output)) if released.len() == output.len() => {
            for (existing, value) in released.iter_mut().zip(output) {
                add_missing(existing, value);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_values_stay_at_every_depth() {
        let output = json!({ "id": "7", "new": 1, "runs": [{ "ended": "later", "read": 2 }], "keep": 3 });
        let released = json!({ "id": 7, "runs": [{ "ended": 5 }], "keep": null });
        let expected = json!({ "id": 7, "new": 1, "runs": [{ "ended": 5, "read": 2 }], "keep": null });
        assert_eq!(with_released(output, released), expected);
    }

    #[test]
    fn a_hidden_time_gets_a_key_of_its_own() {
        let output = json!({ "created": Time(60), "expires": null });
        let released = json!({ "created": 60, "expires": null });
        let expected = json!({ "created": 60, "created_rfc3339": "1970-01-01T00:01:00Z", "expires": null, "expires_rfc3339": null });
        assert_eq!(with_released_times(output, released, &["created", "expires"]), expected);
    }
}
