//! What commands print with `--json`: the output of their operation, with the keys that earlier releases have printed.
//!
//! A new field goes into the operation's output. The released forms in `overview` and in the commands do not grow.

pub mod backups;
pub mod nodes;
pub mod scrubs;
pub mod sites;
pub mod directories;
pub mod shares;

use serde::Serialize;
use serde_json::{Value, json};

/// Where both have a key, the released value stays.
pub fn with_released(output: impl Serialize, mut released: Value) -> Value {
    add_missing(&mut released, json!(output));
    released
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
}
