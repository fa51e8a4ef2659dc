//! The error of a query or an action, and its HTTP status.

use crate::http::Failure;
use terminal::escape;

pub enum Error {
    /// The request is malformed.
    Request(Failure),
    /// The operation has failed.
    Operation(manage::Error),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::Request(failure)
    }
}

impl From<manage::Error> for Error {
    fn from(error: manage::Error) -> Error {
        Error::Operation(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Request(failure) => failure,
            Error::Operation(error) => Failure::new(422, escape::text(&format!("{error:#}"))),
        }
    }
}
