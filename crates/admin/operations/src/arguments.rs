//! The arguments of an operation before they are parsed, and what a log may show of them.

use crate::Error;
use crate::secrets::UNLOGGED_FIELDS;
use serde_json::{Map, Value};

pub struct Arguments {
    /// The method and the decoded path.
    pub line: String,
    /// The decoded values in the path.
    pub path: Vec<(&'static str, String)>,
    /// Still percent-encoded.
    pub query: String,
    /// An empty object for an upload, and for a request without a body.
    pub body: Result<Value, Error>,
    pub idempotency_key: Option<String>,
}

impl Arguments {
    fn in_path(&self, name: &str) -> Option<&str> {
        self.path.iter().find(|(key, _)| *key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn volume(&self) -> Option<&str> {
        self.in_path("volume")
    }

    /// Returns the volumes that a valid request to the route with this path concerns, apart from one in `/volumes/NAME`.
    pub(crate) fn other_volumes(&self, route: &str) -> Vec<String> {
        let fields: &[&str] = match route.rsplit('/').next() {
            Some("volumes" | "clones" | "rename" | "undelete" | "restore") => &["volume", "name"],
            Some("backups" | "mirrors" | "snapshot-groups") => &["volumes", "snapshots"],
            _ => &["volume"],
        };
        let body = self.object().unwrap_or_default();
        let values = fields.iter().filter_map(|field| body.get(*field));
        let values = values.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        let in_body = values.filter_map(|value| value.as_str()?.split('@').next());
        let in_path = self.volume().filter(|_| !route.starts_with("/volumes/"));
        in_path.into_iter().chain(in_body).map(String::from).collect()
    }

    pub(crate) fn object(&self) -> Result<Map<String, Value>, Error> {
        match self.body.clone()? {
            Value::Object(object) => Ok(object),
            // The parser's message would quote a body that was encoded twice, with its secrets.
            _ => Err(Error::malformed("invalid JSON body: expected an object")),
        }
    }

    fn loggable_body(&self) -> Map<String, Value> {
        let mut body = self.object().unwrap_or_default();
        body.retain(|key, value| !UNLOGGED_FIELDS.contains(&key.as_str()) && !value.is_null());
        body
    }

    /// Returns the request without its secrets, in a form that ignores the order and the spacing of the body's keys.
    pub(crate) fn describe(&self) -> String {
        let mut text = self.line.clone();
        if !self.query.is_empty() {
            text += &format!("?{}", self.query);
        }
        let body = self.loggable_body();
        if !body.is_empty() {
            text += &format!(" {}", Value::Object(body));
        }
        terminal::escape::text(&text).into()
    }

    /// Replaces each `{NAME}` in `template` with the value from the path, the query or the body.
    pub(crate) fn fill(&self, template: &str) -> String {
        let body = self.loggable_body();
        let mut pieces = template.split('{');
        let mut text = pieces.next().unwrap_or_default().to_owned();
        for (name, rest) in pieces.filter_map(|piece| piece.split_once('}')) {
            let in_query = || form_urlencoded::parse(self.query.as_bytes()).find(|(key, _)| key == name);
            if let Some(value) = self.in_path(name) {
                text += value;
            } else if let Some((_, value)) = in_query() {
                text += &value;
            } else if let Some(value) = body.get(name) {
                text += &plain_text(value);
            }
            text += rest;
        }
        text
    }

    /// Removes a parameter from the query, and returns its value.
    pub(crate) fn take_parameter(&mut self, name: &str) -> Result<Option<String>, Error> {
        let is_wanted = |pair: &&str| pair.split('=').next() == Some(name);
        let (wanted, others): (Vec<_>, Vec<_>) = self.query.split('&').partition(is_wanted);
        let value = match wanted[..] {
            [] => return Ok(None),
            [pair] => form_urlencoded::parse(pair.as_bytes()).map(|(_, value)| value).collect(),
            _ => return Err(Error::malformed(format!("the query has more than one `{name}`"))),
        };
        self.query = others.join("&");
        Ok(Some(value))
    }
}

fn plain_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => Vec::from_iter(items.iter().map(plain_text)).join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn arguments(query: &str) -> Arguments {
        Arguments {
            line: "POST /api/v2/volumes/db".into(),
            path: vec![("volume", "db".into())],
            query: query.into(),
            body: Ok(json!({ "size": 5, "names": ["a", "{volume}"], "password": "secret", "absent": null })),
            idempotency_key: None,
        }
    }

    #[test]
    fn a_template_gets_values_but_no_secrets() {
        let text = arguments("path=%2Fhome").fill("{volume} {path} {size} {names} [{password}]");
        assert_eq!(text, "db /home 5 a, {volume} []");
    }

    /// Its hash is stored with what a request creates.
    #[test]
    fn the_description_does_not_change() {
        assert_eq!(arguments("a=1").describe(), r#"POST /api/v2/volumes/db?a=1 {"names":["a","{volume}"],"size":5}"#);
    }

    #[test]
    fn a_parameter_is_taken_once() {
        let mut single = arguments("a=1&expect=x&expected=2");
        assert_eq!(single.take_parameter("expect").unwrap().as_deref(), Some("x"));
        assert_eq!(single.query, "a=1&expected=2");
        assert!(arguments("expect=x&expect=y").take_parameter("expect").is_err());
    }
}
