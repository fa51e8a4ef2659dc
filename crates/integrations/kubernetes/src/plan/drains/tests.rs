//! Runs the decisions about drains against a model of Kubernetes.

use super::*;
use std::collections::BTreeSet;

/// A model of Kubernetes, and of a storage cluster that can do without `spare` nodes.
struct World {
    nodes: Vec<Node>,
    drains: Drains,
    spare: usize,
    now: Duration,
}

impl World {
    fn new(count: usize, spare: usize) -> World {
        let node = |n: usize| Node {
            name: n.to_string(),
            is_cordoned: false,
            is_exempt: false,
            is_stopping: false,
            guard: Guard::Running,
            is_guard_outdated: false,
            is_guard_late: false,
            has_budget: true,
            is_new: false,
        };
        World { nodes: (0..count).map(node).collect(), drains: Drains::default(), spare, now: Duration::ZERO }
    }

    fn decide(&mut self) -> Vec<(Action, usize)> {
        self.now += Duration::from_secs(3);
        let check = |which: &[&str]| (BTreeSet::from_iter(which).len() > self.spare).then(|| "quorum".into());
        let actions = self.drains.step(&self.nodes, self.now, check);
        actions.into_iter().map(|(action, name)| (action, name.parse().unwrap())).collect()
    }

    fn apply(&mut self, (action, n): (Action, usize)) {
        let node = &mut self.nodes[n];
        match action {
            Action::CreateBudget | Action::DeleteBudget => node.has_budget = action == Action::CreateBudget,
            Action::CreateGuard { is_late } => {
                (node.guard, node.is_guard_outdated, node.is_guard_late) = (Guard::Changing, false, is_late)
            }
            Action::DeleteGuard => node.guard = Guard::Missing,
        }
    }

    fn start_guards(&mut self) {
        self.nodes.iter_mut().filter(|node| node.guard == Guard::Changing).for_each(|node| node.guard = Guard::Running);
    }

    fn step(&mut self) {
        self.decide().into_iter().for_each(|action| self.apply(action));
        self.start_guards();
    }

    fn evict(&mut self, n: usize) -> bool {
        let node = &mut self.nodes[n];
        node.is_cordoned = true;
        if !node.has_budget || node.guard != Guard::Running {
            node.guard = Guard::Missing;
        }
        node.guard == Guard::Missing
    }

    /// Tries for five minutes, as seldom as the slowest tools do.
    fn drain(&mut self, n: usize) -> bool {
        (0..15).any(|_| {
            (0..7).for_each(|_| self.step());
            self.evict(n)
        })
    }
}

#[test]
fn a_second_drain_waits_until_the_first_node_is_back_or_an_annotation_allows_it() {
    let mut world = World::new(3, 1);
    assert!(world.drain(0) && !world.drain(1));
    assert_eq!(world.drains.delays["1"], Delay { obstacle: "quorum".into(), stopped: vec!["0".into()] });
    world.nodes[0].is_cordoned = false;
    assert!(world.drain(1) && !world.drain(2));
    world.nodes[2].is_exempt = true;
    assert!(world.drain(2) && world.drains.delays.is_empty());
}

#[test]
fn a_failure_withdraws_a_drain_that_has_not_begun() {
    let mut world = World::new(3, 1);
    world.nodes[0].is_cordoned = true;
    world.step();
    assert!(!world.nodes[0].has_budget);
    world.nodes[2].is_stopping = true;
    assert!(!world.drain(0));
}

#[test]
fn a_cordoned_node_that_loses_its_guard_gets_another() {
    let mut world = World::new(3, 1);
    assert!(world.drain(0) && !world.drain(1));
    world.nodes[1].guard = Guard::Exited;
    assert!(!world.drain(1));
    world.nodes[0].is_cordoned = false;
    assert!(world.drain(1));
}

#[test]
fn outdated_guards_are_replaced_one_at_a_time() {
    let mut world = World::new(3, 1);
    world.nodes.iter_mut().for_each(|node| node.is_guard_outdated = true);
    for _ in 0..6 {
        world.step();
        assert!(world.nodes.iter().filter(|node| node.guard != Guard::Running).count() <= 1);
    }
    assert!(world.nodes.iter().all(|node| node.is_protected() && !node.is_guard_outdated));
}

/// Users act between the operator's decision and each of its actions, and the operator crashes at any point.
#[test]
fn random_drains_never_stop_the_storage_and_a_safe_one_never_hangs() {
    for seed in 0..200_u64 {
        let mut state = seed;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        let count = 3 + random(4);
        let (mut world, mut pending, mut drained) =
            (World::new(count, 1 + random(2)), VecDeque::new(), BTreeSet::new());
        for _ in 0..1000 {
            let n = random(count);
            match random(30) {
                0 | 1 => world.nodes[n].is_cordoned = true,
                2 => drained.extend(world.evict(n).then_some(n)),
                3 => {
                    world.nodes[n].is_cordoned = false;
                    drained.remove(&n);
                }
                4 => (pending, world.drains) = Default::default(),
                5..=9 => world.start_guards(),
                _ => match pending.pop_front() {
                    Some(action) => world.apply(action),
                    None => pending = world.decide().into(),
                },
            }
            // A drain that begins just before a guard is created is the known gap.
            drained.retain(|n| world.nodes[*n].guard == Guard::Missing || world.nodes[*n].is_guard_late);
            assert!(drained.len() <= world.spare, "seed {seed}: {drained:?}");
        }
        world.nodes.iter_mut().for_each(|node| node.is_cordoned = node.guard == Guard::Running && !node.is_guard_late);
        assert!(world.drain(random(count)), "seed {seed}");
    }
}
