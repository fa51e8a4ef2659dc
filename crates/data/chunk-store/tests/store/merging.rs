//! Tests writes and reads that arrive at every step of a unit's merge.

use crate::bench::{Bench, CHUNK};
use chunk_store::{Done, Effects, Extent, Ticket};

fn zeros(b: &mut Bench, block: u32, fx: &mut Effects) {
    let e = Extent { offset: block * 4096, length: 4096, crcs: vec![], payload: None };
    b.store.patch(Ticket(9), CHUNK, None, vec![e], true, fx).unwrap();
}

/// A merge deallocates block 1 by moving its unit to a shorter extent. If the block is zeroed again during that merge,
/// the data at the old location must stay hidden.
#[test]
fn zeroed_blocks_stay_zero_while_their_unit_moves() {
    let mut moments = 0;
    for moment in 0.. {
        let mut b = Bench::new(1 << 20);
        b.write(0, 4, 7);
        b.checkpoint();
        let mut fx = Effects::default();
        zeros(&mut b, 1, &mut fx);
        b.run(|_, f| *f = std::mem::take(&mut fx));
        b.store.checkpoint(Ticket(3), &mut fx).unwrap();
        let mut ops = std::collections::VecDeque::new();
        for _ in 0..moment {
            ops.extend(fx.ops.drain(..));
            let Some((tag, op)) = ops.pop_front() else { break };
            let done = b.disk.run(op);
            b.store.complete(tag, done, &mut fx);
        }
        if fx.done.iter().any(|d| d.0 == Ticket(3)) {
            break;
        }
        zeros(&mut b, 1, &mut fx);
        ops.extend(fx.ops.drain(..));
        assert_eq!(b.first_bytes(0, 4), [7, 0, 7, 7], "after {moment} operations");
        fx.ops.extend(ops);
        let done = b.run(|_, f| *f = fx);
        assert!(done.iter().all(|d| *d == Done::Ok), "{done:?}");
        assert_eq!(b.first_bytes(0, 4), [7, 0, 7, 7], "after {moment} operations, once the rest have completed");
        moments += 1;
    }
    assert!(moments > 5);
}

/// A read fetches a block, but completes only after the block has been overwritten and a checkpoint requested. If the
/// merge did not wait for the read, the old content would enter the cache after the merge.
#[test]
fn a_slow_read_leaves_no_stale_data_in_the_cache() {
    let mut b = Bench::new(1 << 20);
    b.write(0, 4, 7);
    b.checkpoint();
    // The cache admits a block on its second read.
    assert_eq!(b.first_bytes(1, 1), [7]);
    let mut slow = Effects::default();
    b.store.read(Ticket(7), CHUNK, 4096, 4096, true, &mut slow).unwrap();
    let (tag, op) = slow.ops.pop().expect("the read goes to the disk");
    let old = b.disk.run(op);

    b.write(1, 1, 8);
    let mut done = b.run(|s, fx| s.checkpoint(Ticket(3), fx).unwrap());
    done.extend(b.run(|s, fx| s.complete(tag, old, fx)));
    assert!(done.len() == 2 && done.contains(&Done::Ok), "{done:?}");
    assert_eq!(b.first_bytes(1, 1), [8]);
}
