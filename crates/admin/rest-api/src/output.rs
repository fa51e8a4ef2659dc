//! The results of handlers. Each is sent and described by the same type.

use crate::openapi::Description;
use crate::resources::operations::Operation;
use crate::{Lane, PREFIX};
use http_server::{JSON, Response, TEXT};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use std::marker::PhantomData;

pub trait Output {
    /// By default it follows from the method.
    const LANE: Option<Lane> = None;
    /// The change continues after the handler has returned.
    const CONTINUES: bool = false;
    fn into_response(self) -> Response;
    fn describe(description: &mut Description);
}

fn respond(status: u16, value: impl Serialize) -> Response {
    Response::new(status, JSON, format!("{}\n", json!(value)))
}

impl Output for () {
    fn into_response(self) -> Response {
        Response::new(204, TEXT, "")
    }

    fn describe(description: &mut Description) {
        description.add_empty_response(204, "Done.");
    }
}

pub struct Json<T>(pub T);

impl<T: Serialize + JsonSchema> Output for Json<T> {
    fn into_response(self) -> Response {
        respond(200, self.0)
    }

    fn describe(description: &mut Description) {
        description.add_json_response::<T>(200, "Success.");
    }
}

/// Like [`Json`], from a handler that needs no cluster.
pub struct Local<T>(pub T);

impl<T: Serialize + JsonSchema> Output for Local<T> {
    const LANE: Option<Lane> = Some(Lane::Local);

    fn into_response(self) -> Response {
        Json(self.0).into_response()
    }

    fn describe(description: &mut Description) {
        Json::<T>::describe(description);
    }
}

pub struct Created<T> {
    pub value: T,
    /// False if an earlier request has made it.
    pub is_new: bool,
}

impl<T: Serialize + JsonSchema> Output for Created<T> {
    fn into_response(self) -> Response {
        respond(if self.is_new { 201 } else { 200 }, self.value)
    }

    fn describe(description: &mut Description) {
        description.add_json_response::<T>(201, "Created.");
        description.add_json_response::<T>(200, "An earlier request has created it.");
    }
}

pub struct Accepted(pub Operation);

impl Output for Accepted {
    const CONTINUES: bool = true;

    fn into_response(self) -> Response {
        respond(202, &self.0).with_header("Location", &format!("{PREFIX}/operations/{}", self.0.id))
    }

    fn describe(description: &mut Description) {
        description.add_json_response::<Operation>(202, "Started. Poll the operation until it has ended.");
    }
}

/// A response that first reads the request's body, and then is a `T`.
pub struct Upload<T>(pub Response, pub PhantomData<T>);

impl<T: Output> Output for Upload<T> {
    const LANE: Option<Lane> = Some(Lane::Upload);
    const CONTINUES: bool = true;

    fn into_response(self) -> Response {
        self.0
    }

    fn describe(description: &mut Description) {
        T::describe(description);
    }
}

pub struct Download(pub Response);

impl Output for Download {
    const LANE: Option<Lane> = Some(Lane::Download);

    fn into_response(self) -> Response {
        self.0
    }

    fn describe(description: &mut Description) {
        description.add_binary_response(200, "The data. After a failure, the connection ends without the last chunk.");
    }
}
