//! Who owns symbol tables: the store. All its hash tables of one namespace share them, across shards and periods.
//!
//! So compression does not depend on how a namespace is divided. Namespaces share nothing, because symbols are
//! fragments of keys: they go with their namespace, and have no effect that a client of another namespace could
//! measure.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use super::{Sizes, Symbols, Training};

/// The symbol tables of a store. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SymbolStore(Rc<StoreState>);

#[derive(Default)]
struct StoreState {
    /// By routing seed, which identifies a namespace.
    namespaces: RefCell<BTreeMap<u64, Weak<NamespaceSymbols>>>,
    /// Number of symbol tables in all of them.
    tables: Cell<usize>,
    /// Size of the trainings that are under way.
    training_bytes: Cell<usize>,
}

impl SymbolStore {
    /// The symbol tables of the namespace with this routing seed.
    pub(super) fn of_namespace(&self, routing_seed: u64) -> Rc<NamespaceSymbols> {
        let mut namespaces = self.0.namespaces.borrow_mut();
        let slot = namespaces.entry(routing_seed).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let new = Rc::new(NamespaceSymbols {
                store: Rc::clone(&self.0),
                routing_seed,
                tables: RefCell::default(),
                newest: RefCell::default(),
                reviews: RefCell::default(),
            });
            *slot = Rc::downgrade(&new);
            new
        })
    }

    /// Size of all symbol tables, and of those in training.
    pub(crate) fn bytes(&self) -> usize {
        self.0.tables.get() * size_of::<Symbols>() + self.0.training_bytes.get()
    }
}

/// The symbol tables of a namespace in one store. It lives as long as a hash table of the namespace does.
pub(super) struct NamespaceSymbols {
    store: Rc<StoreState>,
    routing_seed: u64,
    /// The newest symbol table, and all that pages use.
    tables: RefCell<BTreeSet<Rc<Symbols>>>,
    /// The symbol table that pages take; `None` if they stay plain.
    newest: RefCell<Option<Rc<Symbols>>>,
    pub(super) reviews: RefCell<Reviews>,
}

/// What decides when the symbols of a namespace are reviewed and trained.
#[derive(Default)]
pub(super) struct Reviews {
    /// Keys that were inserted before the last review.
    pub(super) reviewed_keys: u64,
    /// Keys that were inserted since.
    pub(super) new_keys: u64,
    /// Their size.
    pub(super) new_bytes: usize,
    /// The value of `reviewed_keys` at the last training; 0 before the first.
    pub(super) trained_at: u64,
    /// What the newest symbol table made of the sample of the last training.
    pub(super) expected: Sizes,
    /// The training that runs in steps.
    pub(super) training: Option<Box<HeldTraining>>,
}

/// A training between its steps. It counts as memory of the store.
pub(super) struct HeldTraining {
    store: Rc<StoreState>,
    pub(super) training: Training,
}

impl Drop for HeldTraining {
    fn drop(&mut self) {
        self.store.training_bytes.update(|bytes| bytes - self.training.memory_bytes());
    }
}

impl NamespaceSymbols {
    pub(super) fn hold(&self, training: Training) -> Box<HeldTraining> {
        self.store.training_bytes.update(|bytes| bytes + training.memory_bytes());
        Box::new(HeldTraining { store: Rc::clone(&self.store), training })
    }

    pub(super) fn newest(&self) -> Option<Rc<Symbols>> {
        self.newest.borrow().clone()
    }

    /// Replaces the newest symbol table by a result of [`NamespaceSymbols::intern`].
    pub(super) fn set_newest(&self, symbols: Option<Rc<Symbols>>) {
        let former = self.newest.replace(symbols);
        self.release(former);
    }

    /// Interns a symbol table: equal tables share one copy.
    pub(super) fn intern(&self, symbols: &Symbols) -> Rc<Symbols> {
        let mut tables = self.tables.borrow_mut();
        tables.get(symbols).cloned().unwrap_or_else(|| {
            let new = Rc::new(symbols.clone());
            tables.insert(Rc::clone(&new));
            self.store.tables.update(|count| count + 1);
            new
        })
    }

    /// Gives up a reference to a symbol table, and frees the table if it has no other user.
    pub(super) fn release(&self, symbols: Option<Rc<Symbols>>) {
        // The second reference is in the set.
        if let Some(symbols) = symbols.filter(|symbols| Rc::strong_count(symbols) == 2) {
            self.tables.borrow_mut().remove(&symbols);
            self.store.tables.update(|count| count - 1);
        }
    }

    /// Checks the set against the symbol tables that some pages use, and panics if it is wrong.
    pub(super) fn invariants<'a>(&self, mut used: impl Iterator<Item = &'a Rc<Symbols>>) {
        let tables = self.tables.borrow();
        assert!(used.all(|used| tables.get(used).is_some_and(|own| Rc::ptr_eq(own, used))), "symbol tables are shared");
        assert!(tables.iter().all(|symbols| Rc::strong_count(symbols) > 1), "unused symbol tables are freed");
    }
}

impl Drop for NamespaceSymbols {
    fn drop(&mut self) {
        let freed = self.tables.get_mut().len();
        self.store.tables.update(|count| count - freed);
        self.store.namespaces.borrow_mut().remove(&self.routing_seed);
    }
}
