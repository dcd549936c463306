//! Saves the deduplication table to a checkpoint (a snapshot in Raft's terms) and restores it: columns, in pieces of
//! bounded size.

use super::{Applied, DedupTable, IncrementResults, PackedResults, RequestRecord, StoredOutcome, Window};
use crate::sessions::chunked_map::Chunk;
use dkc_counters::archive::{DedupPiece, EndedPiece};
use dkc_types::ids::{Index, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::ARCHIVE_PIECE_BYTES;
use dkc_types::namespace::Limit;

const APPLIED: u8 = 0;
const APPLIED_IN_DETAIL: u8 = 1;
const FENCED: u8 = 2;
/// From format level 4 on. The numbers of the limit come before the values.
const APPLIED_WITH_LIMIT: u8 = 3;

/// Approximate size of a record without its details, and of a session without its records.
const ENTRY_BYTES: usize = 40;

impl DedupTable {
    /// All windows as of now. Each piece is built when it is needed. Until then the windows are shared, copy-on-write.
    #[must_use]
    pub fn pieces(&self) -> Pieces {
        let mut chunks = self.windows.chunks();
        Pieces { chunk: chunks.next(), position: 0, record: 0, chunks }
    }

    /// Adds the next piece to a table that was empty at first.
    ///
    /// # Errors
    /// The pieces contradict themselves or each other. The table must not be used then.
    pub fn add(&mut self, piece: &DedupPiece) -> Result<(), &'static str> {
        restore_windows(piece, self)
    }

    /// Adds the ended sessions of a piece.
    ///
    /// # Errors
    /// Like [`DedupTable::add`].
    pub fn add_ended(&mut self, piece: &EndedPiece) -> Result<(), &'static str> {
        self.ended.add(piece)
    }

    /// Whether nothing has been added yet.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.is_empty() && self.ended.is_empty()
    }

    /// Completes a restored table: sets up to which id sessions had expired when it was saved.
    ///
    /// # Errors
    /// It has windows of sessions that have expired or ended.
    pub fn with_expired_up_to(self, expired_up_to: SessionId) -> Result<DedupTable, &'static str> {
        let has_expired = self.windows.first_key_value().is_some_and(|(first, _)| *first <= expired_up_to)
            || self.ended.iter().next().is_some_and(|(first, _)| first <= expired_up_to)
            || self.ended.iter().any(|range| self.keeps_any(&[range]));
        if has_expired {
            Err("there are windows of sessions that have expired or ended")
        } else {
            Ok(DedupTable { expired_up_to, ..self })
        }
    }
}

/// The iterator of [`DedupTable::pieces`].
pub struct Pieces {
    /// The current chunk, the position of the next window in it, and the position of that window's next record.
    chunk: Option<Chunk<SessionId, Window>>,
    position: usize,
    record: usize,
    /// The chunks after it.
    chunks: std::vec::IntoIter<Chunk<SessionId, Window>>,
}

impl Iterator for Pieces {
    type Item = DedupPiece;

    fn next(&mut self) -> Option<DedupPiece> {
        let mut piece = DedupPiece::default();
        let mut bytes = 0;
        while bytes < ARCHIVE_PIECE_BYTES
            && let Some(chunk) = &self.chunk
        {
            let Some((session, window)) = chunk.get(self.position) else {
                self.chunk = self.chunks.next();
                self.position = 0;
                continue;
            };

            // If the piece becomes full within a window, the next piece begins with the same session.
            push_session(&mut piece, *session, window);
            bytes += ENTRY_BYTES;
            while bytes < ARCHIVE_PIECE_BYTES
                && let Some(record) = window.records.get(self.record)
            {
                bytes += ENTRY_BYTES + push_record(&mut piece, record);
                self.record += 1;
            }
            if self.record == window.records.len() {
                self.position += 1;
                self.record = 0;
            }
        }
        (!piece.sessions.is_empty()).then_some(piece)
    }
}

fn push_session(piece: &mut DedupPiece, session: SessionId, window: &Window) {
    piece.sessions.push(session.0);
    piece.epochs.push(window.epoch.0);
    piece.acked_up_to.push(window.acked_up_to.0);
    piece.record_counts.push(0);
}

/// Adds a record, and returns the size of its details.
fn push_record(piece: &mut DedupPiece, record: &RequestRecord) -> usize {
    *piece.record_counts.last_mut().expect("a session has begun") += 1;
    piece.sequences.push(record.sequence.0);
    piece.digests.push(record.digest);

    // Every record has a value in these columns, so a fenced one gets zeros.
    let (outcome, index, first_position, increments, detail) = match &record.outcome {
        StoredOutcome::Fenced(index) => (FENCED, index, 0, 0, None),
        StoredOutcome::Applied(Applied { index, first_position, increments, detail }) => {
            let detail = detail.as_ref().map(PackedResults::unpack);
            let outcome = match detail {
                None => APPLIED,
                Some(IncrementResults { limit: None, .. }) => APPLIED_IN_DETAIL,
                Some(_) => APPLIED_WITH_LIMIT,
            };
            (outcome, index, *first_position, *increments, detail)
        }
    };
    piece.outcomes.push(outcome);
    piece.indexes.push(index.0);
    piece.first_positions.push(first_position);
    piece.increments.push(increments);

    // Only records with details have values in the other columns. A position count is stored plus one, because 0
    // means the whole request.
    let Some(detail) = detail else { return 0 };
    let positions = detail.positions.as_deref();
    piece.position_counts.push(positions.map_or(0, |positions| 1 + positions.len() as u32));
    piece.overflowed_counts.push(detail.refused.len() as u32);
    piece.value_counts.push(detail.values.len() as u32);
    piece.positions.extend_from_slice(positions.unwrap_or_default());
    piece.overflowed.extend_from_slice(&detail.refused);
    piece.values.extend(detail.limit.into_iter().flat_map(Limit::numbers));
    piece.values.extend_from_slice(&detail.values);
    4 * positions.map_or(0, <[u32]>::len) + 4 * detail.refused.len() + 8 * detail.values.len()
}

fn restore_windows(piece: &DedupPiece, table: &mut DedupTable) -> Result<(), &'static str> {
    // The piece comes from a file, and the code below indexes its columns. So their lengths are checked first.
    let of_sessions = [piece.epochs.len(), piece.acked_up_to.len(), piece.record_counts.len()];
    let of_records = [
        piece.digests.len(),
        piece.indexes.len(),
        piece.outcomes.len(),
        piece.first_positions.len(),
        piece.increments.len(),
    ];
    let of_details = [piece.position_counts.len(), piece.overflowed_counts.len(), piece.value_counts.len()];
    let with_details =
        piece.outcomes.iter().filter(|&&outcome| matches!(outcome, APPLIED_IN_DETAIL | APPLIED_WITH_LIMIT)).count();
    let fits = of_sessions.iter().all(|&count| count == piece.sessions.len())
        && of_records.iter().all(|&count| count == piece.sequences.len())
        && of_details.iter().all(|&count| count == with_details);
    if !fits {
        return Err("the columns of sessions have inconsistent lengths");
    }

    let mut record = 0;
    let mut details = Details::of(piece);
    for position in 0..piece.sessions.len() {
        let session = SessionId(piece.sessions[position]);
        let epoch = SessionEpoch(piece.epochs[position]);
        let acked_up_to = Sequence(piece.acked_up_to[position]);
        let after = record + piece.record_counts[position] as usize;
        if after > piece.sequences.len() {
            return Err("some request records are missing");
        }

        let bytes_before = match table.windows.last_key_value() {
            // The window was too large for the previous piece, and continues here.
            Some((&last, window)) if (last, window.epoch, window.acked_up_to) == (session, epoch, acked_up_to) => {
                window.bytes()
            }
            Some((&last, _)) if last >= session => return Err("sessions are out of order"),
            _ => 0,
        };
        let window = table.windows.get_or_insert_with(session, || Window { epoch, acked_up_to, ..Window::default() });
        match bytes_before {
            0 => window.records.reserve_exact(after - record),
            _ => window.records.reserve(after - record),
        }

        while record < after {
            let one = read_record(piece, record, &mut details)?;
            if one.sequence <= window.records.back().map_or(acked_up_to, |last| last.sequence) {
                return Err("the records of a session are out of order");
            }
            if let StoredOutcome::Applied(Applied { detail: Some(detail), .. }) = &one.outcome {
                window.detail_bytes += detail.bytes();
            }
            window.records.push_back(one);
            record += 1;
        }
        table.bytes = table.bytes - bytes_before + window.bytes();
    }

    if record != piece.sequences.len() || !details.is_empty() {
        return Err("there are too many request records");
    }
    Ok(())
}

fn read_record(piece: &DedupPiece, position: usize, details: &mut Details<'_>) -> Result<RequestRecord, &'static str> {
    let index = Index(piece.indexes[position]);
    let detail = match piece.outcomes[position] {
        APPLIED | FENCED => None,
        kind @ (APPLIED_IN_DETAIL | APPLIED_WITH_LIMIT) => Some(details.next(kind == APPLIED_WITH_LIMIT)?.into()),
        _ => return Err("a request has an unknown kind of outcome"),
    };
    let outcome = match piece.outcomes[position] {
        FENCED => StoredOutcome::Fenced(index),
        _ => StoredOutcome::Applied(Applied {
            index,
            first_position: piece.first_positions[position],
            increments: piece.increments[position],
            detail,
        }),
    };
    Ok(RequestRecord { sequence: Sequence(piece.sequences[position]), digest: piece.digests[position], outcome })
}

/// Reads the columns of details one by one.
struct Details<'a> {
    counts:
        std::iter::Zip<std::slice::Iter<'a, u32>, std::iter::Zip<std::slice::Iter<'a, u32>, std::slice::Iter<'a, u32>>>,
    positions: &'a [u32],
    refused: &'a [u32],
    values: &'a [i64],
}

impl<'a> Details<'a> {
    fn of(piece: &'a DedupPiece) -> Details<'a> {
        Details {
            counts: piece.position_counts.iter().zip(piece.overflowed_counts.iter().zip(&piece.value_counts)),
            positions: &piece.positions,
            refused: &piece.overflowed,
            values: &piece.values,
        }
    }

    fn next(&mut self, has_limit: bool) -> Result<IncrementResults, &'static str> {
        const TOO_FEW: &str = "some results of increments are missing";
        let (&positions, (&refused, &values)) = self.counts.next().ok_or(TOO_FEW)?;
        let named = positions.checked_sub(1).map(|count| self.positions.split_off(..count as usize).ok_or(TOO_FEW));
        let refused = self.refused.split_off(..refused as usize).ok_or(TOO_FEW)?;
        let mut limit = None;
        if has_limit {
            let (numbers, rest) = self.values.split_first_chunk().ok_or(TOO_FEW)?;
            limit = Some(Limit::of_numbers(*numbers));
            self.values = rest;
        }
        let values = self.values.split_off(..values as usize).ok_or(TOO_FEW)?;
        Ok(IncrementResults {
            positions: named.transpose()?.map(Into::into),
            refused: refused.into(),
            values: values.into(),
            limit,
        })
    }

    fn is_empty(&self) -> bool {
        self.positions.is_empty() && self.refused.is_empty() && self.values.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use crate::sessions::ended::pieces;
    use crate::sessions::window::Decision;
    use crate::sessions::window::checkpoint::*;
    use dkc_types::ids::FormatLevel;
    use dkc_types::prng::Prng;
    use dkc_types::session::RequestSeq;

    fn of_pieces(expired_up_to: SessionId, pieces: &[DedupPiece]) -> Result<DedupTable, &'static str> {
        of_all_pieces(expired_up_to, pieces, &[])
    }

    fn of_all_pieces(
        expired_up_to: SessionId,
        pieces: &[DedupPiece],
        ended: &[EndedPiece],
    ) -> Result<DedupTable, &'static str> {
        let mut windows = DedupTable::default();
        ended.iter().try_for_each(|piece| windows.add_ended(piece))?;
        pieces.iter().try_for_each(|piece| windows.add(piece))?;
        windows.with_expired_up_to(expired_up_to)
    }

    fn history(seed: u64, values_max: u64) -> DedupTable {
        let mut prng = Prng::new(seed);
        let mut windows = DedupTable::default();
        for index in 1..400 {
            let (session, sequence) = (SessionId(1 + prng.below(9)), 1 + prng.below(40));
            let acked_up_to = Sequence(sequence.saturating_sub(1 + prng.below(40)));
            let stamp = RequestSeq {
                session,
                epoch: SessionEpoch(1 + prng.below(2) as u32),
                sequence: Sequence(sequence),
                acked_up_to,
            };
            if prng.chance(1, 6) {
                let _refused = windows.resolve(&stamp, Index(index));
                continue;
            }
            let decision = windows.decide(&stamp, prng.bits(), Index(index), 3, 2);
            if decision == Decision::Apply && prng.chance(1, 2) {
                let column =
                    |prng: &mut Prng| (0..prng.below(values_max)).map(|one| one as u32).collect::<Box<[u32]>>();
                let positions = prng.chance(1, 2).then(|| column(&mut prng));
                let refused = column(&mut prng);
                let values = (0..prng.below(values_max)).map(|one| -(one as i64)).collect();
                let limit = (index % 3 == 0).then(|| Limit::of_numbers([-1, 5, index as i64]));
                windows.record(session, Sequence(sequence), IncrementResults { positions, refused, values, limit });
            }
            if prng.chance(1, 150) {
                windows.expire(SessionId(windows.expired_up_to().0 + 1));
            }
            if values_max < 100 && prng.chance(1, 150) {
                windows.end(&[(session, SessionId(session.0 + prng.below(2)))]);
            }
        }
        windows
    }

    #[test]
    fn windows_round_trip_through_checkpoint_pieces() {
        for seed in 0..40 {
            let windows = history(seed, 6);
            let ended = pieces(&windows.ended().iter().collect::<Vec<_>>(), FormatLevel::FIRST);
            let again = of_all_pieces(windows.expired_up_to(), &windows.pieces().collect::<Vec<_>>(), &ended);
            let again = again.expect("our own pieces");
            assert!(again.expired_up_to == windows.expired_up_to && again.windows == windows.windows, "seed {seed}");
            assert_eq!(again.ended, windows.ended);
            assert_eq!(again.digest(), windows.digest());
            assert_eq!(again.bytes, again.windows.iter().map(|(_, window)| window.bytes()).sum::<usize>());
        }
        assert_eq!(of_pieces(SessionId(4), &[]).expect("none").expired_up_to(), SessionId(4));
    }

    #[test]
    fn a_window_that_is_too_large_goes_on_in_the_next_piece() {
        let windows = history(1, 16_000);
        let pieces: Vec<_> = windows.pieces().collect();
        assert!(pieces.len() > 2);
        let again = of_pieces(windows.expired_up_to(), &pieces).expect("our own pieces");
        assert!(again.windows == windows.windows);
    }

    #[test]
    fn sessions_without_requests_fit_into_archives() {
        let mut windows = DedupTable::default();
        for session in 1..=100_000 {
            windows.attach(SessionId(session), SessionEpoch(1)).expect("it has not expired");
        }
        let pieces: Vec<_> = windows.pieces().collect();
        assert!(pieces.iter().all(|piece| piece.sessions.len() * ENTRY_BYTES <= ARCHIVE_PIECE_BYTES + ENTRY_BYTES));
        assert_eq!(pieces.iter().map(|piece| piece.sessions.len()).sum::<usize>(), 100_000);
    }

    #[test]
    fn pieces_that_contradict_themselves_are_refused() {
        let windows = history(2, 6);
        let expired_up_to = windows.expired_up_to();
        let piece = windows.pieces().next().expect("there are sessions");
        let changes: [fn(&mut DedupPiece); 14] = [
            |piece| piece.sessions.reverse(),
            |piece| piece.sessions[0] = 0,
            |piece| piece.epochs.push(0),
            |piece| piece.acked_up_to[0] = u64::MAX,
            |piece| piece.record_counts[0] += 1,
            |piece| piece.record_counts[0] = u32::MAX,
            |piece| piece.sequences.reverse(),
            |piece| piece.outcomes[0] = 9,
            |piece| piece.digests.truncate(1),
            |piece| piece.position_counts.truncate(1),
            |piece| piece.value_counts[0] = u32::MAX,
            |piece| piece.values.push(0),
            |piece| piece.overflowed_counts.push(0),
            |piece| {
                for counts in [&mut piece.position_counts, &mut piece.overflowed_counts, &mut piece.value_counts] {
                    counts.push(0);
                }
            },
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut changed = piece.clone();
            change(&mut changed);
            assert!(of_pieces(expired_up_to, &[changed]).is_err(), "change {number}");
        }
        assert!(of_pieces(expired_up_to, &[piece.clone(), piece]).is_err(), "the same piece twice");
    }
}
