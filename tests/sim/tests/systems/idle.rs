//! Tests that idle mounts add no messages for an active one.
#![cfg(feature = "cluster")]

use sim::actor::{AppOp, AppResult, NameOp, Role};
use sim::cluster::{Cluster, ClusterConfig};
use sim::coverage::kind;
use sim::scenario::Driver;
use sim::world::{MS, S, Verdict};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

type Counts = BTreeMap<&'static str, u32>;

/// Messages that only keep a session alive.
const SESSION: [&str; 2] = ["Renew", "RenewOk"];

/// Counts messages by kind, for the first client while it works on its own files and for all other clients during that
/// time. Each other client has written a file earlier and still holds its lease.
fn messages(clients: u32) -> Result<(Counts, Counts), String> {
    let shape = ClusterConfig { clients, files: clients, ..ClusterConfig::default() };
    let mut stage = Driver::new(Cluster::new(shape), 7);
    let slots = stage.world.slots_of(Role::Client);
    stage.run_for(2 * S);
    for (file, slot) in (0..).zip(&slots) {
        stage.write(*slot, file, 0)?;
    }
    stage.run_for(2 * S);
    let (mine, others) = (Rc::new(RefCell::new(Counts::new())), Rc::new(RefCell::new(Counts::new())));
    let (m, o, active) = (Rc::clone(&mine), Rc::clone(&others), slots[0]);
    stage.rule(move |e| {
        let of = |slot| e.from == slot || e.to == slot;
        let counts = if of(active) { Some(&m) } else { slots.iter().any(|s| of(*s)).then_some(&o) };
        if let Some(c) = counts {
            *c.borrow_mut().entry(kind(e.msg)).or_default() += 1;
        }
        Verdict::Pass
    });
    for n in 0..40 {
        let ops = [
            AppOp::Name(NameOp::Create { dir: 0, name: n }),
            AppOp::Write { file: 0, block: n, values: vec![1_000_000 + u64::from(n)], buffered: false },
            AppOp::Read { file: 0, block: n, count: 1 },
            AppOp::Name(NameOp::Lookup { dir: 0, name: n }),
            AppOp::Flush { file: 0 },
        ];
        for op in ops {
            let index = stage.begin(active, op.clone())?;
            if let AppResult::Failed(why) = stage.wait(index)? {
                return Err(format!("{op:?}: {why}"));
            }
            // Let follow-up messages go out before the next operation.
            stage.run_for(100 * MS);
        }
    }
    let without_session = |c: &RefCell<Counts>| {
        let all = c.borrow().clone();
        all.into_iter().filter(|(kind, _)| !SESSION.contains(kind)).collect()
    };
    Ok((without_session(&mine), without_session(&others)))
}

#[test]
fn ten_idle_mounts_cost_no_message() {
    let (alone, no_others) = messages(1).unwrap();
    let (beside, idle) = messages(11).unwrap();
    println!("{alone:?}");
    assert_eq!((no_others, idle), (Counts::new(), Counts::new()), "idle clients must exchange no messages");
    assert_eq!(alone, beside, "the active client must exchange the same messages");
    assert!(alone.values().sum::<u32>() > 400, "{alone:?}");
}
