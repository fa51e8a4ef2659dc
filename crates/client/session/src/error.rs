//! Classifies errors, so that a program can react to one without reading its message.

use crate::find;
use crate::quorum::NoQuorum;
use client::ClientError;
use wire::coordination::SessionDenial;
use wire::names::MetaError;
use wire::volume::{InvalidName, StoreRefusal as Refusal};

/// The general cause of a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The named object does not exist in the cluster. A cluster that cannot be found never has this kind.
    NotFound,
    /// An object with this name exists already.
    Exists,
    /// The object is attached or open, or another one depends on it.
    InUse,
    /// Another operation on the object is in progress. A later attempt may succeed.
    Busy,
    /// The cluster, a quota or a snapshot store has too little space.
    NoSpace,
    /// The cluster has no leader, or none of its metadata servers responds.
    NoQuorum,
    /// An argument is malformed, or does not fit the object.
    InvalidInput,
    /// The servers' release or the cluster's feature level lacks the operation.
    Unsupported,
    /// This host has no key or a client-only key, or its node is fenced.
    PermissionDenied,
    /// A time limit has passed. The change may still take effect.
    TimedOut,
    /// The caller has cancelled the operation.
    Cancelled,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Classified {
    kind: ErrorKind,
    message: String,
}

/// A volume's snapshots prevent a change. The kind is [`ErrorKind::InUse`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct HasSnapshots(pub String);

impl ErrorKind {
    /// Returns an error of this kind.
    pub fn error(self, message: impl Into<String>) -> anyhow::Error {
        Classified { kind: self, message: message.into() }.into()
    }

    /// Returns the kind of the outermost cause that has one.
    pub fn of(error: &anyhow::Error) -> ErrorKind {
        let unknown = if find::is_down(error) { ErrorKind::NoQuorum } else { ErrorKind::Other };
        error.chain().find_map(ErrorKind::of_cause).unwrap_or(unknown)
    }

    fn of_cause(cause: &(dyn std::error::Error + 'static)) -> Option<ErrorKind> {
        if let Some(Classified { kind, .. }) = cause.downcast_ref() {
            return Some(*kind);
        } else if let Some(ClientError::Meta(error)) = cause.downcast_ref() {
            return Some(error.into());
        }
        let by_type = [
            (cause.is::<NoQuorum>(), ErrorKind::NoQuorum),
            (cause.is::<SessionDenial>(), ErrorKind::PermissionDenied),
            (cause.is::<InvalidName>(), ErrorKind::InvalidInput),
            (cause.is::<HasSnapshots>(), ErrorKind::InUse),
        ];
        (by_type.into_iter().find_map(|(is_it, kind)| is_it.then_some(kind)))
            .or(cause.downcast_ref::<MetaError>().map(Into::into))
            .or(cause.downcast_ref::<Refusal>().map(Into::into))
            .or(cause.downcast_ref::<block::Error>().map(Into::into))
            .or(cause.downcast_ref::<encryption::Error>().map(Into::into))
    }
}

impl From<&encryption::Error> for ErrorKind {
    fn from(error: &encryption::Error) -> ErrorKind {
        use encryption::Error::*;
        match error {
            InvalidName | Missing { .. } | Wrong { .. } => ErrorKind::InvalidInput,
            Unsupported => ErrorKind::Unsupported,
            Unusable { .. } | Corrupt | Random => ErrorKind::Other,
        }
    }
}

impl From<&MetaError> for ErrorKind {
    fn from(error: &MetaError) -> ErrorKind {
        use MetaError::*;
        match error {
            NotFound | NoMds | NoCs => ErrorKind::NotFound,
            Exists => ErrorKind::Exists,
            NotEmpty | Exclusive => ErrorKind::InUse,
            Changing | Changed => ErrorKind::Busy,
            NoSpace | QuotaExceeded | AttrsFull | TooFewCs | CsFull => ErrorKind::NoSpace,
            BadName | Invalid | NotDir | IsDir | TooLarge | TooLong | Range | CrossSnapshot => ErrorKind::InvalidInput,
            Unsupported | LevelTooLow => ErrorKind::Unsupported,
            NotPermitted | ClientOnlyKey | OutOfScope | Protected | ReadOnly => ErrorKind::PermissionDenied,
            _ => ErrorKind::Other,
        }
    }
}

impl From<&Refusal> for ErrorKind {
    fn from(refusal: &Refusal) -> ErrorKind {
        match refusal {
            Refusal::NoSnapshot => ErrorKind::NotFound,
            Refusal::Exists => ErrorKind::Exists,
            Refusal::NoSpace | Refusal::DeviceFull => ErrorKind::NoSpace,
            Refusal::InUse | Refusal::HasClones | Refusal::NotEmpty => ErrorKind::InUse,
            Refusal::Retired | Refusal::Busy(_) | Refusal::PauseEnded => ErrorKind::Busy,
            Refusal::Stale | Refusal::Failed(_) | Refusal::Overtaken => ErrorKind::Other,
        }
    }
}

impl From<&block::Error> for ErrorKind {
    fn from(error: &block::Error) -> ErrorKind {
        match error {
            block::Error::NotFound => ErrorKind::NotFound,
            block::Error::NoSpace => ErrorKind::NoSpace,
            block::Error::OutOfRange | block::Error::ReadOnly | block::Error::Invalid(_) => ErrorKind::InvalidInput,
            block::Error::Owned(_) => ErrorKind::InUse,
            block::Error::Fenced(_) | block::Error::Io(_) => ErrorKind::Other,
        }
    }
}

/// Turns `None` into an error of a kind.
pub trait OrError<T> {
    fn or_error<M: Into<String>>(self, kind: ErrorKind, message: impl FnOnce() -> M) -> anyhow::Result<T>;
}

impl<T> OrError<T> for Option<T> {
    fn or_error<M: Into<String>>(self, kind: ErrorKind, message: impl FnOnce() -> M) -> anyhow::Result<T> {
        self.ok_or_else(|| kind.error(message()))
    }
}

/// Like `anyhow!`, with the name of an [`ErrorKind`] as the first argument.
#[macro_export]
macro_rules! error_as {
    ($kind:ident, $($message:tt)+) => { $crate::error::ErrorKind::$kind.error(format!($($message)+)) };
}

/// Like `bail!`, with the name of an [`ErrorKind`] as the first argument.
#[macro_export]
macro_rules! bail_as {
    ($kind:ident, $($message:tt)+) => { return Err($crate::error_as!($kind, $($message)+).into()) };
}

/// Like `ensure!`, with the name of an [`ErrorKind`] as the first argument.
#[macro_export]
macro_rules! ensure_as {
    ($kind:ident, $condition:expr, $($message:tt)+) => {
        if !$condition {
            $crate::bail_as!($kind, $($message)+);
        }
    };
}
