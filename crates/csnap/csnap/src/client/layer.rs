//! The interface of a layer, and what it can ask of the client.

use super::calls::Calls;
use super::{Marks, OriginName};
use crate::Rules;
use crate::protocol::{self, Refusal, Source};
use block::{Error, Handle, Info, Reply, Request, Tag};
use csnap_store::StoreId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Users rarely choose tags from here on.
pub(super) const FIRST_INTERNAL_TAG: Tag = 0xfe << 56;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LayerId(pub u64);

pub(super) trait Layer: Send {
    /// Starts a request, which must end with [`Context::done`].
    fn submit(&mut self, cx: &mut Context, tag: Tag, handle: Handle, request: Request);
    fn on_result(&mut self, cx: &mut Context, tag: Tag, result: Result<Reply, Error>);
    fn on_answer(&mut self, _cx: &mut Context, _id: u64, _result: Result<protocol::Reply, Refusal>) {}
    fn on_opened(&mut self, _cx: &mut Context, _result: Result<(Handle, Info), Error>, _marks: Marks) {}
    /// Requests of this handle that are waiting for a server must fail.
    fn on_close(&mut self, _cx: &mut Context, _handle: Handle) {}
    /// Runs after any number of the other calls.
    fn advance(&mut self, _cx: &mut Context) {}
    /// Only the top layer of a stack is asked.
    fn has_requests(&self) -> bool {
        false
    }
    /// Releases what the layer holds. None of its modifications is running. A top layer returns its unanswered requests.
    fn finish(&mut self, cx: &mut Context) -> Vec<(Tag, Handle, Request)>;
}

pub(super) enum Effect {
    /// For the next layer of the stack, or the file itself.
    Below(Tag, Handle, Request),
    /// For a handle that the layer has opened.
    Through(Tag, Handle, Request),
    Done(Tag, Result<Reply, Error>),
    OpenOrigin(Tag, OriginName),
    OpenBase(Tag, StoreId, Source),
    /// A snapshot's layer is ready, or has failed.
    Opened(Tag, Result<Info, Error>),
    Close(Handle),
}

/// Who waits for the event with a tag.
#[derive(Clone, Copy, Debug)]
pub(super) enum Owner {
    User(Tag),
    Layer(LayerId),
}

pub(super) struct Context {
    pub rules: Rules,
    pub description: String,
    pub copies_on_read: bool,
    pub may_drop_snapshots: bool,
    /// Lost writes are reported only once, so the error of a layer's own flush belongs to its handle's next one too.
    flush_errors: BTreeMap<Handle, Error>,
    /// The layer that is running.
    pub layer: LayerId,
    pub effects: VecDeque<(LayerId, Effect)>,
    pub calls: Calls,
    /// The handles that layers have opened.
    pub own_handles: BTreeSet<Handle>,
    owners: BTreeMap<Tag, Owner>,
    last_number: u64,
}

impl Context {
    pub fn new(description: String, first_number: u64, rules: Rules) -> Context {
        Context {
            rules,
            description,
            copies_on_read: false,
            may_drop_snapshots: true,
            flush_errors: BTreeMap::new(),
            layer: LayerId(0),
            effects: VecDeque::new(),
            calls: Calls::default(),
            own_handles: BTreeSet::new(),
            owners: BTreeMap::new(),
            last_number: first_number,
        }
    }

    /// Returns a new number. Tags and the ids of calls never equal each other.
    pub fn unique(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn tag_for(&mut self, owner: Owner) -> Tag {
        let tag = FIRST_INTERNAL_TAG + self.unique();
        self.owners.insert(tag, owner);
        tag
    }

    pub fn owner(&self, tag: Tag) -> Owner {
        self.owners.get(&tag).copied().unwrap_or(Owner::User(tag))
    }

    pub fn take_owner(&mut self, tag: Tag) -> Owner {
        self.owners.remove(&tag).unwrap_or(Owner::User(tag))
    }

    pub fn awaits_any(&self, layers: &[LayerId]) -> bool {
        self.owners.values().any(|owner| matches!(owner, Owner::Layer(layer) if layers.contains(layer)))
    }

    pub fn emit(&mut self, effect: Effect) {
        self.effects.push_back((self.layer, effect));
    }

    /// Emits an effect whose result returns to this layer with the tag.
    pub fn start(&mut self, effect: impl FnOnce(Tag) -> Effect) -> Tag {
        let tag = self.tag_for(Owner::Layer(self.layer));
        self.emit(effect(tag));
        tag
    }

    pub fn below(&mut self, handle: Handle, request: Request) -> Tag {
        self.start(|tag| Effect::Below(tag, handle, request))
    }

    pub fn through(&mut self, handle: Handle, request: Request) -> Tag {
        self.start(|tag| Effect::Through(tag, handle, request))
    }

    pub fn done(&mut self, tag: Tag, result: Result<Reply, Error>) {
        self.emit(Effect::Done(tag, result));
    }

    pub fn keep_flush_error(&mut self, handle: Handle, error: &Error) {
        if *error != closed() {
            self.flush_errors.insert(handle, error.clone());
        }
    }

    pub fn take_flush_error(&mut self, handle: Handle) -> Option<Error> {
        self.flush_errors.remove(&handle)
    }

    pub fn call(&mut self, store: StoreId, request: protocol::Request) -> u64 {
        let id = self.unique();
        self.calls.start(id, store, Some(self.layer), request);
        id
    }

    pub fn leave(&mut self, store: StoreId, party: u64) {
        let id = self.unique();
        self.calls.start(id, store, None, protocol::Request::Leave { party });
    }
}

pub(super) fn closed() -> Error {
    Error::Invalid("the handle is closed")
}

/// A copy of a file can have the marks of the original.
pub(super) fn not_the_origin() -> Error {
    Error::Io("the volume is marked as having another volume's snapshots; see `pstorage volume snapshots`".into())
}

/// Returns the error for an answer that is not the expected reply.
pub(super) fn unexpected(result: Result<protocol::Reply, Refusal>) -> Error {
    result.err().map_or_else(|| Error::Io("unexpected reply from the snapshot server".into()), Error::from)
}

pub(super) fn read_of(bytes: &std::ops::Range<u64>) -> Request {
    Request::Read { offset: bytes.start, length: (bytes.end - bytes.start) as u32 }
}

pub(super) fn is_zero(data: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; _];
    data.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}
