//! The parts of an input that a handler can take. Each is parsed and described by the same type.

use crate::idempotency::Fingerprint;
use crate::values::IdempotencyKey;
use crate::{Arguments, Error};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub const KEY_HEADER: &str = "Idempotency-Key";
/// The query parameter of a destructive operation that takes the `expect` of its preview.
pub const EXPECT_PARAMETER: &str = "expect";

/// The schema of a Rust type.
#[derive(Clone, Copy)]
pub struct Type {
    pub definition: fn(&mut SchemaGenerator) -> Schema,
    /// It adds the definition to the generator.
    pub reference: fn(&mut SchemaGenerator) -> Schema,
}

impl Type {
    pub fn of<T: JsonSchema>() -> Type {
        Type { definition: T::json_schema, reference: SchemaGenerator::subschema_for::<T> }
    }
}

/// Describes one part of an input.
#[derive(Clone, Copy)]
pub enum Part {
    /// Each field is a value in the path.
    Path(Type),
    /// Each field is a parameter.
    Query(Type),
    Body(Type),
    IdempotencyKey(Type),
    /// A body of any size.
    Data,
    /// The client must be able to tell a complete download from one that was cut short.
    Chunked,
}

pub trait Input: Sized + Send + 'static {
    fn parse(arguments: &Arguments) -> Result<Self, Error>;
    fn parts() -> Vec<Part>;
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
    fn parse(_: &Arguments) -> Result<Self, Error> {
        Ok(())
    }

    fn parts() -> Vec<Part> {
        Vec::new()
    }
}

pub struct Path<T>(pub T);

impl<T: Fields> Input for Path<T> {
    fn parse(arguments: &Arguments) -> Result<Self, Error> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(&arguments.path).finish();
        from_form(&form, "path").map(Path)
    }

    fn parts() -> Vec<Part> {
        vec![Part::Path(Type::of::<T>())]
    }
}

pub struct Query<T>(pub T);

impl<T: Fields> Input for Query<T> {
    fn parse(arguments: &Arguments) -> Result<Self, Error> {
        from_form(&arguments.query, "query").map(Query)
    }

    fn parts() -> Vec<Part> {
        vec![Part::Query(Type::of::<T>())]
    }
}

/// A JSON object. An empty body counts as `{}`.
pub struct Body<T>(pub T);

impl<T: Fields> Input for Body<T> {
    fn parse(arguments: &Arguments) -> Result<Self, Error> {
        deserialize(Value::Object(arguments.object()?), "body").map(Body)
    }

    fn parts() -> Vec<Part> {
        vec![Part::Body(Type::of::<T>())]
    }
}

/// Present if the request has an `Idempotency-Key`.
pub struct Retry(pub Option<Fingerprint>);

impl Input for Retry {
    fn parse(arguments: &Arguments) -> Result<Self, Error> {
        let key = arguments.idempotency_key.as_deref().map(str::parse::<IdempotencyKey>).transpose();
        let key = key.map_err(|why| Error::malformed(format!("invalid {KEY_HEADER}: {why}")))?;
        Ok(Retry(key.map(|key| Fingerprint::new(&key, &arguments.describe()))))
    }

    fn parts() -> Vec<Part> {
        vec![Part::IdempotencyKey(Type::of::<IdempotencyKey>())]
    }
}

/// A body of any size, which the handler's reply reads.
pub struct Data;

impl Input for Data {
    fn parse(_: &Arguments) -> Result<Self, Error> {
        Ok(Data)
    }

    fn parts() -> Vec<Part> {
        vec![Part::Data]
    }
}

/// See [`Part::Chunked`].
pub struct Chunked;

impl Input for Chunked {
    fn parse(_: &Arguments) -> Result<Self, Error> {
        Ok(Chunked)
    }

    fn parts() -> Vec<Part> {
        vec![Part::Chunked]
    }
}

macro_rules! tuples {
    ($(($($part:ident),+))+) => {$(
        impl<$($part: Input),+> Input for ($($part,)+) {
            fn parse(arguments: &Arguments) -> Result<Self, Error> {
                Ok(($($part::parse(arguments)?,)+))
            }

            fn parts() -> Vec<Part> {
                [$($part::parts()),+].concat()
            }
        }
    )+};
}

tuples!((A, B)(A, B, C));

/// An option in the wrong place, such as `force`, must not be ignored.
pub fn refuse_unexpected(parts: &[Part], arguments: &Arguments) -> Result<(), Error> {
    let takes_query = parts.iter().any(|part| matches!(part, Part::Query(_)));
    let takes_body = parts.iter().any(|part| matches!(part, Part::Body(_) | Part::Data));
    if !takes_query && arguments.query.split('&').any(|pair| !pair.is_empty()) {
        return Err(Error::malformed("this route takes no query parameters"));
    } else if !takes_body && !arguments.object().is_ok_and(|body| body.is_empty()) {
        return Err(Error::malformed("this route takes no body"));
    }
    Ok(())
}
