//! Configurations whose shape could exhaust the stack or the time.

use crate::fixture::*;
use ha_policy::model::PlacementRules::{Native, Pacemaker};

#[test]
fn a_long_chain_needs_no_deep_stack() {
    const LENGTH: usize = 3000;
    let mut cluster = Fixture::new(Native, 2);
    for link in 0..LENGTH {
        cluster.add(&format!("r{link}"), "");
    }
    for link in 1..LENGTH {
        let (dependent, primary) = (format!("r{}", link - 1), format!("r{link}"));
        cluster.colocate(&dependent, &primary, MUST).order(&primary, &dependent);
    }
    cluster.prefer("r0", "n2", 5);
    let small_stack = std::thread::Builder::new().stack_size(128 << 10);
    let place = small_stack.spawn(move || cluster.plan().summary().place).unwrap().join().unwrap();
    assert_eq!(place.values().filter(|nodes| **nodes == ["n2:S"]).count(), LENGTH);
}

#[test]
fn exponentially_many_colocation_paths_are_not_all_followed() {
    const LAYERS: usize = 40;
    let mut cluster = Fixture::new(Pacemaker, 2);
    for layer in 0..LAYERS {
        for side in ["l", "r"] {
            let id = format!("{side}{layer}");
            cluster.add(&id, "");
            if let Some(below) = layer.checked_sub(1) {
                cluster.colocate(&id, &format!("l{below}"), MUST).colocate(&id, &format!("r{below}"), MUST);
            }
        }
    }
    let place = cluster.prefer("l39", "n1", -MUST).plan().summary().place;
    assert_eq!(place.values().filter(|nodes| **nodes == ["n2:S"]).count(), 2 * LAYERS);
}

#[test]
fn a_cycle_of_colocations_ends_on_one_node() {
    for rules in BOTH {
        let mut cluster = Fixture::new(rules, 3);
        cluster.add("a", "").add("b", "").colocate("a", "b", MUST).colocate("b", "a", MUST).prefer("a", "n3", 5);
        assert_eq!([cluster.place("a"), cluster.place("b")], ["n3:S", "n3:S"]);
    }
}
