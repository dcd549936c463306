//! Finds the rows at a range of positions, when each shard knows only the positions of its own rows.
//!
//! The last step reads a *window* of consecutive rows from every shard. Each reply says how many of the shard's rows
//! precede its window, so the merged windows prove by themselves which positions they cover. All earlier steps only
//! guess where the windows should be. A wrong guess is a *miss*: it costs another attempt, and never a wrong result.
//!
//! Keys are hashed, so every shard has about its share of any stretch of the ranking, give or take the square root. Near
//! the top or the bottom, that guess is good enough. Elsewhere a *probe* first reads one row near the range from one
//! shard, and asks the others how many of their rows precede it. That gives a *cut*, from which the guess is short:
//!
//! ```text
//!            top                          cut   range          bottom
//! shard 1     ├────────────────────────────●──[──═══──]───────────┤
//! shard 2     ├──────────────────────────┼──[──══──]────────────┤
//! shard 3     ├─────────────────────────────┼──[──════──]──────────┤
//! ```
//!
//! A client can choose keys so that the shards are uneven. So later attempts assume nothing, and probe until the cuts
//! alone make the windows small. Every other such probe halves the largest stretch. Writes can move the rows between
//! two steps, so the windows also grow with each miss.

use std::ops::Range;

use dkc_cluster::PresentShard;
use dkc_mutant::mutant;
use dkc_types::ids::ShardId;
use dkc_types::limits::RANK_ROWS_MAX;
use dkc_types::ranking::{Anchor, RankQuery, RankWindow, TieOrder};
use dkc_wire::calls::rows::RowList;

/// The first attempts trust the hash function. The second one doubles the margins.
const TRUSTING_ATTEMPTS: u32 = 2;
const ATTEMPTS_MAX: u32 = 8;
/// Probes of one attempt. Far fewer suffice unless the shards are uneven.
const PROBES_MAX: u32 = 256;
/// The first probes of an attempt all aim at the range itself.
const AIMED_PROBES: u32 = 3;
/// Instead of another probe, a window may have this many spare rows for each standard deviation of the margin.
const SPARE_ROWS: u64 = 32;
/// With many shards, the windows together may exceed the range by this many rows, or by a quarter of
/// their spare rows if that is more.
const SPARE_ROWS_MAX: u64 = 4_096;
/// The most rows that all windows together add at each end for concurrent writes.
const SLACK_ROWS_MAX: u64 = 2_048;
/// Until the sizes of the shards are known, each is assumed to have a key for every 2^20 of its hashes.
const ASSUMED_SIZE_SHIFT: u32 = 20;

/// The reads of one step.
pub(super) type Queries = Vec<(ShardId, RankQuery)>;

/// A count and its key.
type Row<'a> = (i64, &'a [u8]);

/// What follows a step.
#[derive(Debug)]
pub(super) enum Progress {
    Ask(Queries),
    Found(RowList),
    /// The rows moved faster than they could be found.
    GaveUp,
}

/// A place in the ranking: how many rows precede it in each shard.
struct Cut(Vec<u64>);

impl Cut {
    fn position(&self) -> u64 {
        self.0.iter().fold(0, |sum, rows| sum.saturating_add(*rows))
    }
}

/// The reads that are under way.
enum Step {
    Sizes,
    /// Reads a row for a new cut, which will be at this place in `cuts`.
    Pivot(usize),
    /// Asks the other shards about that row. Has the reply of its own shard.
    Cut(usize, (ShardId, RankWindow)),
    Windows,
}

/// The search for one range.
pub(super) struct Selection {
    ties: TieOrder,
    /// As in `WantedRows::Range`.
    start: i64,
    rows: u32,
    /// `GatewayConfig::top_margin`: the margin of a guess, in standard deviations.
    margin: u64,
    /// The shards when this attempt began.
    shards: Vec<ShardId>,
    /// From the top to the bottom, both included. No shard has fewer rows before a later cut.
    cuts: Vec<Cut>,
    step: Step,
    misses: u32,
    probes: u32,
}

impl Selection {
    pub(super) fn new(ties: TieOrder, start: i64, rows: u32, margin: usize) -> Selection {
        Selection {
            ties,
            start,
            rows,
            margin: margin as u64,
            shards: Vec::new(),
            cuts: Vec::new(),
            step: Step::Sizes,
            misses: 0,
            probes: 0,
        }
    }

    /// Begins an attempt, and returns its first reads.
    pub(super) fn begin(&mut self, map: &[PresentShard]) -> Queries {
        let ends = map.iter().skip(1).map(|next| next.start.0).chain([u64::MAX]);
        let sizes = map.iter().zip(ends).map(|(shard, end)| (end - shard.start.0) >> ASSUMED_SIZE_SHIFT);
        self.cuts = vec![Cut(vec![0; map.len()]), Cut(sizes.collect())];
        self.shards = map.iter().map(|present| present.shard).collect();
        self.probes = 0;
        if self.start < 0 || self.misses > 0 { self.read_sizes() } else { self.plan() }
    }

    /// Whether the reads that are under way can end the search. The others only prepare them.
    pub(super) fn reads_windows(&self) -> bool {
        matches!(self.step, Step::Windows)
    }

    /// Takes the replies to all reads of a step.
    pub(super) fn advance(&mut self, map: &[PresentShard], replies: &[(ShardId, RankWindow)]) -> Progress {
        let queries = match std::mem::replace(&mut self.step, Step::Sizes) {
            Step::Windows => match self.cut_out(replies) {
                Some(rows) => return Progress::Found(rows),
                None => None,
            },
            // A shard was split, so the cuts are useless.
            _ if map.len() != self.shards.len() => return Progress::Ask(self.begin(map)),
            _ if self.probes == PROBES_MAX => None,
            Step::Sizes => self.in_order(replies.iter()).map(|windows| {
                self.set_sizes(&windows);
                self.plan()
            }),
            Step::Pivot(place) => replies.first().map(|pivot| self.ask_about(place, pivot)),
            Step::Cut(place, pivot) => self.in_order(replies.iter().chain([&pivot])).map(|windows| {
                self.set_sizes(&windows);
                self.add_cut(place, &windows);
                self.plan()
            }),
        };

        let Some(queries) = queries else {
            self.misses += 1;
            return if self.misses == ATTEMPTS_MAX { Progress::GaveUp } else { Progress::Ask(self.begin(map)) };
        };
        Progress::Ask(queries)
    }

    /// The replies in the order of `shards`. `None` unless they are from exactly those.
    fn in_order<'a>(&self, replies: impl Iterator<Item = &'a (ShardId, RankWindow)>) -> Option<Vec<&'a RankWindow>> {
        let mut replies: Vec<_> = replies.collect();
        replies.sort_unstable_by_key(|(shard, _)| *shard);
        let of = |shard: &ShardId| Some(&replies[replies.binary_search_by_key(shard, |(shard, _)| *shard).ok()?].1);
        self.shards.iter().map(of).collect()
    }

    fn query(&self, anchor: Anchor, after: u64) -> RankQuery {
        RankQuery { anchor, ties: self.ties, after: after.min(RANK_ROWS_MAX as u64) as u32 }
    }

    fn read_sizes(&mut self) -> Queries {
        self.step = Step::Sizes;
        self.shards.iter().map(|shard| (*shard, self.query(Anchor::Offset(0), 0))).collect()
    }

    /// Asks the other shards how many rows precede the pivot.
    fn ask_about(&mut self, place: usize, pivot: &(ShardId, RankWindow)) -> Queries {
        let (own, window) = pivot;
        // The shard is smaller than was assumed.
        let Some((key, &count)) = window.keys.iter().zip(&window.counts).next() else { return self.read_sizes() };
        self.step = Step::Cut(place, pivot.clone());
        let others = self.shards.iter().filter(|shard| *shard != own);
        others.map(|shard| (*shard, self.query(Anchor::Pair(count, key.to_vec()), 0))).collect()
    }

    /// Moves the bottom, and any cut that is now below it.
    fn set_sizes(&mut self, windows: &[&RankWindow]) {
        let bottom = self.cuts.len() - 1;
        self.cuts[bottom] = Cut(windows.iter().map(|window| window.total).collect());
        for cut in &mut self.cuts {
            cut.0.iter_mut().zip(windows).for_each(|(rows, window)| *rows = window.total.min(*rows));
        }
    }

    /// Writes may have moved the pivot past its neighbours, so the cut is kept between them.
    fn add_cut(&mut self, place: usize, windows: &[&RankWindow]) {
        let bounds = self.cuts[place - 1].0.iter().zip(&self.cuts[place].0);
        let cut = bounds.zip(windows).map(|((above, below), window)| window.preceding.clamp(*above, *below));
        self.cuts.insert(place, Cut(cut.collect()));
    }

    /// The positions of the range in a table of this size.
    fn positions(&self, total: u64) -> Range<u64> {
        let distance = self.start.unsigned_abs();
        let first = if self.start < 0 { total.saturating_sub(distance) } else { distance.min(total) };
        first..first.saturating_add(self.rows.into()).min(total)
    }

    /// Reads the windows if they are small enough. Otherwise probes at the end of the range that is less certain.
    fn plan(&mut self) -> Queries {
        let positions = self.positions(self.cuts[self.cuts.len() - 1].position());
        let [first, end] = [positions.start, positions.end].map(|position| self.guess(position));

        // Each window needs a row on either side of the range, to prove that the shard has no other row within it.
        let shards = self.shards.len() as u64;
        let slack = (1 << (3 * self.misses)).min(SLACK_ROWS_MAX / shards.max(2)).max(1);
        let window = |(first, end): (&Range<u64>, &Range<u64>)| {
            first.start.saturating_sub(slack)..end.end.max(first.end).saturating_add(slack)
        };
        let windows: Vec<_> = first.shards.iter().zip(&end.shards).map(window).collect();

        let spare = SPARE_ROWS * self.margin * shards;
        let spare = spare.min(SPARE_ROWS_MAX).max(spare / 4);
        let rows_max = u64::from(self.rows) * 3 / 2 + spare + 2 * slack * shards;
        let is_small =
            length(&windows) <= rows_max && windows.iter().all(|rows| rows.end - rows.start <= RANK_ROWS_MAX as u64);
        let uncertain = if length(&first.shards) >= length(&end.shards) { &first } else { &end };
        if !is_small && let Some(probe) = self.probe(uncertain) {
            return vec![probe];
        }

        self.step = Step::Windows;
        let read = |rows: Range<u64>| self.query(Anchor::Offset(rows.start), rows.end - rows.start);
        self.shards.iter().copied().zip(windows.into_iter().map(read)).collect()
    }

    /// Where a position of the table probably is in each shard.
    fn guess(&self, position: u64) -> Guess {
        let place = self.cuts.partition_point(|cut| cut.position() <= position).clamp(1, self.cuts.len() - 1);
        let (upper, lower) = (&self.cuts[place - 1], &self.cuts[place]);
        let (above, below) = (position.saturating_sub(upper.position()), lower.position().saturating_sub(position));
        let between = u128::from(above) + u128::from(below);

        let in_shard = |(&upper, &lower): (&u64, &u64)| {
            let share = |rows: u64| (u128::from(rows) * u128::from(lower - upper) / between.max(1)) as u64;
            // At the extremes, all rows between the position and a cut are in this shard, or none is.
            let least = upper.max(lower.saturating_sub(below));
            let most = lower.min(upper.saturating_add(above)).max(least);
            if self.misses >= TRUSTING_ATTEMPTS {
                return least..most;
            }
            let expected = upper.saturating_add(share(above)).clamp(least, most);
            let margin = (self.margin << self.misses) * (2 * share(above.min(below)).isqrt() + 3) / 2;
            least.max(expected.saturating_sub(margin))..most.min(expected.saturating_add(margin))
        };
        let fraction = (above, between);
        Guess { place, fraction, shards: upper.0.iter().zip(&lower.0).map(in_shard).collect() }
    }

    /// The read of a pivot between the cuts around a guess, from the shard that has the most rows there. `None` if no
    /// row would divide them.
    fn probe(&mut self, guess: &Guess) -> Option<(ShardId, RankQuery)> {
        let stretches = self.cuts[guess.place - 1].0.iter().zip(&self.cuts[guess.place].0);
        let stretches =
            self.shards.iter().zip(stretches).map(|(shard, (upper, lower))| (lower - upper, *upper, *shard));
        let (rows, upper, shard) = stretches.max().filter(|(rows, ..)| *rows > 1)?;

        let is_aimed = self.probes < AIMED_PROBES || self.probes.is_multiple_of(2);
        let (above, between) = if is_aimed { guess.fraction } else { (1, 2) };
        let offset = (u128::from(rows) * u128::from(above) / between.max(1)) as u64;
        self.probes += 1;
        self.step = Step::Pivot(guess.place);
        Some((shard, self.query(Anchor::Offset(upper + offset.clamp(1, rows - 1)), 1)))
    }

    /// The rows of the range, if the windows prove them.
    fn cut_out(&self, windows: &[(ShardId, RankWindow)]) -> Option<RowList> {
        let windows = || windows.iter().map(|(_, window)| window);
        let total = windows().fold(0, |sum: u64, window| sum.saturating_add(window.total));
        let skipped = windows().fold(0, |sum: u64, window| sum.saturating_add(window.preceding));
        let positions = self.positions(total);
        let mut list = RowList { preceding: positions.start, total, ..RowList::default() };
        if positions.is_empty() {
            return Some(list);
        }

        let mut read = Vec::with_capacity(windows().map(|window| window.counts.len()).sum());
        windows().for_each(|window| read.extend(rows_of(window)));
        let first = usize::try_from(positions.start.checked_sub(skipped)?).ok()?;
        let rows = self.slice(&mut read, first..first.checked_add((positions.end - positions.start) as usize)?)?;

        // Rows that a shard has left out must be outside the range, on the side on which they were counted.
        let is_in_order = |one: (i64, &[u8]), other: (i64, &[u8])| self.ties.compare(one, other).is_le();
        let surrounds_range = |window: &RankWindow| {
            let length = window.counts.len();
            let row = |place: usize| (window.counts[place], window.keys.key(place));
            let begins_in_time = window.preceding == 0
                || (length > 0 && is_in_order(row(0), rows[0]))
                || mutant!("range-trusts-the-start-of-a-window");
            let ends_in_time = window.preceding.saturating_add(length as u64) >= window.total
                || (length > 0 && is_in_order(rows[rows.len() - 1], row(length - 1)))
                || mutant!("range-trusts-the-end-of-a-window");
            begins_in_time && ends_in_time
        };
        if !windows().all(surrounds_range) {
            return None;
        }

        for (count, key) in rows {
            list.keys.push(key);
            list.counts.push(*count);
        }
        Some(list)
    }

    /// The rows that would be at these places if all were sorted. `None` if there are too few.
    fn slice<'a, 'b>(&self, rows: &'a mut [Row<'b>], places: Range<usize>) -> Option<&'a [Row<'b>]> {
        let order = |one: &Row<'b>, other: &Row<'b>| self.ties.compare(*one, *other);
        rows.get(places.clone())?;
        if 2 * places.len() < rows.len() {
            rows.select_nth_unstable_by(places.end - 1, order);
            rows[..places.end].select_nth_unstable_by(places.start, order);
            rows[places.clone()].sort_unstable_by(order);
        } else {
            // The stable sort finds the sorted windows, and only merges them.
            rows.sort_by(order);
        }
        Some(&rows[places])
    }
}

/// Where a position of the table probably is in each shard.
struct Guess {
    /// The place in `cuts` of the next cut below it.
    place: usize,
    /// How far it is along the way from the cut above to that one, as a numerator and a denominator.
    fraction: (u64, u128),
    /// For each shard, the least and the greatest number of rows that precede it.
    shards: Vec<Range<u64>>,
}

fn length(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().fold(0, |sum, range| sum.saturating_add(range.end - range.start))
}

fn rows_of(window: &RankWindow) -> impl Iterator<Item = Row<'_>> {
    window.counts.iter().copied().zip(window.keys.iter())
}
