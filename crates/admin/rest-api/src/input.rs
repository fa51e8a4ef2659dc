//! The parts of a request that a handler can take. Each is parsed and described by the same type.

use crate::Error;
use crate::idempotency::Fingerprint;
use crate::openapi::Description;
use crate::secrets::UNLOGGED_FIELDS;
use crate::values::IdempotencyKey;
use http_server::Request;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

const CONDITIONS: [&str; 3] = ["If-Match", "If-None-Match", "If-Unmodified-Since"];
const KEY_HEADER: &str = "Idempotency-Key";

pub struct Parts<'a> {
    pub request: &'a Request,
    /// The decoded values in the path.
    pub path: Vec<(&'static str, String)>,
}

impl Parts<'_> {
    pub fn volume(&self) -> Option<&str> {
        self.path.iter().find(|(name, _)| *name == "volume").map(|(_, value)| value.as_str())
    }

    /// Returns the volumes that a valid request to the route with this path concerns, apart from one in `/volumes/NAME`.
    pub fn other_volumes(&self, route: &str) -> Vec<String> {
        let fields: &[&str] = match route.rsplit('/').next() {
            Some("volumes" | "clones" | "rename" | "undelete" | "restore") => &["volume", "name"],
            Some("backups" | "mirrors" | "snapshot-groups") => &["volumes", "snapshots"],
            _ => &["volume"],
        };
        let body = if crate::is_upload(self.request) { Map::new() } else { self.object().unwrap_or_default() };
        let values = fields.iter().filter_map(|field| body.get(*field));
        let values = values.flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        let in_path = self.volume().filter(|_| !route.starts_with("/volumes/"));
        in_path
            .into_iter()
            .chain(values.filter_map(|value| value.as_str()?.split('@').next()))
            .map(String::from)
            .collect()
    }

    fn object(&self) -> Result<Map<String, Value>, Error> {
        match self.request.json()? {
            Value::Object(object) => Ok(object),
            // The parser's message would quote a body that was encoded twice, with its secrets.
            _ => Err(Error::malformed("invalid JSON body: expected an object")),
        }
    }

    /// Returns the request without its secrets, in a form that ignores the order and the spacing of the body's keys.
    pub fn describe(&self) -> String {
        let Request { method, path, query, .. } = self.request;
        let mut body = if crate::is_upload(self.request) { Map::new() } else { self.object().unwrap_or_default() };
        body.retain(|key, value| !UNLOGGED_FIELDS.contains(&key.as_str()) && !value.is_null());
        let body = if body.is_empty() { String::new() } else { format!(" {}", Value::Object(body)) };
        let query = if query.is_empty() { String::new() } else { format!("?{query}") };
        terminal::escape::text(&format!("{method} {}{query}{body}", http_server::percent_decode(path))).into()
    }
}

pub trait Input: Sized + Send + 'static {
    const HAS_QUERY: bool = false;
    const HAS_BODY: bool = false;
    fn parse(parts: &Parts) -> Result<Self, Error>;
    fn describe(description: &mut Description);
}

pub trait Fields: DeserializeOwned + JsonSchema + Send + 'static {}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Fields for T {}

fn deserialize<'de, T: Fields>(from: impl serde::Deserializer<'de>, part: &str) -> Result<T, Error> {
    serde_path_to_error::deserialize(from).map_err(|e| match e.path().iter().next() {
        Some(_) => Error::malformed(format!("invalid `{}` in the {part}: {}", e.path(), e.inner())),
        None => Error::malformed(format!("invalid {part}: {}", e.inner())),
    })
}

fn from_form<T: Fields>(form: &str, part: &str) -> Result<T, Error> {
    deserialize(serde_urlencoded::Deserializer::new(form_urlencoded::parse(form.as_bytes())), part)
}

impl Input for () {
    fn parse(_: &Parts) -> Result<Self, Error> {
        Ok(())
    }

    fn describe(_: &mut Description) {}
}

pub struct Path<T>(pub T);

impl<T: Fields> Input for Path<T> {
    fn parse(parts: &Parts) -> Result<Self, Error> {
        from_form(&form_urlencoded::Serializer::new(String::new()).extend_pairs(&parts.path).finish(), "path").map(Path)
    }

    fn describe(description: &mut Description) {
        description.add_parameters::<T>("path");
    }
}

pub struct Query<T>(pub T);

impl<T: Fields> Input for Query<T> {
    const HAS_QUERY: bool = true;

    fn parse(parts: &Parts) -> Result<Self, Error> {
        from_form(&parts.request.query, "query").map(Query)
    }

    fn describe(description: &mut Description) {
        description.add_parameters::<T>("query");
    }
}

/// A JSON object. An empty body counts as `{}`.
pub struct Body<T>(pub T);

impl<T: Fields> Input for Body<T> {
    const HAS_BODY: bool = true;

    fn parse(parts: &Parts) -> Result<Self, Error> {
        deserialize(Value::Object(parts.object()?), "body").map(Body)
    }

    fn describe(description: &mut Description) {
        description.set_json_body::<T>();
    }
}

/// Present if the request has an `Idempotency-Key`.
pub struct Retry(pub Option<Fingerprint>);

impl Input for Retry {
    fn parse(parts: &Parts) -> Result<Self, Error> {
        let key = parts.request.header(KEY_HEADER).map(str::parse::<IdempotencyKey>).transpose();
        let key = key.map_err(|why| Error::malformed(format!("invalid {KEY_HEADER}: {why}")))?;
        Ok(Retry(key.map(|key| Fingerprint::new(&key, &parts.describe()))))
    }

    fn describe(description: &mut Description) {
        let text =
            "Any unique text. Repeating the request with the same key and body returns what it has already made.";
        description.add_header::<IdempotencyKey>(KEY_HEADER, text);
    }
}

/// A body of any size, which the handler's response reads.
pub struct Data;

impl Input for Data {
    const HAS_BODY: bool = true;

    /// An upload replaces a volume, so a part of an image or its wrapping must not pass for the image (RFC 9110, section 14.5).
    fn parse(parts: &Parts) -> Result<Self, Error> {
        let header = |name| parts.request.header(name).map(str::to_ascii_lowercase);
        let why = if header("content-range").is_some() {
            "an upload cannot have a `Content-Range`; send all of the data"
        } else if header("content-encoding").is_some_and(|coding| coding != "identity") {
            "an upload cannot have a `Content-Encoding`; decompress it first"
        } else if header("content-type").is_some_and(|kind| kind.starts_with("multipart/")) {
            "an upload cannot be a form; send the file as the body, as `curl -T` does"
        } else {
            return Ok(Data);
        };
        Err(Error::malformed(why))
    }

    fn describe(description: &mut Description) {
        description.set_binary_body();
    }
}

/// A client that can tell a complete download from one that was cut short.
pub struct Chunked;

impl Input for Chunked {
    fn parse(parts: &Parts) -> Result<Self, Error> {
        let message = "a download needs HTTP/1.1, also from a proxy";
        if parts.request.is_http_1_0 { Err(Error::malformed(message)) } else { Ok(Chunked) }
    }

    fn describe(_: &mut Description) {}
}

macro_rules! tuples {
    ($(($($part:ident),+))+) => {$(
        impl<$($part: Input),+> Input for ($($part,)+) {
            const HAS_QUERY: bool = $($part::HAS_QUERY)||+;
            const HAS_BODY: bool = $($part::HAS_BODY)||+;

            fn parse(parts: &Parts) -> Result<Self, Error> {
                Ok(($($part::parse(parts)?,)+))
            }

            fn describe(description: &mut Description) {
                $($part::describe(description);)+
            }
        }
    )+};
}

tuples!((A, B)(A, B, C));

/// Parses all of a request. An option in the wrong place, such as `force`, must not be ignored, nor a condition of a change.
pub fn parse<I: Input>(parts: &Parts) -> Result<I, Error> {
    let condition = CONDITIONS.into_iter().find(|name| parts.request.header(name).is_some());
    if let Some(name) = condition.filter(|_| !parts.request.is_read()) {
        return Err(Error::malformed(format!("changes cannot be conditional; remove the header `{name}`")));
    } else if !I::HAS_QUERY && parts.request.parameters().next().is_some() {
        return Err(Error::malformed("this route takes no query parameters"));
    } else if !I::HAS_BODY && !parts.object().is_ok_and(|body| body.is_empty()) {
        return Err(Error::malformed("this route takes no body"));
    }
    I::parse(parts)
}
