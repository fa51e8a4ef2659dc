//! An Euler tour tree: a forest in which every operation takes logarithmic time, however deep its trees are.
//!
//! Each node has an opening and a closing token, with those of its descendants in between. The tokens of one tree form a
//! treap, in which each token holds the sums over its subtree.

use std::collections::BTreeSet;
use std::ops::{Add, Sub};

/// The bytes and inodes that a node holds. It is wide enough for any number of the largest files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Total {
    pub bytes: u128,
    pub files: u64,
    /// See [`super::surcharge`].
    pub units: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Node(u32);

impl Node {
    fn opening(self) -> usize {
        2 * self.0 as usize
    }
    fn closing(self) -> usize {
        self.opening() + 1
    }
}

/// The sums over some tokens. They wrap around, so that a difference can be added.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    bytes: u128,
    files: u64,
    units: u64,
    tokens: u32,
    /// A marked node counts 1 in its opening token, and -1 in its closing one.
    marks: i32,
}

impl From<Total> for Sum {
    fn from(Total { bytes, files, units }: Total) -> Sum {
        Sum { bytes, files, units, ..Sum::default() }
    }
}

impl Add for Sum {
    type Output = Sum;
    fn add(self, other: Sum) -> Sum {
        let (bytes, files) = (self.bytes.wrapping_add(other.bytes), self.files.wrapping_add(other.files));
        let units = self.units.wrapping_add(other.units);
        Sum { bytes, files, units, tokens: self.tokens.wrapping_add(other.tokens), marks: self.marks + other.marks }
    }
}

impl Sub for Sum {
    type Output = Sum;
    fn sub(self, other: Sum) -> Sum {
        let (bytes, files) = (self.bytes.wrapping_sub(other.bytes), self.files.wrapping_sub(other.files));
        let units = self.units.wrapping_sub(other.units);
        Sum { bytes, files, units, tokens: self.tokens.wrapping_sub(other.tokens), marks: self.marks - other.marks }
    }
}

/// The index of a token that stays empty, and stands for no token.
const NONE: usize = 0;
const LEFT: usize = 0;
const RIGHT: usize = 1;

#[derive(Clone, Copy, Debug, Default)]
struct Token {
    sum: Sum,
    /// The highest sum of marks over any suffix of the subtree, including the empty one.
    peak: i32,
    parent: u32,
    children: [u32; 2],
}

fn priority(token: usize) -> u64 {
    let mixed = (token as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

#[derive(Clone, Debug)]
pub(super) struct Forest {
    tokens: Vec<Token>,
    unused: Vec<Node>,
}

impl Default for Forest {
    fn default() -> Forest {
        Forest { tokens: vec![Token::default(); 2], unused: Vec::new() }
    }
}

impl Forest {
    /// Adds a tree of one node.
    pub fn insert(&mut self) -> Node {
        let node = self.unused.pop().unwrap_or_else(|| {
            self.tokens.extend([Token::default(); 2]);
            Node((self.tokens.len() / 2 - 1) as u32)
        });
        let single = Token { sum: Sum { tokens: 1, ..Sum::default() }, ..Token::default() };
        self.tokens[node.opening()..=node.closing()].fill(single);
        self.join(node.opening(), node.closing());
        node
    }

    /// Removes a node. Its children are left without a parent.
    pub fn remove(&mut self, node: Node) {
        let tree = self.cut(node);
        let (front, _) = self.split(tree, self.tokens[tree].sum.tokens - 1);
        self.split(front, 1);
        self.unused.push(node);
    }

    /// Moves a node with its descendants. A `parent` among them, which only a corrupt state has, counts as none.
    pub fn set_parent(&mut self, node: Node, parent: Option<Node>) {
        let moved = self.cut(node);
        if let Some((tree, before)) = parent.map(|parent| self.locate(parent.closing())).filter(|at| at.0 != moved) {
            let (front, back) = self.split(tree, before.tokens);
            let front = self.join(front, moved);
            self.join(front, back);
        }
    }

    pub fn update(&mut self, node: Node, added: Total, removed: Total) {
        self.add_to(node.opening(), Sum::from(added) - Sum::from(removed));
    }

    /// Returns what a node and its descendants hold.
    pub fn total(&self, node: Node) -> Total {
        let Sum { bytes, files, units, .. } = self.locate(node.closing()).1 - self.locate(node.opening()).1;
        Total { bytes, files, units }
    }

    pub fn descendants(&self, node: Node) -> u32 {
        (self.locate(node.closing()).1.tokens - self.locate(node.opening()).1.tokens) / 2
    }

    /// Returns the number of tokens before a node in its tree.
    pub fn position(&self, node: Node) -> u32 {
        self.locate(node.opening()).1.tokens
    }

    /// Returns true if `node` is `top` or one of its descendants.
    pub fn contains(&self, top: Node, node: Node) -> bool {
        let [first, at, last] = [top.opening(), node.opening(), top.closing()].map(|token| self.locate(token));
        first.0 == at.0 && (first.1.tokens..last.1.tokens).contains(&at.1.tokens)
    }

    /// Returns a test of whether a node is one of `nodes` or an ancestor of one. Each call takes logarithmic time.
    pub fn ancestor_test(&self, nodes: impl Iterator<Item = Node>) -> impl Fn(Node) -> bool {
        let position = |token| {
            let (tree, before) = self.locate(token);
            (tree, before.tokens)
        };
        let openings = BTreeSet::from_iter(nodes.map(|node| position(node.opening())));
        move |top| openings.range(position(top.opening())..position(top.closing())).next().is_some()
    }

    pub fn set_mark(&mut self, node: Node, is_marked: bool) {
        let change = Sum { marks: i32::from(is_marked) - self.own_marks(node.opening()), ..Sum::default() };
        self.add_to(node.opening(), change);
        self.add_to(node.closing(), Sum::default() - change);
    }

    /// Returns the marked ones among a node and its ancestors, nearest first.
    pub fn marked_ancestors(&self, node: Node) -> impl Iterator<Item = Node> {
        let openings = std::iter::successors(self.unclosed_mark(node.closing()), |token| self.unclosed_mark(*token));
        openings.map(|token| Node((token / 2) as u32))
    }

    /// Returns the nearest opening token of a marked node that is not closed before the token `at`.
    fn unclosed_mark(&self, mut at: usize) -> Option<usize> {
        let mut marks = 0;
        loop {
            let left = self.child(at, LEFT);
            if marks + self.tokens[left].peak > 0 {
                return Some(self.last_unclosed_mark(left, marks));
            }
            while self.child(self.parent(at)?, LEFT) == at {
                at = self.parent(at)?;
            }
            at = self.parent(at)?;
            marks += self.tokens[left].sum.marks + self.own_marks(at);
            if marks > 0 {
                return Some(at);
            }
        }
    }

    /// Searches a subtree that has one. `marks` is the sum over the tokens that were passed on the way.
    fn last_unclosed_mark(&self, at: usize, marks: i32) -> usize {
        let right = self.child(at, RIGHT);
        match marks + self.tokens[right].sum.marks + self.own_marks(at) {
            _ if marks + self.tokens[right].peak > 0 => self.last_unclosed_mark(right, marks),
            1.. => at,
            marks => self.last_unclosed_mark(self.child(at, LEFT), marks),
        }
    }

    fn child(&self, token: usize, side: usize) -> usize {
        self.tokens[token].children[side] as usize
    }

    fn parent(&self, token: usize) -> Option<usize> {
        Some(self.tokens[token].parent as usize).filter(|parent| *parent != NONE)
    }

    fn own_marks(&self, token: usize) -> i32 {
        let [own, left, right] =
            [token, self.child(token, LEFT), self.child(token, RIGHT)].map(|at| self.tokens[at].sum.marks);
        own - left - right
    }

    /// Returns the root of a token's treap, and the sum over the tokens before it.
    fn locate(&self, mut at: usize) -> (usize, Sum) {
        let mut before = self.tokens[self.child(at, LEFT)].sum;
        while let Some(parent) = self.parent(at) {
            if self.child(parent, RIGHT) == at {
                before = before + self.tokens[parent].sum - self.tokens[at].sum;
            }
            at = parent;
        }
        (at, before)
    }

    fn add_to(&mut self, mut at: usize, change: Sum) {
        while at != NONE {
            self.tokens[at].sum = self.tokens[at].sum + change;
            if change.marks != 0 {
                self.update_peak(at);
            }
            at = self.tokens[at].parent as usize;
        }
    }

    fn update_peak(&mut self, at: usize) {
        let (left, right) = (&self.tokens[self.child(at, LEFT)], &self.tokens[self.child(at, RIGHT)]);
        self.tokens[at].peak = right.peak.max(self.tokens[at].sum.marks - left.sum.marks + left.peak);
    }

    /// Makes a node's tokens, and those in between, a treap of their own. Returns its root.
    fn cut(&mut self, node: Node) -> usize {
        let ((tree, first), (_, last)) = (self.locate(node.opening()), self.locate(node.closing()));
        let (rest, back) = self.split(tree, last.tokens + 1);
        let (front, own) = self.split(rest, first.tokens);
        self.join(front, back);
        own
    }

    /// Splits a treap after `count` tokens.
    fn split(&mut self, root: usize, count: u32) -> (usize, usize) {
        let left = self.tokens[self.child(root, LEFT)].sum.tokens;
        match count {
            0 => (NONE, root),
            _ if count == self.tokens[root].sum.tokens => (root, NONE),
            _ if count <= left => {
                let child = self.take_child(root, LEFT);
                let (front, back) = self.split(child, count);
                (front, self.put_child(root, LEFT, back))
            }
            _ => {
                let child = self.take_child(root, RIGHT);
                let (front, back) = self.split(child, count - left - 1);
                (self.put_child(root, RIGHT, front), back)
            }
        }
    }

    /// Concatenates two treaps.
    fn join(&mut self, front: usize, back: usize) -> usize {
        if front == NONE || back == NONE {
            front.max(back)
        } else if priority(front) > priority(back) {
            let child = self.take_child(front, RIGHT);
            let joined = self.join(child, back);
            self.put_child(front, RIGHT, joined)
        } else {
            let child = self.take_child(back, LEFT);
            let joined = self.join(front, child);
            self.put_child(back, LEFT, joined)
        }
    }

    /// Must be followed by [`Self::put_child`].
    fn take_child(&mut self, root: usize, side: usize) -> usize {
        let child = self.child(root, side);
        self.tokens[root].sum = self.tokens[root].sum - self.tokens[child].sum;
        self.tokens[child].parent = NONE as u32;
        child
    }

    /// Returns `root`.
    fn put_child(&mut self, root: usize, side: usize, child: usize) -> usize {
        self.tokens[root].children[side] = child as u32;
        if child != NONE {
            self.tokens[root].sum = self.tokens[root].sum + self.tokens[child].sum;
            self.tokens[child].parent = root as u32;
        }
        self.update_peak(root);
        root
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[derive(Clone, Copy, Default)]
    struct Plain {
        parent: Option<Node>,
        bytes: u128,
        is_marked: bool,
    }

    fn ancestors(model: &BTreeMap<Node, Plain>, node: Node) -> Vec<Node> {
        std::iter::successors(Some(node), |node| model[node].parent).collect()
    }

    #[test]
    fn it_agrees_with_a_forest_of_parent_pointers() {
        let (mut forest, mut model, mut rng) = (Forest::default(), BTreeMap::new(), types::rng::Rng::new(1));
        let mut below = |limit: usize| rng.index(limit);
        model.insert(forest.insert(), Plain::default());
        for _ in 0..5000 {
            let [node, other] = [(); 2].map(|()| *model.keys().nth(below(model.len())).unwrap());
            let own = model[&node];
            match below(8) {
                0 | 1 if model.len() < 40 => _ = model.insert(forest.insert(), Plain::default()),
                2 if model.len() > 1 => {
                    forest.remove(node);
                    model.remove(&node);
                    model.values_mut().for_each(|child| _ = child.parent.take_if(|parent| *parent == node));
                }
                3 => {
                    let [old, new] = [own.bytes, below(1000) as u128].map(|bytes| Total { bytes, ..Total::default() });
                    forest.update(node, new, old);
                    model.insert(node, Plain { bytes: new.bytes, ..own });
                }
                4 => {
                    let is_marked = below(2) == 0;
                    forest.set_mark(node, is_marked);
                    model.insert(node, Plain { is_marked, ..own });
                }
                _ => {
                    forest.set_parent(node, Some(other));
                    let parent = Some(other).filter(|other| !ancestors(&model, *other).contains(&node));
                    model.insert(node, Plain { parent, ..own });
                }
            }
            let top = *model.keys().nth(below(model.len())).unwrap();
            let (mut bytes, mut nodes) = (0, 0);
            for (node, own) in &model {
                let above = ancestors(&model, *node);
                assert_eq!(forest.contains(top, *node), above.contains(&top));
                nodes += u32::from(above.contains(&top));
                bytes += if above.contains(&top) { own.bytes } else { 0 };
                assert!(forest.marked_ancestors(*node).eq(above.into_iter().filter(|node| model[node].is_marked)));
            }
            assert_eq!((forest.total(top).bytes, forest.descendants(top) + 1), (bytes, nodes));
        }
    }

    #[test]
    fn a_deep_tree_has_a_shallow_treap() {
        let mut forest = Forest::default();
        let nodes = Vec::from_iter((0..50_000).map(|_| forest.insert()));
        nodes.windows(2).for_each(|pair| forest.set_parent(pair[1], Some(pair[0])));
        let depth = |token| std::iter::successors(Some(token), |token| forest.parent(*token)).count();
        assert!(forest.contains(nodes[0], nodes[49_999]));
        assert!(matches!((2..forest.tokens.len()).map(depth).max(), Some(17..64)));
    }
}
