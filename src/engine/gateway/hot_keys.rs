//! Samples the keys of requests while an admin asks for it, and finds the most requested ones.
//!
//! ```text
//! a request ─► KeySampler: picks one key in `stride` ─► Sketch ─► NodeSampling: adds up the sketches for a reply
//!              one for each gateway                     the same  one for the node; says whether sampling is on
//! ```
//!
//! While sampling is off, a request only reads a number that no core writes. While it is on, the stride follows the
//! load, so that a gateway picks a few thousand keys a second. Each picked key counts for `stride` requests.
//!
//! The sketch is Space-Saving (Metwally, Agrawal, El Abbadi 2005). It keeps each key that has more than one in
//! [`SKETCH_KEYS`] of its gateway's requests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dkc_types::ids::{KeyHash, Micros, NamespaceId};
use dkc_types::limits::HOT_KEYS_MAX;
use dkc_types::prng::Prng;
use dkc_wire::calls::hot_keys::{HotKey, HotKeyList};
use dkc_wire::client::Keys;

/// Number of keys in the sketch of a gateway.
const SKETCH_KEYS: usize = 256;
/// The stride halves with each interval of this length.
const INTERVAL_MICROS: u64 = 100_000;
/// The stride doubles after this number of picked keys. So that is the usual number in an interval.
const PICKS_PER_STRIDE: u32 = 512;
/// No gateway gets enough keys for a longer stride.
const STRIDE_MAX: u64 = 1 << 32;
/// With a stride above 1, a key that was picked less often may just have been lucky.
const PICKS_MIN: u64 = 4;
/// How long a sample can be read after its end.
const KEPT_MICROS: u64 = 30_000_000;

/// The sampling of one node. Its gateways share it.
#[derive(Default)]
pub(super) struct NodeSampling {
    /// When sampling ends, or has ended. 0 if there is no sample. It is written only with the lock of `window`.
    until: AtomicU64,
    window: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    began: Micros,
    /// One for each gateway. Only a call competes with the gateway for the lock.
    sketches: Vec<Arc<Mutex<Sketch>>>,
}

/// It shows no keys.
impl fmt::Debug for NodeSampling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSampling").field("until", &self.until).finish_non_exhaustive()
    }
}

impl NodeSampling {
    /// Begins a new sample. It does not end before the one that another admin waits for.
    pub(super) fn begin(&self, now: Micros, micros: u64) {
        let mut window = lock(&self.window);
        window.clear();
        window.began = now;
        self.until.fetch_max(now.plus(micros).0, Ordering::Relaxed);
    }

    /// The most requested keys so far. `describe` may leave some out.
    pub(super) fn read(
        &self,
        now: Micros,
        describe: impl Fn(NamespaceId, Vec<u8>, u64) -> Option<HotKey>,
    ) -> HotKeyList {
        let window = lock(&self.window);
        let window_micros = now.0.min(self.until.load(Ordering::Relaxed)).saturating_sub(window.began.0);

        // Clients may send one key to several gateways.
        let mut merged = BTreeMap::<(NamespaceId, Vec<u8>), Tally>::new();
        for sketch in &window.sketches {
            for entry in &lock(sketch).entries {
                let sum = merged.entry((entry.namespace, entry.key.clone())).or_default();
                sum.picks += entry.tally.picks;
                sum.requests += entry.tally.requests;
            }
        }

        let mut ranked: Vec<_> = merged.into_iter().filter(|(_, tally)| tally.is_reliable()).collect();
        ranked.sort_by_key(|(_, tally)| Reverse(tally.requests));
        let keys = ranked.into_iter().filter_map(|((namespace, key), tally)| describe(namespace, key, tally.requests));
        HotKeyList::new(window_micros, keys.take(HOT_KEYS_MAX).collect())
    }

    /// Drops a sample that nobody waits for, unless another gateway has just begun a new one.
    fn forget_if_old(&self, now: Micros) {
        let window = lock(&self.window);
        if self.until.load(Ordering::Relaxed) + KEPT_MICROS <= now.0 {
            self.until.store(0, Ordering::Relaxed);
            window.clear();
        }
    }
}

impl Window {
    fn clear(&self) {
        self.sketches.iter().for_each(|sketch| *lock(sketch) = Sketch::default());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Picks keys from the requests of one gateway.
pub(super) struct KeySampler {
    node: Arc<NodeSampling>,
    sketch: Arc<Mutex<Sketch>>,
    prng: Prng,
    /// One in this number of keys is picked. A power of two.
    stride: u64,
    /// Number of keys before the next pick.
    gap: u64,
    /// Picks since the stride last doubled.
    picks: u32,
    /// The number of the present interval.
    interval: u64,
}

impl KeySampler {
    pub(super) fn new(node: Arc<NodeSampling>, seed: u64) -> KeySampler {
        let sketch = Arc::default();
        lock(&node.window).sketches.push(Arc::clone(&sketch));
        KeySampler { node, sketch, prng: Prng::new(seed), stride: 1, gap: 0, picks: 0, interval: 0 }
    }

    pub(super) fn node(&self) -> &NodeSampling {
        &self.node
    }

    /// Whether the node samples, or still keeps a sample.
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.node.until.load(Ordering::Relaxed) != 0
    }

    /// Lets the time pass. Returns whether the node still samples.
    pub(super) fn advance(&mut self, now: Micros) -> bool {
        let until = self.node.until.load(Ordering::Relaxed);
        if until + KEPT_MICROS <= now.0 {
            self.node.forget_if_old(now);
        }

        let passed = (now.0 / INTERVAL_MICROS).saturating_sub(self.interval);
        if passed > 0 {
            self.interval += passed;
            self.stride = (self.stride >> passed.min(STRIDE_MAX.ilog2().into())).max(1);
            self.gap = self.draw_gap();
        }
        now.0 < until
    }

    /// Picks from the keys of a request. `is_allowed` is called only if there is a pick.
    pub(super) fn sample(&mut self, namespace: NamespaceId, keys: &Keys<'_>, is_allowed: impl FnOnce() -> bool) {
        let count = keys.len() as u64;
        if self.gap < count && !is_allowed() {
            // Otherwise the next request would get this pick on top of its own chance.
            self.gap = self.draw_gap();
            return;
        }
        while self.gap < count {
            lock(&self.sketch).add(namespace, keys.key(self.gap as usize), self.stride);
            self.picks += 1;
            if self.picks == PICKS_PER_STRIDE {
                self.picks = 0;
                self.stride = (self.stride * 2).min(STRIDE_MAX);
            }
            self.gap += 1 + self.draw_gap();
        }
        self.gap -= count;
    }

    /// A geometric gap gives each key the same chance, whatever the order of the keys, and whenever the stride changes.
    fn draw_gap(&mut self) -> u64 {
        if self.stride == 1 {
            return 0;
        }
        let uniform = ((self.prng.bits() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        (uniform.ln() / (-1.0 / self.stride as f64).ln_1p()) as u64
    }
}

/// The keys that one gateway has picked most often.
#[derive(Default)]
struct Sketch {
    /// For each entry: the hash of its key, and how often that key was requested at most. Searches read only this.
    slots: Vec<(KeyHash, u64)>,
    entries: Vec<Entry>,
}

struct Entry {
    namespace: NamespaceId,
    key: Vec<u8>,
    /// Since the key has entered the sketch.
    tally: Tally,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    picks: u64,
    /// The sum of the strides of these picks.
    requests: u64,
}

impl Tally {
    fn is_reliable(self) -> bool {
        self.picks >= PICKS_MIN || self.picks == self.requests
    }
}

impl Sketch {
    fn add(&mut self, namespace: NamespaceId, key: &[u8], requests: u64) {
        let hash = KeyHash::of(namespace.0.into(), key);
        let is_it = |(slot, entry): (&(KeyHash, u64), &Entry)| {
            slot.0 == hash && entry.namespace == namespace && entry.key == key
        };
        let found = self.slots.iter().zip(&self.entries).position(is_it);
        let at =
            found.unwrap_or_else(|| self.insert(hash, Entry { namespace, key: key.to_vec(), tally: Tally::default() }));
        self.slots[at].1 += requests;
        self.entries[at].tally.picks += 1;
        self.entries[at].tally.requests += requests;
    }

    /// In a full sketch, a new key takes the place and the bound of the least requested one. Returns its position.
    fn insert(&mut self, hash: KeyHash, entry: Entry) -> usize {
        if self.slots.len() < SKETCH_KEYS {
            self.slots.push((hash, 0));
            self.entries.push(entry);
            return self.slots.len() - 1;
        }
        let least = (0..SKETCH_KEYS).min_by_key(|at| self.slots[*at].1).unwrap_or(0);
        self.slots[least].0 = hash;
        self.entries[least] = entry;
        least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For a second, each millisecond has a batch of 1,000 new keys, in which each 16th key is the hot one.
    #[test]
    fn a_million_keys_a_second_take_bounded_work_and_memory_and_give_the_right_rate() {
        let mut sampler = KeySampler::new(Arc::default(), 1);
        sampler.node().begin(Micros(0), 1_000_000);
        let ends: Vec<[u8; 4]> = (1..=1_000u32).map(|count| (4 * count).to_le_bytes()).collect();
        for millis in 0..1_000u32 {
            let numbers = (1_000 * millis..).take(1_000).map(|number| if number % 16 == 5 { u32::MAX } else { number });
            let bytes: Vec<u8> = numbers.flat_map(u32::to_le_bytes).collect();
            assert!(sampler.advance(Micros(u64::from(millis) * 1_000)));
            sampler.sample(NamespaceId::DEFAULT, &Keys::new(&bytes, &ends, 1_000).expect("valid"), || true);
        }

        // The stride has doubled nine times more than its size shows, once for each interval that has ended.
        let picks = (sampler.stride.ilog2() + 9) * PICKS_PER_STRIDE + sampler.picks;
        assert!(picks < 10_000, "{picks}");
        assert_eq!(lock(&sampler.sketch).entries.len(), SKETCH_KEYS);

        let describe = |_, key, requests| Some(HotKey::new(None, key, dkc_types::ids::ShardId(0), requests));
        let list = sampler.node().read(Micros(2_000_000), describe);
        assert_eq!((list.window_micros, list.keys.len()), (1_000_000, 1), "no key is listed by luck");
        assert!((53_000..72_000).contains(&list.keys[0].requests), "62,500 were sent: {list:?}");
    }
}
