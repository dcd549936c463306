//! A B+-tree of small items that is copied on write: a clone takes constant time, and shares all nodes until they
//! change. Each subtree knows its size, and its earliest and latest deadline.

use std::rc::Rc;

/// Leaves grow and shrink in steps of this many items, because doubling would waste a quarter of their memory.
const CAPACITY_STEP: usize = 8;
/// What the allocator and the reference count add to a node, in bytes.
const ALLOCATION_BYTES: usize = 48;

/// What a tree stores.
pub(super) trait Item: Copy {
    type Key: Copy + Ord;

    fn key(&self) -> Self::Key;

    /// `u32::MAX` for an item that does not expire.
    fn deadline(&self) -> u32 {
        u32::MAX
    }

    /// What the tree counts for it besides its own size.
    fn charged_bytes(&self) -> usize {
        0
    }
}

/// A node has at most `WIDTH` items or children.
#[derive(Clone)]
pub(super) struct Tree<T: Item, const WIDTH: usize = 64>(Option<Subtree<T>>);

/// It is never empty.
#[derive(Clone)]
struct Subtree<T: Item> {
    /// None of its keys is lower, and all keys before it are.
    first: T::Key,
    earliest: u32,
    latest: u32,
    len: usize,
    bytes: usize,
    node: Rc<Node<T>>,
}

#[derive(Clone)]
enum Node<T: Item> {
    Leaf(Vec<T>),
    Inner(Vec<Subtree<T>>),
}

impl<T: Item> Node<T> {
    fn width(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(children) => children.len(),
        }
    }

    /// Its memory without that of its children.
    fn own_bytes(&self) -> usize {
        let content = match self {
            Node::Leaf(items) => items.capacity() * size_of::<T>(),
            Node::Inner(children) => children.capacity() * size_of::<Subtree<T>>(),
        };
        ALLOCATION_BYTES + size_of::<Node<T>>() + content
    }

    /// Its earliest deadline, which is known not to be before `bound`.
    fn earliest(&self, bound: u32) -> u32 {
        // Many items share a deadline, so the search usually ends early.
        fn lowest(deadlines: impl Iterator<Item = u32> + Clone, bound: u32) -> u32 {
            deadlines.clone().find(|deadline| *deadline == bound).or_else(|| deadlines.min()).unwrap_or(u32::MAX)
        }
        match self {
            Node::Leaf(items) => lowest(items.iter().map(T::deadline), bound),
            Node::Inner(children) => lowest(children.iter().map(|child| child.earliest), bound),
        }
    }

    /// Its latest deadline, which is known not to be after `bound`.
    fn latest(&self, bound: u32) -> u32 {
        fn highest(deadlines: impl Iterator<Item = u32> + Clone, bound: u32) -> u32 {
            deadlines.clone().find(|deadline| *deadline == bound).or_else(|| deadlines.max()).unwrap_or(0)
        }
        match self {
            Node::Leaf(items) => highest(items.iter().map(T::deadline), bound),
            Node::Inner(children) => highest(children.iter().map(|child| child.latest), bound),
        }
    }

    /// Takes out its items or children from a position on.
    fn split_off(&mut self, at: usize) -> Node<T> {
        fn split<E>(list: &mut Vec<E>, at: usize) -> Vec<E> {
            let upper = list.drain(at..).collect();
            list.shrink_to_fit();
            upper
        }
        match self {
            Node::Leaf(items) => Node::Leaf(split(items, at)),
            Node::Inner(children) => Node::Inner(split(children, at)),
        }
    }
}

/// The position of the child that may have a key.
fn child_of<T: Item>(children: &[Subtree<T>], key: T::Key) -> usize {
    children.partition_point(|child| child.first <= key).saturating_sub(1)
}

impl<T: Item> Subtree<T> {
    /// `None` for an empty node.
    fn of(node: Node<T>) -> Option<Subtree<T>> {
        let (first, len, below) = match &node {
            Node::Leaf(items) => (items.first()?.key(), items.len(), items.iter().map(T::charged_bytes).sum::<usize>()),
            Node::Inner(children) => (
                children.first()?.first,
                children.iter().map(|child| child.len).sum(),
                children.iter().map(|child| child.bytes).sum(),
            ),
        };
        let (earliest, latest) = (node.earliest(0), node.latest(u32::MAX));
        Some(Subtree { first, earliest, latest, len, bytes: node.own_bytes() + below, node: Rc::new(node) })
    }

    fn into_node(self) -> Node<T> {
        Rc::unwrap_or_clone(self.node)
    }

    /// The subtree's two halves, if it has more than `width` items or children. Otherwise itself.
    fn halves(self, width: usize) -> impl Iterator<Item = Subtree<T>> {
        let halves = if self.node.width() > width {
            let mut lower = self.into_node();
            let upper = lower.split_off(lower.width() / 2);
            [Subtree::of(lower), Subtree::of(upper)]
        } else {
            [Some(self), None]
        };
        halves.into_iter().flatten()
    }

    /// As [`Tree::edit`], and returns the item before and after. The subtree may be left empty or too wide.
    fn edit(&mut self, width: usize, key: T::Key, change: impl FnOnce(Option<T>) -> Option<T>) -> [Option<T>; 2] {
        // A copy of a node may have less capacity.
        self.bytes -= self.node.own_bytes();
        let node = Rc::make_mut(&mut self.node);
        let [before, after] = match node {
            Node::Leaf(items) => {
                let edited = edit_leaf(items, key, change);
                let [before, after] = edited.map(|item| item.map_or(0, |item| item.charged_bytes()));
                self.bytes = self.bytes + after - before;
                edited
            }
            Node::Inner(children) => {
                let at = child_of(children, key);
                let child = &mut children[at];
                let (bytes_before, width_before) = (child.bytes, child.node.width());
                let edited = child.edit(width, key, change);
                self.bytes = self.bytes - bytes_before + child.bytes;

                let child_width = child.node.width();
                if child_width > width || child_width < width_before.min(width / 2) {
                    let neighbours = at.saturating_sub(1)..(at + 2).min(children.len());
                    let others = children.len() - neighbours.len();
                    self.bytes -= children[neighbours.clone()].iter().map(|child| child.bytes).sum::<usize>();
                    rebalance(children, at, width);
                    let changed = &children[neighbours.start..][..children.len() - others];
                    self.bytes += changed.iter().map(|child| child.bytes).sum::<usize>();
                }
                edited
            }
        };

        self.bytes += node.own_bytes();
        self.len = self.len + usize::from(after.is_some()) - usize::from(before.is_some());
        if let Some(after) = after {
            self.first = self.first.min(key);
            self.earliest = self.earliest.min(after.deadline());
            self.latest = self.latest.max(after.deadline());
        }
        if before.is_some_and(|before| before.deadline() == self.latest) {
            self.latest = node.latest(self.latest);
        }
        if before.is_some_and(|before| before.deadline() == self.earliest) {
            self.earliest = node.earliest(self.earliest);
        }
        [before, after]
    }

    /// The items below a key, and the others.
    fn divide(self, key: T::Key) -> [Option<Subtree<T>>; 2] {
        match self.into_node() {
            Node::Leaf(mut items) => {
                let upper = items.split_off(items.partition_point(|item| item.key() < key));
                [items, upper].map(|items| Subtree::of(Node::Leaf(items)))
            }
            Node::Inner(mut lower) => {
                let mut upper = lower.split_off(child_of(&lower, key));
                let [below, above] = upper.remove(0).divide(key);
                lower.extend(below);
                upper.splice(..0, above);
                [lower, upper].map(|children| Subtree::of(Node::Inner(children)))
            }
        }
    }

    /// The first key after the first node that has only leaves below it.
    fn slice_end(&self) -> Option<T::Key> {
        let Node::Inner(children) = &*self.node else { return None };
        let is_above_slices = matches!(*children[0].node, Node::Inner(_));
        is_above_slices.then(|| children[0].slice_end().or(children.get(1).map(|next| next.first)))?
    }
}

fn edit_leaf<T: Item>(items: &mut Vec<T>, key: T::Key, change: impl FnOnce(Option<T>) -> Option<T>) -> [Option<T>; 2] {
    let at = items.partition_point(|item| item.key() < key);
    let before = items.get(at).copied().filter(|item| item.key() == key);
    let after = change(before);
    debug_assert!(after.is_none_or(|after| after.key() == key), "an edit keeps the key");
    match (before, after) {
        (Some(_), Some(after)) => items[at] = after,
        (None, Some(after)) => {
            if items.len() == items.capacity() {
                items.reserve_exact(CAPACITY_STEP);
            }
            items.insert(at, after);
        }
        (Some(_), None) => {
            items.remove(at);
            if items.capacity() > items.len() + 2 * CAPACITY_STEP {
                items.shrink_to(items.len() + CAPACITY_STEP);
            }
        }
        (None, None) => {}
    }
    [before, after]
}

/// Splits a child that is too wide, removes an empty one, or merges a narrow one with a narrow neighbour.
fn rebalance<T: Item>(children: &mut Vec<Subtree<T>>, at: usize, width: usize) {
    let own = children[at].node.width();
    if own == 0 || own > width {
        let child = (own > 0).then_some(children.remove(at));
        children.splice(at..at, child.into_iter().flat_map(|child| child.halves(width)));
        return;
    }

    let fits = |other: &usize| children.get(*other).is_some_and(|other| own + other.node.width() <= width * 3 / 4);
    let Some(other) = [at.wrapping_sub(1), at + 1].into_iter().find(fits) else { return };
    let at = at.min(other);
    let merged = match (children.remove(at).into_node(), children.remove(at).into_node()) {
        (Node::Leaf(lower), Node::Leaf(upper)) => Node::Leaf([lower, upper].concat()),
        (Node::Inner(lower), Node::Inner(upper)) => Node::Inner([lower, upper].concat()),
        _ => unreachable!("all leaves have the same depth"),
    };
    children.splice(at..at, Subtree::of(merged));
}

impl<T: Item, const WIDTH: usize> Default for Tree<T, WIDTH> {
    fn default() -> Self {
        Tree(None)
    }
}

impl<T: Item, const WIDTH: usize> Tree<T, WIDTH> {
    /// A tree without the roots that have a single child.
    fn of(mut root: Option<Subtree<T>>) -> Self {
        while let Some(Node::Inner(children)) = root.as_ref().map(|root| &*root.node)
            && let [only] = &children[..]
        {
            root = Some(only.clone());
        }
        Tree(root)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |root| root.len)
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |root| root.bytes)
    }

    pub(super) fn get(&self, key: T::Key) -> Option<T> {
        let mut node = &*self.0.as_ref()?.node;
        loop {
            match node {
                Node::Leaf(items) => return items.binary_search_by_key(&key, T::key).ok().map(|at| items[at]),
                Node::Inner(children) => node = &children[child_of(children, key)].node,
            }
        }
    }

    /// Replaces the item with a key by what `change` returns for it, where `None` is a missing item. Returns the item
    /// that `change` was given.
    pub(super) fn edit(&mut self, key: T::Key, change: impl FnOnce(Option<T>) -> Option<T>) -> Option<T> {
        let Some(root) = &mut self.0 else {
            self.0 = change(None).and_then(|item| Subtree::of(Node::Leaf(vec![item])));
            return None;
        };
        let [before, _] = root.edit(WIDTH, key, change);
        match root.node.width() {
            0 => self.0 = None,
            1 => *self = Tree::of(self.0.take()),
            width if width > WIDTH => {
                self.0 = self.0.take().and_then(|root| Subtree::of(Node::Inner(root.halves(WIDTH).collect())));
            }
            _ => {}
        }
        before
    }

    /// The earliest deadline, or `u32::MAX` if no item has a deadline.
    #[inline]
    pub(super) fn earliest(&self) -> u32 {
        self.0.as_ref().map_or(u32::MAX, |root| root.earliest)
    }

    /// The first item whose deadline is before `time`.
    pub(super) fn first_due(&self, time: u32) -> Option<T> {
        let mut node = &*self.0.as_ref()?.node;
        loop {
            match node {
                Node::Leaf(items) => return items.iter().copied().find(|item| item.deadline() < time),
                Node::Inner(children) => node = &children.iter().find(|child| child.earliest < time)?.node,
            }
        }
    }

    /// The first item whose deadline is after `time`.
    pub(super) fn first_later(&self, time: u32) -> Option<T> {
        let mut node = &*self.0.as_ref().filter(|root| root.latest > time)?.node;
        loop {
            match node {
                Node::Leaf(items) => return items.iter().copied().find(|item| item.deadline() > time),
                Node::Inner(children) => node = &children.iter().find(|child| child.latest > time)?.node,
            }
        }
    }

    /// The items from a key on, ascending.
    pub(super) fn iter_from(&self, from: T::Key) -> impl Iterator<Item = T> {
        let mut path = vec![self.0.as_slice().iter()];
        let leaves = std::iter::from_fn(move || {
            loop {
                match path.last_mut()?.next().map(|subtree| &*subtree.node) {
                    Some(Node::Leaf(items)) => return Some(&items[items.partition_point(|item| item.key() < from)..]),
                    Some(Node::Inner(children)) => path.push(children[child_of(children, from)..].iter()),
                    None => _ = path.pop(),
                }
            }
        });
        leaves.flatten().copied()
    }

    /// The items below a key, and the others. It rebuilds one node of each level.
    pub(super) fn divide(self, key: T::Key) -> [Self; 2] {
        self.0.map_or([None, None], |root| root.divide(key)).map(Tree::of)
    }

    /// Takes out the first items: at least one, and at most `WIDTH` leaves.
    pub(super) fn take_slice(&mut self) -> Self {
        let whole = std::mem::take(self);
        let Some(end) = whole.0.as_ref().and_then(Subtree::slice_end) else { return whole };
        let [slice, rest] = whole.divide(end);
        *self = rest;
        slice
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use dkc_types::prng::Prng;

    type Pair = (u64, u32);
    type Small = Tree<Pair, 6>;

    impl Item for Pair {
        type Key = u64;

        fn key(&self) -> u64 {
            self.0
        }

        fn deadline(&self) -> u32 {
            self.1
        }

        fn charged_bytes(&self) -> usize {
            self.1 as usize
        }
    }

    /// Checks what a subtree says of itself.
    fn check_summary(subtree: &Subtree<Pair>) {
        let exact = Subtree::of((*subtree.node).clone()).expect("no node is empty");
        let below = |subtree: &Subtree<Pair>| subtree.bytes - subtree.node.own_bytes();
        assert_eq!((subtree.len, subtree.earliest, below(subtree)), (exact.len, exact.earliest, below(&exact)));
        assert_eq!(subtree.latest, exact.latest);
        assert!(subtree.first <= exact.first && subtree.node.width() <= 6);
        if let Node::Inner(children) = &*subtree.node {
            children.iter().for_each(check_summary);
        }
    }

    fn check(tree: &Small, model: &BTreeMap<u64, u32>, prng: &mut Prng) {
        tree.0.iter().for_each(check_summary);
        let (from, time) = (prng.below(600), prng.below(50) as u32);
        let pairs = |from| model.range(from..).map(|(key, deadline)| (*key, *deadline));
        assert!(tree.iter_from(0).eq(pairs(0)) && tree.iter_from(from).eq(pairs(from)));
        assert!(pairs(0).all(|pair| tree.get(pair.0) == Some(pair)));
        assert_eq!(tree.first_due(time), pairs(0).find(|(_, deadline)| *deadline < time));
        assert_eq!(tree.first_later(time), pairs(0).find(|(_, deadline)| *deadline > time));
    }

    #[test]
    fn a_tree_and_its_clones_agree_with_a_map_through_growth_divisions_and_shrinking() {
        for seed in 0..8 {
            let mut prng = Prng::new(seed);
            let (mut tree, mut model) = (Small::default(), BTreeMap::new());
            let mut earlier = (tree.clone(), model.clone());
            for step in 0..6_000 {
                let key = prng.below(600);
                let grows = step / 1_500 % 2 == 0;
                let new = prng.chance(if grows { 9 } else { 1 }, 10).then(|| prng.below(50) as u32);
                let before = new.map_or(model.remove(&key), |_| None).or(model.get(&key).copied());
                model.extend(new.map(|deadline| (key, deadline)));
                let edited = tree.edit(key, |_| new.map(|deadline| (key, deadline)));
                assert!(new.is_some() || edited.map(|pair| pair.1) == before);

                if step % 97 == 0 {
                    check(&tree, &model, &mut prng);
                    check(&earlier.0, &earlier.1, &mut prng);
                    earlier = (tree.clone(), model.clone());
                }
                if step % 1_100 == 0 {
                    let upper_model = model.split_off(&key);
                    let mut halves: Vec<_> = tree.divide(key).into_iter().zip([model, upper_model]).collect();
                    halves.iter().for_each(|(half, model)| check(half, model, &mut prng));
                    (tree, model) = halves.swap_remove(prng.below(2) as usize);
                }
            }
        }
    }

    #[test]
    fn slices_are_small_and_cover_the_tree_in_order() {
        let mut tree = Small::default();
        (0..1_000).for_each(|key| _ = tree.edit(key * 7 % 1_000, |_| Some((key * 7 % 1_000, 0))));
        let mut keys = Vec::new();
        while tree.len() > 0 {
            let slice = tree.take_slice();
            assert!((1..=36).contains(&slice.len()));
            keys.extend(slice.iter_from(0).map(|pair| pair.0));
        }
        assert!(keys.into_iter().eq(0..1_000));
    }
}
