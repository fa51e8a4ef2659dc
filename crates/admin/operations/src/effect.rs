//! What an operation does to the cluster. Every row of the table declares it.

use crate::Destruction;

/// `I` is the input of the operation's handler.
pub enum Effect<I> {
    Reads,
    Acts(&'static str),
    Destroys(fn(&I) -> Destruction),
    MayDestroy(&'static str, fn(&I) -> Option<Destruction>),
}

/// The operation changes nothing, and leaves no audit record.
pub fn reads<I>() -> Effect<I> {
    Effect::Reads
}

/// The operation loses nothing. `action` starts its audit record, with `{NAME}` for a mandatory value of the input.
pub fn acts<I>(action: &'static str) -> Effect<I> {
    Effect::Acts(action)
}

/// The operation removes data, a secret or a definition, which no later operation brings back.
pub fn destroys<I>(destruction: fn(&I) -> Destruction) -> Effect<I> {
    Effect::Destroys(destruction)
}

/// Like [`destroys`] for some inputs, and like [`acts`] for the others.
pub fn may_destroy<I>(action: &'static str, destruction: fn(&I) -> Option<Destruction>) -> Effect<I> {
    Effect::MayDestroy(action, destruction)
}

impl<I> Effect<I> {
    pub fn template(&self) -> Option<&'static str> {
        match self {
            Effect::Acts(template) | Effect::MayDestroy(template, _) => Some(template),
            Effect::Reads | Effect::Destroys(_) => None,
        }
    }

    pub fn destruction(&self, input: &I) -> Option<Destruction> {
        match self {
            Effect::Reads | Effect::Acts(_) => None,
            Effect::Destroys(destruction) => Some(destruction(input)),
            Effect::MayDestroy(_, destruction) => destruction(input),
        }
    }
}
