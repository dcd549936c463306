//! The places for client connections, which all stores of a node share.
//!
//! Each socket of a client holds a [`Place`] until it is closed: also while it lingers, and while it moves to another
//! store. So clients never use more file descriptors than they were given.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The node is nearly full if less than this fraction of its places is free.
const NEARLY_FULL_DIVISOR: usize = 8;

/// A limited number of places. The counts guard no other memory, so they need no ordering.
#[derive(Debug, Default)]
struct Pool {
    taken: AtomicUsize,
    max: AtomicUsize,
}

impl Pool {
    fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Returns false if `change` declines.
    fn update(&self, change: impl FnMut(usize) -> Option<usize>) -> bool {
        self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, change).is_ok()
    }

    fn take(&self) -> bool {
        self.update(|taken| (taken < self.max()).then_some(taken + 1))
    }
}

/// The places of a node.
#[derive(Debug)]
pub struct ClientPlaces {
    stores: usize,
    served: Pool,
    /// For connections that are only told why they are closed.
    refused: Pool,
}

/// The right to one socket. Dropping it frees the place.
#[derive(Debug)]
pub struct Place {
    places: Arc<ClientPlaces>,
    is_served: bool,
}

impl ClientPlaces {
    /// No places yet, for a node with this many stores.
    #[must_use]
    pub fn new(stores: u16) -> Arc<ClientPlaces> {
        Arc::new(ClientPlaces { stores: stores.into(), served: Pool::default(), refused: Pool::default() })
    }

    /// Sets the numbers of places. If more are taken, the stores close connections.
    pub fn resize(&self, served: usize, refused: usize) {
        self.served.max.store(served, Ordering::Relaxed);
        self.refused.max.store(refused, Ordering::Relaxed);
    }

    /// A place for a connection that is served, if one is free.
    pub(in crate::runtime) fn take_served(self: &Arc<Self>) -> Option<Place> {
        self.served.take().then(|| Place { places: self.clone(), is_served: true })
    }

    /// A place for a connection that is refused, if one is free.
    pub(in crate::runtime) fn take_refused(self: &Arc<Self>) -> Option<Place> {
        self.refused.take().then(|| Place { places: self.clone(), is_served: false })
    }

    /// Whether more than half of the places for refused connections are taken.
    pub(in crate::runtime) fn is_reserve_low(&self) -> bool {
        self.refused.taken() > self.refused.max() / 2
    }

    /// Whether no place is free.
    pub(in crate::runtime) fn is_full(&self) -> bool {
        self.served.taken() >= self.served.max()
    }

    /// How many connections are served.
    pub(in crate::runtime) fn served(&self) -> usize {
        self.served.taken()
    }

    /// How many places of both kinds are taken.
    #[cfg(test)]
    pub(in crate::runtime) fn taken(&self) -> usize {
        self.served.taken() + self.refused.taken()
    }

    /// How many connections may be served.
    pub(in crate::runtime) fn served_max(&self) -> usize {
        self.served.max()
    }

    /// Whether a store with this many silent connections should close old ones before it accepts another.
    ///
    /// A store can close only its own connections. So it begins before the node is full: otherwise silent connections
    /// at one port would lock clients out of all others.
    pub(in crate::runtime) fn should_evict(&self, silent: usize) -> bool {
        let max = self.served.max();
        let reserve = max / NEARLY_FULL_DIVISOR;
        self.served.taken() + reserve >= max && silent > reserve / 2 / self.stores
    }

    /// Whether more connections are served than there are places.
    pub(in crate::runtime) fn is_overfull(&self) -> bool {
        self.served.taken() > self.served.max()
    }
}

impl Place {
    pub(in crate::runtime) fn is_served(&self) -> bool {
        self.is_served
    }

    /// Makes it the place of a refused connection, if the node serves too many. Returns whether it did.
    pub(in crate::runtime) fn revoke(&mut self) -> bool {
        let ClientPlaces { served, refused, .. } = &*self.places;
        let is_revoked = self.is_served && served.update(|taken| (taken > served.max()).then(|| taken - 1));
        if is_revoked {
            refused.taken.fetch_add(1, Ordering::Relaxed);
            self.is_served = false;
        }
        is_revoked
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let pool = if self.is_served { &self.places.served } else { &self.places.refused };
        pool.taken.fetch_sub(1, Ordering::Relaxed);
    }
}
