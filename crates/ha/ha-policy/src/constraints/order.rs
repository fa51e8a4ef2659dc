//! Order constraints and sets, reduced to pairs of actions.

use crate::cluster::Cluster;
use crate::ids::ResourceId;
use crate::model::{self, OrderAction, OrderKind, OrderSubject, ResourceSet};
use std::collections::BTreeSet;

/// What an order implies beyond the sequence of its two actions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strength {
    /// Nothing.
    Optional,
    /// Nothing, and the sequence itself is arbitrary.
    Serial,
    /// The second action is repeated whenever the first one runs.
    Repeats,
    /// As `Repeats`, and the second action cannot run unless the first one can.
    Requires,
    /// The mirror image of a mandatory order, as "stop B, then stop A" is of "start A, then start B".
    Mirror,
    /// The second action cannot run unless the first one can, but a resource that is already active stays so.
    OneWay,
}

pub type Event = (ResourceId, OrderAction);

pub struct Order {
    pub first: Event,
    pub then: Event,
    pub strength: Strength,
}

/// Actions that wait until some of several others can run (`require-all=false` and `clone-min`).
pub struct Threshold<'a> {
    pub id: &'a str,
    pub first: Vec<Event>,
    pub needed: u32,
    pub then: Vec<Event>,
}

#[derive(Default)]
pub struct Orders<'a> {
    pub pairs: Vec<Order>,
    pub thresholds: Vec<Threshold<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    OneWay,
    Forward,
    Backward,
}

pub fn resolve<'a>(cluster: &Cluster<'a>) -> Orders<'a> {
    let mut orders = Orders::default();
    for constraint in cluster.config.orders.iter().filter(|order| cluster.scope().is_alive(&order.lifetime)) {
        let mut resolver = Resolver { cluster, constraint, orders: &mut orders };
        match &constraint.subject {
            OrderSubject::Pair { first, first_action, then, then_action } => {
                let find = |name| cluster.tree.find_for_constraint(name);
                if let Some((first, then)) = find(first).zip(find(then)) {
                    resolver.pair((first, *first_action), (then, *then_action));
                }
            }
            OrderSubject::Sets(sets) => {
                sets.iter().for_each(|set| resolver.within(set));
                sets.iter().zip(sets.iter().skip(1)).for_each(|(first, then)| resolver.between(first, then));
            }
        }
    }
    if !cluster.options.is_native() {
        // Of several constraints on the same two actions, Pacemaker heeds only the first, even if it is the weakest.
        let mut seen = BTreeSet::new();
        orders.pairs.retain(|order| seen.insert((order.first, order.then)));
    }
    orders
}

struct Resolver<'r, 'a> {
    cluster: &'r Cluster<'a>,
    constraint: &'a model::Order,
    orders: &'r mut Orders<'a>,
}

impl Resolver<'_, '_> {
    fn is_symmetrical(&self, kind: OrderKind) -> bool {
        kind != OrderKind::Serialize && self.constraint.symmetrical != Some(false)
    }

    fn direction(&self, kind: OrderKind) -> Direction {
        if self.is_symmetrical(kind) { Direction::Forward } else { Direction::OneWay }
    }

    fn add(&mut self, first: Event, then: Event, kind: OrderKind, direction: Direction) {
        let strength = match direction {
            _ if kind == OrderKind::Optional => Strength::Optional,
            _ if kind == OrderKind::Serialize => Strength::Serial,
            Direction::OneWay => Strength::OneWay,
            Direction::Backward => Strength::Mirror,
            Direction::Forward if is_rising(first.1) => Strength::Requires,
            Direction::Forward => Strength::Repeats,
        };
        self.orders.pairs.push(Order { first, then, strength });
    }

    fn add_mirror(&mut self, first: Event, then: Event, kind: OrderKind) {
        if self.is_symmetrical(kind) {
            self.add((then.0, opposite(then.1)), (first.0, opposite(first.1)), kind, Direction::Backward);
        }
    }

    fn pair(&mut self, first: Event, then: Event) {
        let (tree, kind) = (&self.cluster.tree, self.constraint.kind);
        let needed =
            tree[first.0].as_clone().map(|clone| clone.min.max((self.constraint.require_all == Some(false)).into()));
        if let Some(needed @ 1..) = needed {
            let first = tree[first.0].children.iter().map(|&instance| (instance, first.1)).collect();
            self.orders.thresholds.push(Threshold { id: &self.constraint.id, first, needed, then: vec![then] });
        } else if kind == OrderKind::Optional && tree[then.0].meta.restarts_with_first {
            self.orders.pairs.push(Order { first, then, strength: Strength::Repeats });
        } else {
            self.add(first, then, kind, self.direction(kind));
        }
        self.add_mirror(first, then, kind);
    }

    fn events(&self, set: &ResourceSet) -> Vec<Event> {
        let resources = set.resources.iter().filter_map(|name| self.cluster.tree.find_for_constraint(name));
        resources.map(|resource| (resource, set.action.unwrap_or_default())).collect()
    }

    fn within(&mut self, set: &ResourceSet) {
        let (events, kind) = (self.events(set), set.kind.unwrap_or(self.constraint.kind));
        for (index, &first) in events.iter().enumerate() {
            // Serialized actions must not overlap even if one between them does not run.
            let followers = if kind == OrderKind::Serialize { events.len() } else { set.sequential.into() };
            for &then in events[index + 1..].iter().take(followers) {
                self.add(first, then, kind, self.direction(kind));
                self.add_mirror(first, then, kind);
            }
        }
    }

    fn between(&mut self, first_set: &ResourceSet, then_set: &ResourceSet) {
        let (firsts, thens, kind) = (self.events(first_set), self.events(then_set), self.constraint.kind);
        let needs_one = first_set.require_all == Some(false) && is_rising(first_set.action.unwrap_or_default());
        // In a sequential set, the members at the ends stand for the others. Pacemaker relates all of them, unless
        // `sequential` is spelled out.
        let is_native = self.cluster.options.is_native();
        let involved = |set: &ResourceSet| if set.sequential && is_native { 1 } else { set.resources.len() };
        for &first in firsts.iter().rev().take(involved(first_set)) {
            for &then in thens.iter().take(involved(then_set)) {
                if !needs_one {
                    self.add(first, then, kind, self.direction(kind));
                }
                self.add_mirror(first, then, kind);
            }
        }
        if needs_one {
            self.orders.thresholds.push(Threshold { id: &self.constraint.id, first: firsts, needed: 1, then: thens });
        }
    }
}

fn is_rising(action: OrderAction) -> bool {
    matches!(action, OrderAction::Start | OrderAction::Promote)
}

fn opposite(action: OrderAction) -> OrderAction {
    match action {
        OrderAction::Start => OrderAction::Stop,
        OrderAction::Stop => OrderAction::Start,
        OrderAction::Promote => OrderAction::Demote,
        OrderAction::Demote => OrderAction::Promote,
    }
}
