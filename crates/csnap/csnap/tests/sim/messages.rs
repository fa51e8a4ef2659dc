//! Pins the encoding of every message. A changed byte needs a new protocol version.

use csnap::protocol::*;
use csnap_store::{Catalog, CloneState, FullPolicy, Role, Schedule, Snapshot, Stamp, StoreId};
use data_encoding::HEXLOWER;

fn samples() -> Vec<Message> {
    let (pause, name) = (PauseId { epoch: 1, count: 2 }, || String::from("a"));
    let directive = |order| Directive { order, generation: 3, chunk_size: 4096, origin: None };
    let snapshot = Snapshot {
        id: 1,
        uuid: 2,
        name: name(),
        size: 3,
        created: 4,
        priority: -5,
        schedule: Some(6),
        is_deleted: false,
    };
    let admin = [
        Admin::Status,
        Admin::Pause,
        Admin::Resume(pause),
        Admin::Create { pause, snapshot: snapshot.clone() },
        Admin::Delete(1),
        Admin::SetPriority(1, 2),
        Admin::AddClone { base: 1, device: [2; 16] },
        Admin::EndClone(1, CloneState::Flattened),
        Admin::Changes { from: 1, to: Some(2), first: 3 },
        Admin::SetSchedule(Schedule { interval: 1, keep: 2 }),
        Admin::Configure { size_limit: Some(1), when_full: Some(FullPolicy::DropSnapshot) },
        Admin::RenewStamp,
        Admin::Retire,
        Admin::Abandon,
    ];
    let announcement = Announcement { epoch: 5, count: 6 };
    let requests = [
        Request::Poll {
            party: 1,
            role: Role::Copier(2),
            description: name(),
            seen: Some(directive(Order::Run)),
            is_flushed: true,
        },
        Request::Use { party: 1, snapshot: 2 },
        Request::Leave { party: 1 },
        Request::Map { generation: 1, words: 2..3 },
        Request::Preserve { generation: 1, first: 2, chunks: vec![None, Some("xy".into())], may_drop: true },
        Request::Open { name: name() },
        Request::OpenClone { clone: 1 },
        Request::Read { snapshot: 1, bytes: 2..3 },
        Request::Locate { snapshot: 1, chunks: 2..3 },
        Request::CloneMap { clone: 1, words: 2..3 },
        Request::Mark { party: 1, clone: 2, chunks: 3..4, announcement: Some(announcement) },
        Request::Announce { clone: 1, chunks: 2..3 },
        Request::Relay(OriginQuery::Read(1..2)),
        Request::PollQueries,
        Request::Deliver(QueryId(1, 2), Some(OriginData::Bytes("x".into()))),
    ];
    let (catalog, snapshot_bytes, in_use) = (Catalog::default(), vec![5], vec![6]);
    let status = Status {
        epoch: 1,
        chunk_size: 2,
        origin: None,
        catalog,
        size: 3,
        used: 4,
        snapshot_bytes,
        in_use,
        problem: None,
    };
    let replies = [
        Reply::Done,
        Reply::Map { words: vec![1], size: 2 },
        Reply::Opened(Source { snapshot, chunk_size: 1, origin: None }),
        Reply::Pieces { pieces: vec![Piece { bytes: 1..2, data: Some("x".into()) }], can_relay: true },
        Reply::Runs { runs: vec![Run { chunks: 1..2, is_zero: true }], end: 3 },
        Reply::Status(Box::new(status)),
        Reply::Paused { pause, is_flushed: true },
        Reply::Clone(1),
        Reply::Stamp(Stamp { epoch: 1, count: 2 }),
        Reply::Announced(announcement),
        Reply::Relayed(Some(OriginData::Extents(vec![(1, true)]))),
        Reply::Errands(vec![(QueryId(1, 2), OriginQuery::Extents(3..4))]),
    ];
    let directives = [Order::Wait, Order::Pause(pause), Order::Yield].map(|order| Reply::Directive(directive(order)));
    use Refusal::*;
    let refusals = [
        NoSnapshot,
        Exists,
        NoSpace,
        InUse,
        HasClones,
        NotEmpty,
        Retired,
        Busy(name()),
        PauseEnded,
        Stale,
        Failed(name()),
        Overtaken,
        DeviceFull,
    ];
    let calls = requests
        .into_iter()
        .chain(admin.map(Request::Admin))
        .map(|request| Message::Call(Call { store: StoreId(7), id: 8, request }));
    let results = replies.into_iter().chain(directives).map(Ok).chain(refusals.map(Err));
    let later = [Admin::ChangeMap { clone: 1, chunks: 2..3, is_own: true }];
    let later = later.map(|admin| Message::Call(Call { store: StoreId(7), id: 8, request: Request::Admin(admin) }));
    calls.chain(results.map(|result| Message::Answer(Answer { id: 9, result }))).chain(later).collect()
}

#[test]
fn messages_are_unchanged() {
    let line = |message: &Message| HEXLOWER.encode(&message.encode()) + "\n";
    let (text, path) = (
        samples().iter().map(line).collect::<String>(),
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sim/messages.txt"),
    );
    if std::env::var_os("PIN_MESSAGES").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}
