//! An ordered set of byte strings that can be read by position: a B+ tree whose branches know the sizes of their
//! subtrees.
//!
//! The leaves ([`super::leaf`]) are nine tenths of its memory. They come from the pool, so that counters can use that
//! memory once the tree is freed. A node that is less than a quarter full merges with a neighbour if both fit into one.

use std::ops::ControlFlow;

use super::leaf::{Full, Leaf, Place};
use crate::pool::{Pool, UNIT_BYTES};

/// Children of a branch, at most.
const FANOUT: usize = 32;
/// What the allocator adds to a separator.
const ALLOCATION_BYTES: usize = 24;

/// The set.
pub(super) struct Tree {
    /// Empty only while the tree is freed.
    root: Vec<Child>,
    len: u64,
    memory: Memory,
}

struct Child {
    /// The strings of earlier children are less than this, and those of this child are not.
    separator: Separator,
    /// The number of strings.
    len: u64,
    node: Node,
}

/// A string with its [`head_of`], which decides most comparisons without a call or a cache miss.
#[derive(Clone, Default)]
struct Separator {
    head: u64,
    string: Box<[u8]>,
}

enum Node {
    Leaf(Leaf),
    Branch(Vec<Child>),
}

/// Counts the memory of the children of a tree.
struct Memory {
    pool: Pool,
    bytes: usize,
}

impl Memory {
    fn adopt(&mut self, child: Child) -> Child {
        self.bytes += child.own_bytes();
        child
    }

    fn adopt_branch(&mut self, children: Vec<Child>) -> Child {
        let len = children.iter().map(|child| child.len).sum();
        self.adopt(Child { separator: children[0].separator.clone(), len, node: Node::Branch(children) })
    }

    /// Frees a leaf, or a branch without children.
    fn release(&mut self, child: Child) {
        self.bytes -= child.own_bytes();
        if let Node::Leaf(leaf) = child.node {
            leaf.release(&self.pool);
        }
    }
}

impl Child {
    fn own_bytes(&self) -> usize {
        let leaf_bytes = if matches!(self.node, Node::Leaf(_)) { UNIT_BYTES } else { 0 };
        size_of::<Child>() + ALLOCATION_BYTES + self.separator.string.len() + leaf_bytes
    }

    /// How much of its room is in use, and that room.
    fn fill(&self) -> (usize, usize) {
        match &self.node {
            Node::Leaf(leaf) => (leaf.used_bytes(), UNIT_BYTES),
            Node::Branch(children) => (children.len(), FANOUT),
        }
    }
}

impl Tree {
    pub(super) fn new(pool: &Pool) -> Tree {
        let mut memory = Memory { pool: pool.clone(), bytes: 0 };
        let child = memory.adopt(Child { separator: Separator::default(), len: 0, node: Node::Leaf(Leaf::new(pool)) });
        Tree { root: vec![child], len: 0, memory }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory.bytes
    }

    /// Returns whether the string is new.
    pub(super) fn insert(&mut self, string: &[u8]) -> bool {
        loop {
            if let Ok(is_new) = insert(&mut self.root, string) {
                self.len += u64::from(is_new);
                return is_new;
            }
            if let Some(upper) = split_towards(&mut self.root, string, &mut self.memory) {
                let lower = self.memory.adopt_branch(std::mem::take(&mut self.root));
                self.root = vec![lower, upper];
            }
        }
    }

    /// Returns whether the string was there.
    pub(super) fn remove(&mut self, string: &[u8]) -> bool {
        let is_removed = remove(&mut self.root, string, &mut self.memory);
        self.len -= u64::from(is_removed);
        while let [Child { node: Node::Branch(children), .. }] = self.root.as_mut_slice() {
            let children = std::mem::take(children);
            std::mem::replace(&mut self.root, children).into_iter().for_each(|child| self.memory.release(child));
        }
        is_removed
    }

    /// The rank of `string` (the number of smaller strings), and whether it is in the set.
    pub(super) fn position(&self, string: &[u8]) -> (u64, bool) {
        let (skipped, _, place) = self.find(string);
        (skipped + place.position as u64, place.is_found)
    }

    /// How many strings precede the leaf of a string, that leaf, and the place in it.
    pub(super) fn find(&self, string: &[u8]) -> (u64, &Leaf, Place) {
        let (mut children, mut position) = (&self.root, 0);
        loop {
            let number = child_for(children, string);
            position += children[..number].iter().map(|child| child.len).sum::<u64>();
            match &children[number].node {
                Node::Branch(below) => children = below,
                Node::Leaf(leaf) => return (position, leaf, leaf.find(string)),
            }
        }
    }

    /// Calls `each` with the strings at these positions, as far as they exist.
    pub(super) fn visit(&self, positions: std::ops::Range<u64>, mut each: impl FnMut(&[u8])) {
        let mut left = positions.end.saturating_sub(positions.start);
        if left > 0 {
            let _ = visit(&self.root, positions.start, &mut |string| {
                each(string);
                left -= 1;
                if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
    }

    /// Moves the strings to a new tree. Afterwards `self` is invalid, and may only be dropped.
    pub(super) fn take(&mut self) -> Tree {
        let memory = Memory { pool: self.memory.pool.clone(), bytes: std::mem::take(&mut self.memory.bytes) };
        Tree { root: std::mem::take(&mut self.root), len: std::mem::take(&mut self.len), memory }
    }

    /// Frees this many nodes, and returns whether any are left. The tree may only be freed further afterwards.
    pub(super) fn free(&mut self, nodes: usize) -> bool {
        for _ in 0..nodes {
            let Some(child) = self.root.pop() else { break };
            match child {
                Child { separator, node: Node::Branch(children), .. } => {
                    self.root.extend(children);
                    self.memory.release(Child { separator, len: 0, node: Node::Branch(Vec::new()) });
                }
                leaf => self.memory.release(leaf),
            }
        }
        !self.root.is_empty()
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        self.free(usize::MAX);
    }
}

/// The first eight bytes, filled up with zeros. Strings with different heads are in the order of those.
fn head_of(string: &[u8]) -> u64 {
    let filled_up = || std::array::from_fn(|nth| string.get(nth).copied().unwrap_or(0));
    u64::from_be_bytes(string.first_chunk().copied().unwrap_or_else(filled_up))
}

fn child_for(children: &[Child], string: &[u8]) -> usize {
    let head = head_of(string);
    children[1..].partition_point(|Child { separator, .. }| match separator.head == head {
        true => *separator.string <= *string,
        false => separator.head < head,
    })
}

fn insert(children: &mut [Child], string: &[u8]) -> Result<bool, Full> {
    let child = &mut children[child_for(children, string)];
    let is_new = match &mut child.node {
        Node::Leaf(leaf) => leaf.insert(string)?,
        Node::Branch(below) => insert(below, string)?,
    };
    child.len += u64::from(is_new);
    Ok(is_new)
}

/// Splits the leaf of a string, and each branch that overflows. Returns the upper half of `children`, if they do.
fn split_towards(children: &mut Vec<Child>, string: &[u8], memory: &mut Memory) -> Option<Child> {
    let number = child_for(children, string);
    let child = &mut children[number];
    let upper = match &mut child.node {
        Node::Branch(below) => split_towards(below, string, memory)?,
        Node::Leaf(leaf) => {
            let mut upper = Leaf::new(&memory.pool);
            let (kept, string) = leaf.split(&mut upper, string);
            let separator = Separator { head: head_of(&string), string };
            memory.adopt(Child { separator, len: child.len - kept as u64, node: Node::Leaf(upper) })
        }
    };
    child.len -= upper.len;
    children.reserve_exact(1);
    children.insert(number + 1, upper);

    (children.len() > FANOUT).then(|| {
        let upper = children.split_off(FANOUT / 2);
        children.shrink_to_fit();
        memory.adopt_branch(upper)
    })
}

fn remove(children: &mut Vec<Child>, string: &[u8], memory: &mut Memory) -> bool {
    let number = child_for(children, string);
    let child = &mut children[number];
    let is_removed = match &mut child.node {
        Node::Leaf(leaf) => leaf.remove(string),
        Node::Branch(below) => remove(below, string, memory),
    };
    child.len -= u64::from(is_removed);

    let (used, room) = child.fill();
    if used < room / 4 {
        let fits = |upper: &usize| children[upper - 1].fill().0 + children[*upper].fill().0 <= room;
        if let Some(upper) = (number.max(1)..children.len().min(number + 2)).find(fits) {
            merge(children, upper, memory);
        }
    }
    is_removed
}

/// Merges a child into the one before it.
fn merge(children: &mut Vec<Child>, number: usize, memory: &mut Memory) {
    let mut upper = children.remove(number);
    children.shrink_to_fit();
    let lower = &mut children[number - 1];
    lower.len += upper.len;
    match (&mut lower.node, &mut upper.node) {
        (Node::Leaf(lower), Node::Leaf(upper)) => lower.append(upper),
        (Node::Branch(lower), Node::Branch(upper)) => {
            lower.reserve_exact(upper.len());
            lower.append(upper);
        }
        _ => unreachable!("all leaves have the same depth"),
    }
    memory.release(upper);
}

fn visit(children: &[Child], mut from: u64, each: &mut impl FnMut(&[u8]) -> ControlFlow<()>) -> ControlFlow<()> {
    for child in children {
        if from < child.len {
            match &child.node {
                Node::Leaf(leaf) => leaf.visit(from as usize, each)?,
                Node::Branch(below) => visit(below, from, each)?,
            }
        }
        from = from.saturating_sub(child.len);
    }
    ControlFlow::Continue(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::order::leaf::STRING_BYTES_MAX;
    use dkc_types::prng::Prng;

    /// Strings over a small alphabet, so that many are prefixes of others. Some share or differ in hundreds of bytes.
    fn string(prng: &mut Prng, long_percent: u64) -> Vec<u8> {
        let mut string: Vec<u8> = (0..prng.below(12)).map(|_| [0, 7, 255][prng.below(3) as usize]).collect();
        if prng.chance(long_percent, 100) {
            let length = [127, 128, 129, 500, STRING_BYTES_MAX - string.len()][prng.below(5) as usize];
            let at = prng.below(string.len() as u64 + 1) as usize;
            string.splice(at..at, std::iter::repeat_n(7, length));
        }
        string
    }

    fn strings(tree: &Tree, positions: std::ops::Range<u64>) -> Vec<Vec<u8>> {
        let mut strings = Vec::new();
        tree.visit(positions, |string| strings.push(string.to_vec()));
        strings
    }

    #[test]
    fn a_tree_that_grows_and_shrinks_agrees_with_a_sorted_set_and_returns_its_memory() {
        for (seed, long_percent) in [0, 5, 50, 100].into_iter().enumerate() {
            let (mut prng, pool) = (Prng::new(seed as u64), Pool::borrowed());
            let (mut tree, mut model) = (Tree::new(&pool), BTreeSet::new());
            let empty_bytes = tree.memory_bytes();
            for (round, insert_percent) in [90, 90, 50, 10, 80, 0, 0].into_iter().enumerate() {
                for _ in 0..4_000 {
                    let string = string(&mut prng, long_percent);
                    if prng.chance(insert_percent, 100) {
                        assert_eq!(tree.insert(&string), model.insert(string));
                    } else {
                        let present = model.range(string.clone()..).next().or(model.first()).cloned();
                        let string = present.filter(|_| prng.chance(9, 10)).unwrap_or(string);
                        assert_eq!(tree.remove(&string), model.remove(&string));
                    }
                }

                let sorted: Vec<Vec<u8>> = model.iter().cloned().collect();
                assert_eq!(tree.len(), sorted.len() as u64);
                assert!(strings(&tree, 0..u64::MAX) == sorted, "seed {seed}, round {round}");
                for _ in 0..100 {
                    let string = string(&mut prng, long_percent);
                    let (Ok(position) | Err(position)) = sorted.binary_search(&string);
                    assert_eq!(tree.position(&string), (position as u64, model.contains(&string)));
                    let end = sorted.len().min(position + 40);
                    assert!(strings(&tree, position as u64..position as u64 + 40) == sorted[position..end]);
                }
            }

            model.iter().for_each(|string| assert!(tree.remove(string)));
            assert!(tree.memory_bytes() <= 8 * empty_bytes, "seed {seed}: {} bytes", tree.memory_bytes());
            while tree.free(1) {}
            assert_eq!((tree.memory_bytes(), pool.free_bytes()), (0, pool.bytes()));
        }
    }
}
