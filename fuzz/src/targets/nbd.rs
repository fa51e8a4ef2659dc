//! The bytes of an NBD client, fed into a connection's state machine. The replies must not depend on how the bytes are
//! split, the memory must stay bounded, and the session must close its handles.

use super::Target;
use ::nbd::{Config, ConnectionId, Ending, Session};
use block::{Access, Backend, Error, Event, Extent, Handle, Info, Reply, Request, TRANSFER_MAX, Tag};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

pub fn all() -> Vec<Target> {
    vec![Target { name: "nbd", seeds, fix_up: None, run }]
}

const SIZE: u64 = 8192;
const ALLOWANCE: usize = 4096;

/// The first byte of an input selects the configuration.
const ATTACHED: u8 = 1;
const READ_ONLY: u8 = 2;
const ONE_EXPORT: u8 = 4;

fn seeds() -> Vec<Vec<u8>> {
    let string = |text: &[u8]| [&(text.len() as u32).to_be_bytes()[..], text].concat();
    let option = |code: u32, data: &[&[u8]]| [&b"IHAVEOPT"[..], &code.to_be_bytes(), &string(&data.concat())].concat();
    let request = |kind: u8, flags: u8, length: u32| {
        [&[0x25, 0x60, 0x95, 0x13, 0, flags, 0, kind][..], &[kind; 8], &512u64.to_be_bytes(), &length.to_be_bytes()]
            .concat()
    };
    let requests = [
        [request(1, 1, 5), b"hello".to_vec()].concat(),
        request(0, 0, 4096),
        request(7, 8, 5000),
        request(7, 0, 5000),
        request(3, 0, 0),
        request(4, 0, 1),
        request(5, 0, 512),
        request(6, 18, 2),
        request(0, 4, 16),
        request(2, 0, 0),
    ]
    .concat();
    let context = |code| option(code, &[&string(b"disk"), &[0, 0, 0, 1], &string(b"base:allocation")]);
    let info = |code| option(code, &[&string(b"disk"), &[0, 2, 0, 1, 0, 3]]);
    let options = [option(5, &[]), option(3, &[]), option(8, &[]), context(9), context(10), info(6), info(7)].concat();
    vec![
        [&[0, 0, 0, 0, 3][..], &options, &requests].concat(),
        [&[READ_ONLY | ONE_EXPORT, 0, 0, 0, 1][..], &option(1, &[]), &requests].concat(),
        [&[0, 0, 0, 0, 1][..], &option(11, &[b"x"]), &option(2, &[])].concat(),
        [&[ATTACHED][..], &requests].concat(),
    ]
}

fn run(input: &[u8]) -> Result<(), String> {
    let Some((&mode, bytes)) = input.split_first() else { return Ok(()) };
    let (whole, pieces) = (converse(mode, bytes, usize::MAX)?, converse(mode, bytes, 3)?);
    // A reply that needs no backend can overtake earlier ones, so only the frequencies of the bytes are compared.
    let summary = |(replies, ending): (Vec<u8>, Ending)| {
        let mut counts = [0usize; 256];
        // A rejected client gets no reply to a request that was still in flight and then fails.
        let compared = if matches!(ending, Ending::Rejected(_)) { &[][..] } else { &replies };
        compared.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        (counts, ending)
    };
    if summary(whole) == summary(pieces) { Ok(()) } else { Err("the replies depend on how the input is split".into()) }
}

/// Feeds `bytes` in pieces of at most `step`, and returns the replies and the reason for the end.
fn converse(mode: u8, mut bytes: &[u8], step: usize) -> Result<(Vec<u8>, Ending), String> {
    let exports = if mode & ONE_EXPORT != 0 { ["disk".to_owned()].into() } else { BTreeSet::new() };
    let config = Arc::new(Config { exports, read_only: mode & READ_ONLY != 0, ..Config::default() });
    let (id, mut disk, mut replies) = (ConnectionId(1), Disk::default(), Vec::new());
    let mut session = match mode & ATTACHED {
        0 => Session::new(id, config),
        _ => Session::attached(id, config, &mut disk, "disk"),
    };
    loop {
        session.advance(&mut disk, ALLOWANCE);
        if session.held() > 2 * TRANSFER_MAX as usize {
            return Err(format!("the session holds {} bytes", session.held()));
        }
        if let Some(event) = disk.events.pop_front() {
            session.on_event(&mut disk, event);
        } else if session.has_output() {
            session.send(&mut replies).map_err(|e| e.to_string())?;
        } else if let Some(ending) = session.ending() {
            let is_clean = disk.is_idle() && session.held() == 0 && !session.is_waiting_for_backend();
            return if is_clean { Ok((replies, ending.clone())) } else { Err("the session leaked".into()) };
        } else if !session.wants_input() {
            return Err("the session is stuck".into());
        } else if bytes.is_empty() {
            session.end(&mut disk, Ending::Closed);
        } else {
            let space = session.input_space();
            let count = space.len().min(bytes.len()).min(step);
            space[..count].copy_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            session.received(count);
        }
    }
}

/// One device in memory, named `disk`.
#[derive(Default)]
struct Disk {
    content: Vec<u8>,
    handles: BTreeSet<Handle>,
    opened: u64,
    events: VecDeque<Event>,
}

const INFO: Info = Info { size: SIZE, access: Access::ReadWrite, physical_block: 4096, fast_zero: false, id: [0; 16] };

impl Backend for Disk {
    fn list(&mut self, tag: Tag) {
        self.events.push_back(Event::Listed { tag, result: Ok(vec!["disk".into()]) });
    }

    fn open(&mut self, tag: Tag, name: &str, access: Access) {
        self.content.resize(SIZE as usize, 0);
        self.opened += 1;
        let handle = Handle(self.opened);
        let found = name == "disk" && self.handles.insert(handle);
        let result = found.then_some((handle, Info { access, ..INFO })).ok_or(Error::NotFound);
        self.events.push_back(Event::Opened { tag, result });
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        assert!(self.handles.contains(&handle), "a request for a closed handle");
        let result = request.validate(&INFO).map(|()| {
            let range = request.range();
            let content = &mut self.content[range.start as usize..range.end as usize];
            match request {
                Request::Read { .. } => return Reply::Data(content.to_vec().into()),
                Request::Extents { offset, length } => {
                    let extent = |offset| Extent { offset, length: 1000, allocated: offset % 3 == 0 };
                    return Reply::Extents((offset..offset + length).step_by(1000).map(extent).collect());
                }
                Request::Write { data, .. } => content.copy_from_slice(&data),
                _ => content.fill(0),
            }
            Reply::Done
        });
        self.events.push_back(Event::Completed { tag, result });
    }

    fn close(&mut self, handle: Handle) {
        assert!(self.handles.remove(&handle), "a handle was closed twice");
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        events.extend(self.events.drain(..));
    }

    fn is_idle(&self) -> bool {
        self.handles.is_empty() && self.events.is_empty()
    }
}
