//! The weights of all nodes for one resource.
//!
//! Most constraints single out a few nodes, so a table stores one weight for the rest. The cost of an operation then
//! does not depend on the size of the cluster.

use crate::ids::{Id, NodeId};
use crate::model::Score;
use crate::plan::{Source, Term};
use std::cmp::Ordering;
use std::ops::Add;

/// How much a resource wants a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    pub score: Score,
    /// The number of active resources that need not move if the node is chosen. Only the native rules count them.
    pub kept: i32,
}

impl Weight {
    pub const BANNED: Weight = Weight { score: Score::NEG_INFINITY, kept: 0 };

    /// A finite score does not drive an active resource away, even if it is negative.
    pub fn is_allowed(self) -> bool {
        !self.score.is_negative() || (self.kept > 0 && self.score != Score::NEG_INFINITY)
    }

    /// The part of the weight that passes through a colocation with this score.
    ///
    /// A preference is never rounded away. Without `keeps_sign` a tiny one takes the sign of `by`, as in Pacemaker.
    pub fn scaled(self, by: Score, keeps_sign: bool) -> Weight {
        let unit = i64::from(Score::INFINITY.get());
        let product = i64::from(self.score.get()) * i64::from(by.get());
        let score = match (product.abs() + unit / 2) / unit {
            0 if keeps_sign => product.signum(),
            0 => product.signum().abs() * i64::from(by.get().signum()),
            magnitude => magnitude * product.signum(),
        };
        let kept = if by.is_finite() { 0 } else { self.kept.saturating_mul(by.get().signum()) };
        Weight { score: Score::new(score), kept }
    }
}

impl From<Score> for Weight {
    fn from(score: Score) -> Weight {
        Weight { score, kept: 0 }
    }
}

impl Add for Weight {
    type Output = Weight;

    fn add(self, other: Weight) -> Weight {
        match self.score + other.score {
            Score::NEG_INFINITY => Weight::BANNED,
            score => Weight { score, kept: self.kept.saturating_add(other.kept) },
        }
    }
}

/// An infinite score counts first, then the resources kept in place, and then a finite score.
impl Ord for Weight {
    fn cmp(&self, other: &Weight) -> Ordering {
        let rank = |weight: &Weight| (weight.is_allowed(), weight.score == Score::INFINITY, weight.kept, weight.score);
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Weight {
    fn partial_cmp(&self, other: &Weight) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A node without a weight has not been opted in to, which matters only if `symmetric-cluster` is false.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub rest: Option<Weight>,
    /// Sorted by node.
    listed: Vec<(NodeId, Option<Weight>)>,
}

impl Table {
    pub fn uniform(rest: Option<Weight>) -> Table {
        Table { rest, listed: Vec::new() }
    }

    pub fn with(rest: Option<Weight>, weights: impl IntoIterator<Item = (NodeId, Weight)>) -> Table {
        let mut listed: Vec<_> = weights.into_iter().map(|(node, weight)| (node, Some(weight))).collect();
        listed.sort_by_key(|&(node, _)| node);
        listed.dedup_by_key(|&mut (node, _)| node);
        Table { rest, listed }
    }

    pub fn get(&self, node: NodeId) -> Option<Weight> {
        self.listed.binary_search_by_key(&node, |&(node, _)| node).map_or(self.rest, |index| self.listed[index].1)
    }

    pub fn allows(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(Weight::is_allowed)
    }

    pub fn set(&mut self, node: NodeId, weight: Weight) {
        match self.listed.binary_search_by_key(&node, |&(node, _)| node) {
            Ok(index) => self.listed[index].1 = Some(weight),
            Err(index) => self.listed.insert(index, (node, Some(weight))),
        }
    }

    /// The nodes that may differ from the rest.
    pub fn listed(&self) -> impl Iterator<Item = (NodeId, Option<Weight>)> {
        self.listed.iter().copied()
    }

    /// The weights of all nodes of a cluster of this size.
    pub fn dense(&self, nodes: usize) -> impl Iterator<Item = (NodeId, Option<Weight>)> {
        let mut listed = self.listed().peekable();
        (0..nodes).map(NodeId::new).map(move |node| listed.next_if(|next| next.0 == node).unwrap_or((node, self.rest)))
    }

    /// Combines two tables node by node.
    pub fn zip(&self, other: &Table, combine: impl Fn(Option<Weight>, Option<Weight>) -> Option<Weight>) -> Table {
        let mut result = Table::uniform(combine(self.rest, other.rest));
        let (mut left, mut right) = (self.listed().peekable(), other.listed().peekable());
        while let Some(node) = [left.peek(), right.peek()].into_iter().flatten().map(|next| next.0).min() {
            let own = left.next_if(|next| next.0 == node).map_or(self.rest, |next| next.1);
            let theirs = right.next_if(|next| next.0 == node).map_or(other.rest, |next| next.1);
            let weight = combine(own, theirs);
            if weight != result.rest {
                result.listed.push((node, weight));
            }
        }
        result
    }

    /// Adds the other table's weights to the nodes that this one has.
    pub fn plus(&self, other: &Table) -> Table {
        self.zip(other, |own, theirs| Some(own? + theirs.unwrap_or_default()))
    }
}

/// A table that can record the origin of each change.
#[derive(Clone, Default)]
pub struct Sheet {
    pub table: Table,
    /// For each node, the terms so far. Empty unless the resource is to be explained.
    pub terms: Vec<Vec<Term>>,
}

impl Sheet {
    pub fn is_traced(&self) -> bool {
        !self.terms.is_empty()
    }

    /// Also opts in to the node.
    pub fn add(&mut self, node: NodeId, weight: Weight, source: impl FnOnce() -> Source) {
        self.table.set(node, self.table.get(node).unwrap_or_default() + weight);
        if let Some(terms) = self.terms.get_mut(node.index()) {
            terms.push(Term { source: source(), score: weight.score });
        }
    }

    pub fn ban_everywhere(&mut self, source: &Source) {
        self.replace(self.table.plus(&Table::uniform(Some(Weight::BANNED))), || source.clone());
    }

    pub fn replace(&mut self, table: Table, source: impl Fn() -> Source) {
        let nodes = self.terms.len();
        for ((terms, (_, old)), (_, new)) in self.terms.iter_mut().zip(self.table.dense(nodes)).zip(table.dense(nodes))
        {
            let (old, new) = (old.unwrap_or_default().score, new.unwrap_or_default().score);
            if old != new {
                terms.push(Term { source: source(), score: if new.is_finite() { new - old } else { new } });
            }
        }
        self.table = table;
    }
}
