//! The results of handlers. Each is sent and described by the same type.

use crate::resources::background::BackgroundOperation;
use crate::{Error, Lane, Type};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::marker::PhantomData;

pub type Receiver = Box<dyn FnOnce(&mut dyn Read) -> Result<Reply, Error> + Send>;
pub type Sender = Box<dyn FnOnce(&mut dyn Write) -> Result<(), Error> + Send>;

/// The result of any operation.
pub enum Reply {
    Nothing,
    Json(Value),
    /// A new object.
    Created(Value),
    /// The work continues in the background.
    Accepted {
        id: String,
        operation: Value,
    },
    /// It reads the request's data, and then gives the result.
    Upload(Receiver),
    Download(Sender),
}

/// Describes the replies of an operation.
#[derive(Clone, Copy)]
pub enum Shape {
    Nothing,
    Json(Type),
    /// [`Reply::Created`], or [`Reply::Json`] if an earlier request has made the object.
    Created(Type),
    Accepted(Type),
    Download,
}

pub trait Output {
    /// By default it follows from the method.
    const LANE: Option<Lane> = None;
    /// The change continues after the handler has returned.
    const CONTINUES: bool = false;
    fn into_reply(self) -> Reply;
    fn shape() -> Shape;
}

impl Output for () {
    fn into_reply(self) -> Reply {
        Reply::Nothing
    }

    fn shape() -> Shape {
        Shape::Nothing
    }
}

pub struct Json<T>(pub T);

impl<T: Serialize + JsonSchema> Output for Json<T> {
    fn into_reply(self) -> Reply {
        Reply::Json(json!(self.0))
    }

    fn shape() -> Shape {
        Shape::Json(Type::of::<T>())
    }
}

/// Like [`Json`], from a handler that needs no cluster.
pub struct Local<T>(pub T);

impl<T: Serialize + JsonSchema> Output for Local<T> {
    const LANE: Option<Lane> = Some(Lane::Local);

    fn into_reply(self) -> Reply {
        Json(self.0).into_reply()
    }

    fn shape() -> Shape {
        Json::<T>::shape()
    }
}

/// Like [`Json`], from a handler that asks a backup target or another host.
pub struct Remote<T>(pub T);

impl<T: Serialize + JsonSchema> Output for Remote<T> {
    const LANE: Option<Lane> = Some(Lane::Remote);

    fn into_reply(self) -> Reply {
        Json(self.0).into_reply()
    }

    fn shape() -> Shape {
        Json::<T>::shape()
    }
}

pub struct Created<T> {
    pub value: T,
    /// False if an earlier request has made it.
    pub is_new: bool,
}

impl<T: Serialize + JsonSchema> Output for Created<T> {
    fn into_reply(self) -> Reply {
        let value = json!(self.value);
        if self.is_new { Reply::Created(value) } else { Reply::Json(value) }
    }

    fn shape() -> Shape {
        Shape::Created(Type::of::<T>())
    }
}

pub struct Accepted(pub BackgroundOperation);

impl Output for Accepted {
    const CONTINUES: bool = true;

    fn into_reply(self) -> Reply {
        Reply::Accepted { operation: json!(self.0), id: self.0.id }
    }

    fn shape() -> Shape {
        Shape::Accepted(Type::of::<BackgroundOperation>())
    }
}

/// A reply that first reads the request's data, and then is a `T`.
pub struct Upload<T>(pub Receiver, pub PhantomData<T>);

impl<T: Output> Output for Upload<T> {
    const LANE: Option<Lane> = Some(Lane::Upload);
    const CONTINUES: bool = true;

    fn into_reply(self) -> Reply {
        Reply::Upload(self.0)
    }

    fn shape() -> Shape {
        T::shape()
    }
}

/// A reply that first passes the request's data to an operation in the background, and then shows that.
pub struct PartUpload(pub Receiver);

impl Output for PartUpload {
    const LANE: Option<Lane> = Some(Lane::Part);

    fn into_reply(self) -> Reply {
        Reply::Upload(self.0)
    }

    fn shape() -> Shape {
        Json::<BackgroundOperation>::shape()
    }
}

pub struct Download(pub Sender);

impl Output for Download {
    const LANE: Option<Lane> = Some(Lane::Download);

    fn into_reply(self) -> Reply {
        Reply::Download(self.0)
    }

    fn shape() -> Shape {
        Shape::Download
    }
}
