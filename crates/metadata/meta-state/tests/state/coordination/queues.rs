//! Queues, cancellation, deadlocks, orphans and limits of the lock manager.

use super::*;
use wire::coordination::Limit;
use wire::coordination::locks::Mode::{Cr, Cw, Ex, Nl, Pr, Pw};

const NONE: Flags = Flags::NONE;
const KEEP: ValueUpdate = ValueUpdate::Keep;

#[test]
fn conversions_precede_new_requests_and_each_queue_is_served_in_order() {
    let mut c = Cluster::new();
    let (holder, converter, passer) = (c.hold(A, Pr, NONE), c.hold(B, Nl, NONE), c.hold(C, Nl, NONE));
    let (writer, reader) = (c.wait(B, Ex, NONE), c.wait(C, Pr, NONE));
    assert_eq!(c.request(C, "r", Nl, Flags::TRY).1, Err(Refusal::WouldBlock), "even NL waits its turn");
    assert_eq!(c.convert(converter, Pw, NONE), Ok(Reply::Queued));
    assert_eq!(c.convert(converter, Cr, NONE), Err(Refusal::Busy));
    assert_eq!(c.convert(passer, Cr, Flags::QUEUE_CONVERSION | Flags::TRY), Err(Refusal::WouldBlock));
    granted(c.convert(passer, Cr, NONE));
    for (released, next) in
        [(holder, vec![converter]), (converter, vec![]), (passer, vec![writer]), (writer, vec![reader])]
    {
        c.unlock(released, KEEP);
        assert_eq!(c.grants(), next);
    }
}

#[test]
fn flags_change_the_order_and_the_mode() {
    let mut c = Cluster::new();
    let holder = c.hold(A, Pr, NONE);
    c.wait(B, Ex, NONE);
    let first = c.wait(B, Pw, Flags::FIRST_IN_QUEUE);
    c.hold(C, Nl, Flags::EXPEDITE);
    assert_eq!(c.request(C, "r", Cr, Flags::EXPEDITE).1, Err(Refusal::Flags));
    let (alternative, result) = c.request(C, "r", Cw, Flags::UNORDERED | Flags::OR_PR);
    assert_eq!(granted(result).mode, Pr);
    [alternative, holder].into_iter().for_each(|lock| c.unlock(lock, KEEP));
    assert_eq!(c.grants(), [first]);
}

#[test]
fn a_holder_is_notified_once_of_each_higher_mode_until_it_converts() {
    let mut c = Cluster::new();
    let holder = c.hold(A, Ex, Flags::NOTIFY);
    let notified = |c: &mut Cluster| -> Vec<Mode> {
        c.notices
            .drain(..)
            .filter_map(|(_, n)| if let Notice::Blocking { mode, .. } = n { Some(mode) } else { None })
            .collect()
    };
    _ = (c.request(B, "r", Pw, Flags::TRY), c.request(B, "r", Cr, Flags::TRY | Flags::NOTIFY_HOLDERS));
    [Pr, Cw, Pr].into_iter().for_each(|mode| _ = c.wait(B, mode, NONE));
    assert_eq!(notified(&mut c), [Cr, Pr]);
    granted(c.convert(holder, Pr, Flags::NOTIFY));
    assert_eq!(notified(&mut c), [Cw]);
    c.wait(C, Cw, NONE);
    assert_eq!(notified(&mut c), [Cw], "PR is told of each request for CW");
}

#[test]
fn a_cancelled_request_disappears_and_a_cancelled_conversion_keeps_its_mode() {
    let mut c = Cluster::new();
    let (holder, converter) = (c.hold(A, Pr, NONE), c.hold(B, Pr, NONE));
    assert_eq!(c.convert(converter, Ex, NONE), Ok(Reply::Queued));
    let (writer, reader) = (c.wait(B, Ex, NONE), c.wait(C, Pr, NONE));
    let unlock = |force| Op::Lock(LockOp::Unlock { lock: writer.1, update: KEEP, force });
    assert_eq!([false, true].map(|force| c.call(B, unlock(force))), [Err(Refusal::Busy), Ok(Reply::Done)]);
    assert_eq!(c.notices.pop(), Some((B, Notice::Completed { lock: writer.1, result: Err(Refusal::Cancelled) })));
    let cancel = |c: &mut Cluster, (owner, lock): Held| c.call(owner, Op::Lock(LockOp::Cancel(lock)));
    assert_eq!((cancel(&mut c, converter), c.grants()), (Ok(Reply::Done), vec![reader]));
    assert_eq!([reader, writer].map(|lock| cancel(&mut c, lock)), [Err(Refusal::NotWaiting), Err(Refusal::NoLock)]);
    [holder, reader].into_iter().for_each(|lock| c.unlock(lock, KEEP));
    assert_eq!(c.request(A, "r", Pw, Flags::TRY).1, Err(Refusal::WouldBlock));
}

#[test]
fn the_second_of_two_conflicting_conversions_is_refused_or_demoted() {
    let mut c = Cluster::new();
    let (first, second) = (c.hold(A, Pr, NONE), c.hold(B, Pr, NONE));
    assert_eq!([first, second].map(|lock| c.convert(lock, Ex, NONE)), [Ok(Reply::Queued), Err(Refusal::Deadlock)]);
    assert_eq!((c.convert(second, Ex, Flags::DEMOTE_ON_DEADLOCK), c.grants()), (Ok(Reply::Queued), vec![first]));
    c.unlock(first, KEEP);
    assert!(matches!(
        c.notices.pop(),
        Some((B, Notice::Completed { result: Ok(Grant { was_demoted: true, .. }), .. }))
    ));
}

#[test]
fn a_cycle_of_blocked_programs_is_refused() {
    for (flags, expected) in [(Flags::BLOCKS_PROGRAM, Err(Refusal::Deadlock)), (NONE, Ok(Reply::Queued))] {
        let mut c = Cluster::new();
        granted(c.request(A, "x", Pr, NONE).1);
        granted(c.request(C, "y", Ex, NONE).1);
        assert_eq!(c.request(B, "x", Ex, NONE).1, Ok(Reply::Queued));
        // This is compatible with the holder, and waits only for the request ahead of it.
        assert_eq!(c.request(C, "x", Pr, flags).1, Ok(Reply::Queued));
        assert_eq!(c.request(A, "y", Pr, Flags::BLOCKS_PROGRAM).1, expected);
        assert_eq!(c.request(C, "y", Ex, flags).1, expected, "a program that waits for itself");
    }
}

#[test]
fn a_cycle_through_a_request_ahead_in_the_queue_is_refused() {
    const BLOCKS: Flags = Flags::BLOCKS_PROGRAM;
    let mut c = Cluster::new();
    c.hold(A, Ex, NONE);
    granted(c.request(C, "y", Ex, NONE).1);
    c.wait(B, Ex, NONE);
    assert_eq!(c.request(B, "y", Ex, BLOCKS).1, Ok(Reply::Queued));
    assert_eq!(c.request(C, "r", Ex, BLOCKS).1, Err(Refusal::Deadlock), "B gets the lock first, and keeps it");

    let mut c = Cluster::new();
    _ = (c.hold(A, Cr, NONE), c.hold(B, Pw, NONE), c.wait(C, Ex, NONE), c.wait(C, Pr, Flags::UNORDERED));
    assert_eq!(c.request(A, "r", Cr, BLOCKS).1, Err(Refusal::Deadlock));

    let mut c = Cluster::new();
    _ = (c.hold(A, Cr, NONE), c.hold(B, Pw, NONE));
    assert_eq!(c.request(A, "r", Ex, BLOCKS | Flags::OR_PR).1, Ok(Reply::Queued), "it can get PR");
}

#[test]
fn a_persistent_lock_outlives_its_program_and_its_value_outlives_the_node() {
    let mut c = Cluster::new();
    let (_, lock) = c.hold(B, Ex, NONE);
    granted(c.call(B, Op::Lock(LockOp::Convert { lock, mode: Pw, flags: Flags::PERSISTENT, update: set("kept") })));
    assert_eq!(c.request(A, "r", Pw, Flags::ADOPT).1, Err(Refusal::NoOrphan));
    c.exit(B);
    assert_eq!(
        [Flags::TRY, Flags::ADOPT].map(|f| c.request(A, "r", Ex, f).1),
        [Refusal::WouldBlock, Refusal::OrphanMode].map(Err)
    );
    c.hold(C, Pw, Flags::ADOPT | Flags::PERSISTENT);
    assert!(!c.value().is_invalid);
    [NodeChange::Fail, NodeChange::FinishFence].into_iter().for_each(|change| c.change(C.host, change));
    let lock = c.hold(A, Ex, NONE);
    c.unlock(lock, KEEP);
    assert_eq!(c.value(), Value { bytes: "kept".into(), sequence: 1, is_invalid: true });
    c.apply(CoordinationCommand::PurgeOrphans { space: SPACE, resources: vec!["r".into()] });
    assert_eq!(c.value(), Value::default());
}

#[test]
fn a_failed_node_keeps_its_locks_until_it_is_fenced() {
    let mut c = Cluster::new();
    c.hold(B, Ex, NONE);
    let waiter = c.wait(A, Ex, NONE);
    c.join("n2", 2);
    c.change(B.host, NodeChange::Leave);
    c.change(B.host, NodeChange::Fail);
    c.join("n2", 2);
    assert_eq!(c.grants(), []);
    c.change(B.host, NodeChange::FinishFence);
    assert_eq!(c.grants(), [waiter]);
}

#[test]
fn a_repeated_batch_is_applied_once() {
    let mut c = Cluster::new();
    let lock = c.hold(A, Ex, NONE);
    let Some(Command::Coordination { command, .. }) = c.commands.pop() else { panic!() };
    c.unlock(lock, KEEP);
    c.apply(command);
    assert_eq!(c.notices, []);
    c.hold(B, Ex, NONE);
}

#[test]
fn names_and_values_beyond_the_limits_are_refused() {
    let mut c = Cluster::new();
    assert_eq!(
        ["", &"n".repeat(65)].map(|name| c.request(A, name, Ex, NONE).1),
        [Refusal::Name(64), Refusal::Name(64)].map(Err)
    );
    let mut open = |name: &str, len| c.call(A, Op::Lock(LockOp::OpenSpace { name: name.into(), value_len: Some(len) }));
    assert_eq!([open("t", 12), open("t", 65_544)], [Limit::ValueLength; 2].map(|limit| Err(limit.into())));
    assert!(open("t", 65_536).is_ok() && open("s", 128) == Err(Refusal::ValueLength(64)));
    let (_, lock) = c.hold(A, Ex, NONE);
    let unlock = LockOp::Unlock { lock, update: ValueUpdate::Set(vec![1; 65].into()), force: false };
    assert_eq!(c.call(A, Op::Lock(unlock)), Err(Refusal::ValueLength(64)));
    assert_eq!(c.call(B, Op::Lock(LockOp::CloseSpace(SPACE))), Ok(Reply::Done));
    assert_eq!(c.request(B, "x", Ex, NONE).1, Err(Refusal::NoSpace));
}
