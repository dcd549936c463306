//! Saves the session registry to a checkpoint and restores it: columns, in pieces of bounded size.

use std::iter;

use super::{FORMER_OPENINGS_MAX, NameRecord, OPENINGS_KEPT, SessionRegistry};
use crate::sessions::chunked_map::ChunkedMap;
use crate::sessions::ended::{self, EndedSessions};
use dkc_counters::archive::{CheckpointHeader, EndedPiece, InputsPiece, RegistryPiece};
use dkc_types::ids::{FormatLevel, Micros, OpeningId, Sequence, SessionEpoch, SessionId};
use dkc_types::limits::{ARCHIVE_PIECE_BYTES, SESSION_NAME_BYTES_MAX};
use dkc_types::session::InputProgress;

/// Sessions or names in a piece, at most. Requests wait while a piece is encoded.
const PIECE_ENTRIES_MAX: usize = 2_048;
/// Approximate size of what is stored for a name, without the name itself.
const NAMED_BYTES: usize = 24 + OPENINGS_KEPT * size_of::<u64>();

const _: () = assert!(PIECE_ENTRIES_MAX * (SESSION_NAME_BYTES_MAX + NAMED_BYTES) <= ARCHIVE_PIECE_BYTES);
const _: () = assert!(SESSION_NAME_BYTES_MAX <= u8::MAX as usize);
const _: () = assert!(FORMER_OPENINGS_MAX * size_of::<u64>() <= ARCHIVE_PIECE_BYTES);

impl SessionRegistry {
    /// Writes the few single values into the checkpoint's header.
    pub fn put_into(&self, head: &mut CheckpointHeader) {
        head.mark = self.expired_up_to.0;
        head.last_session = self.last.0;
        head.log_time = self.log_time.0;
    }

    /// All sessions and names as they are now. Like the other pieces, each is made only when the iterator gets to it.
    pub fn pieces(&self) -> impl Iterator<Item = RegistryPiece> + use<> {
        let opened = self.opened.groups(PIECE_ENTRIES_MAX).map(|sessions| RegistryPiece {
            opened: sessions.iter().map(|(_, opened)| opened.0).collect(),
            ..RegistryPiece::default()
        });
        let names = self.names.groups(PIECE_ENTRIES_MAX).map(|names| names_piece(&names));
        let position_of = self.names.ranks();
        let named = self.named.groups(PIECE_ENTRIES_MAX).map(move |sessions| RegistryPiece {
            named_sessions: sessions.iter().map(|(session, _)| session.0).collect(),
            named_positions: sessions.iter().map(|(_, name)| position_of(name) as u32).collect(),
            ..RegistryPiece::default()
        });
        opened.chain(names).chain(named)
    }

    /// The format level, and the ended sessions above the expired ones. Empty at the first level.
    pub fn ended_pieces(&self) -> impl Iterator<Item = EndedPiece> + use<> {
        let registry = self.clone();
        let mut after = Some(SessionId::NONE);
        let next_pieces = move || {
            let (ranges, next) = registry.ended_after(after?, PIECE_ENTRIES_MAX);
            after = next;
            Some(ended::pieces(&ranges, registry.level))
        };
        iter::from_fn(next_pieces).flatten()
    }

    /// The input digests of named sessions, and former openings.
    pub fn inputs_pieces(&self) -> impl Iterator<Item = InputsPiece> + use<> {
        let groups = self.names.groups(PIECE_ENTRIES_MAX).zip((0..).step_by(PIECE_ENTRIES_MAX));
        let inputs = groups.map(|(names, first_position)| inputs_piece(&names, first_position));
        let openings = self.former_openings.iter().map(|opening| opening.0).collect();
        let openings =
            Some(InputsPiece { openings, ..InputsPiece::default() }).filter(|piece| !piece.openings.is_empty());

        // Empty pieces keep one step from searching through many names. The first format level does not allow them.
        let keeps_empty = self.level > FormatLevel::FIRST && self.names.len() > PIECE_ENTRIES_MAX;
        inputs.filter(move |piece| keeps_empty || !piece.places.is_empty()).chain(openings)
    }

    /// Restores the registry from a checkpoint's header and pieces.
    ///
    /// # Errors
    /// They contradict themselves or each other.
    pub fn of_pieces(
        head: &CheckpointHeader,
        pieces: &[RegistryPiece],
        ended: &[EndedPiece],
        inputs: &[InputsPiece],
    ) -> Result<SessionRegistry, &'static str> {
        let mut registry = SessionRegistry {
            level: ended.first().map_or(FormatLevel::FIRST, |piece| FormatLevel(piece.level)),
            last: SessionId(head.last_session),
            expired_up_to: SessionId(head.mark),
            log_time: Micros(head.log_time),
            ..SessionRegistry::default()
        };
        if registry.level > FormatLevel::NEWEST {
            return Err("the cluster has a newer format level than this binary supports; run a newer version");
        }

        registry.add_opened(pieces, ended)?;

        // Input digests and named sessions refer to names by position, so the names are restored before them.
        pieces.iter().try_for_each(|piece| restore_names(piece, &mut registry.names))?;
        registry.add_inputs(inputs)?;
        if registry.names.iter().any(|(_, named)| named.session > registry.last) {
            return Err("a name belongs to a session that was never opened");
        }

        // From level 1 on, the named sessions are the last sessions of all names, and some may have expired.
        let floor = if registry.level == FormatLevel::FIRST { registry.expired_up_to } else { SessionId::NONE };
        let names: Vec<Vec<u8>> = registry.names.iter().map(|(name, _)| name.clone()).collect();
        for piece in pieces {
            if piece.named_sessions.len() != piece.named_positions.len() {
                return Err("the columns of named sessions have inconsistent lengths");
            }
            for (&session, &position) in piece.named_sessions.iter().zip(&piece.named_positions) {
                let session = SessionId(session);
                let last = registry.named.last_key_value().map_or(floor, |(last, _)| *last);
                let is_in_order = session > last && session <= registry.last;
                let name = if is_in_order { names.get(position as usize) } else { None };
                registry.named.insert(session, name.ok_or("a session is assigned to the wrong name")?.clone());
            }
        }
        registry.count_named();
        Ok(registry)
    }

    /// Restores the opening times of all open sessions. Sessions that have ended have none.
    fn add_opened(&mut self, pieces: &[RegistryPiece], ended: &[EndedPiece]) -> Result<(), &'static str> {
        const STRANGE: &str = "the number or order of open sessions does not match their ids";
        let mut all = EndedSessions::default();
        ended.iter().try_for_each(|piece| all.add(piece))?;

        // The opening times are stored without session ids. So there must be exactly one time for each session that
        // has neither expired nor ended.
        let ended_count: u64 = all.iter().map(|(first, last)| last.0 - first.0 + 1).sum();
        let is_beyond = all.iter().next().is_some_and(|(first, _)| first <= self.expired_up_to)
            || all.iter().next_back().is_some_and(|(_, last)| last > self.last);
        let open = self.last.0.checked_sub(self.expired_up_to.0).and_then(|above| above.checked_sub(ended_count));
        let opened = pieces.iter().flat_map(|piece| &piece.opened).copied();
        if is_beyond || open != Some(pieces.iter().map(|piece| piece.opened.len() as u64).sum()) {
            return Err(STRANGE);
        }

        let mut ranges = all.iter().peekable();
        let mut session = self.expired_up_to.0;
        for opened in opened {
            session += 1;
            if let Some((_, last)) = ranges.next_if(|(first, _)| first.0 == session) {
                session = last.0 + 1;
            }
            if self.opened.last_key_value().is_some_and(|(_, last)| last.0 > opened) {
                return Err(STRANGE);
            }
            self.opened.insert(SessionId(session), Micros(opened));
        }
        Ok(())
    }

    fn add_inputs(&mut self, inputs: &[InputsPiece]) -> Result<(), &'static str> {
        let mut named = self.names.values_mut().zip(0u32..);
        for piece in inputs {
            self.former_openings.extend(piece.openings.iter().copied().map(OpeningId));
            if self.former_openings.len() > FORMER_OPENINGS_MAX {
                return Err("there are too many former openings of sessions");
            }
            if piece.places.len() != piece.digests.len() || piece.places.len() != piece.complete.len() {
                return Err("the columns of input digests have inconsistent lengths");
            }
            for (position, (&digest, &complete)) in piece.places.iter().zip(piece.digests.iter().zip(&piece.complete)) {
                let (named, _) =
                    named.find(|(_, at)| at == position).ok_or("an input digest belongs to no session name")?;
                named.input = Some(InputProgress { digest, is_complete: complete != 0 });
            }
        }
        Ok(())
    }
}

fn inputs_piece(names: &[(Vec<u8>, NameRecord)], first_position: u32) -> InputsPiece {
    let mut piece = InputsPiece::default();
    for ((_, named), position) in names.iter().zip(first_position..) {
        if let Some(input) = named.input {
            piece.places.push(position);
            piece.digests.push(input.digest);
            piece.complete.push(u8::from(input.is_complete));
        }
    }
    piece
}

fn names_piece(names: &[(Vec<u8>, NameRecord)]) -> RegistryPiece {
    let mut piece = RegistryPiece::default();
    for (name, named) in names {
        piece.name_lengths.push(name.len() as u8);
        piece.names.extend_from_slice(name);
        piece.sessions.push(named.session.0);
        piece.epochs.push(named.epoch.0);
        piece.acked_up_to.push(named.progress.0);
        piece.closed.push(u8::from(named.closed));
        piece.openings.extend(named.openings.map(|opening| opening.0));
    }
    piece
}

fn restore_names(piece: &RegistryPiece, names: &mut ChunkedMap<Vec<u8>, NameRecord>) -> Result<(), &'static str> {
    let count = piece.name_lengths.len();
    let bytes: usize = piece.name_lengths.iter().map(|&length| usize::from(length)).sum();
    let (openings, odd) = piece.openings.as_chunks::<OPENINGS_KEPT>();
    let columns =
        [piece.sessions.len(), piece.epochs.len(), piece.acked_up_to.len(), piece.closed.len(), openings.len()];
    if columns.iter().any(|&column| column != count) || !odd.is_empty() || bytes != piece.names.len() {
        return Err("the columns of session names have inconsistent lengths");
    }

    let mut rest = &piece.names[..];
    for (position, openings) in openings.iter().enumerate() {
        let (name, after) = rest.split_at(usize::from(piece.name_lengths[position]));
        rest = after;
        if names.last_key_value().is_some_and(|(last, _)| name <= &last[..]) {
            return Err("names are out of order");
        }
        let named = NameRecord {
            session: SessionId(piece.sessions[position]),
            epoch: SessionEpoch(piece.epochs[position]),
            progress: Sequence(piece.acked_up_to[position]),
            closed: piece.closed[position] != 0,
            openings: openings.map(OpeningId),
            input: None,
        };
        names.insert(name.to_vec(), named);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::sessions::registry::Registered;
    use crate::sessions::registry::checkpoint::*;
    use dkc_types::ids::NameVersion;
    use dkc_types::prng::Prng;

    fn history(seed: u64, sessions: u64) -> SessionRegistry {
        let mut prng = Prng::new(seed);
        let mut registry = SessionRegistry::default();
        for _ in 0..sessions {
            registry.advance(prng.below(100));
            match prng.below(4) {
                0 => registry.open(),
                1 => registry.close_keeping_slot(
                    SessionId(prng.below(sessions)),
                    SessionEpoch(1),
                    Sequence(prng.below(9)),
                ),
                _ => {
                    let name = format!("job {}", prng.below(sessions / 2 + 1));
                    let tracks_input = registry.level() > FormatLevel::FIRST && prng.chance(1, 2);
                    registry.open_named(name.as_bytes(), OpeningId(prng.below(sessions)), tracks_input)
                }
            };
            if seed % 2 == 1 && prng.chance(1, 40) {
                registry.raise_level(FormatLevel::NEWEST);
            }
            if registry.level() > FormatLevel::FIRST {
                let input = InputProgress { digest: prng.bits(), is_complete: prng.chance(1, 2) };
                let session = SessionId(prng.below(sessions));
                registry.close_and_free_slot(session, SessionEpoch(1), Sequence(prng.below(9)), Some(input));
            }
            if prng.chance(1, 30) && registry.level() > FormatLevel::FIRST {
                let name = format!("job {}", prng.below(sessions / 2 + 1));
                if let Registered::NameVersion(version) = registry.forget(name.as_bytes(), NameVersion(0)) {
                    registry.forget(name.as_bytes(), version);
                }
            }
            if prng.chance(1, 50) {
                registry.expire(SessionId(registry.expired_up_to().0 + 1 + prng.below(4)));
            }
        }
        registry
    }

    fn again(registry: &SessionRegistry) -> Result<SessionRegistry, &'static str> {
        let mut head = CheckpointHeader::default();
        registry.put_into(&mut head);
        let pieces: Vec<_> = registry.pieces().collect();
        let ended: Vec<_> = registry.ended_pieces().collect();
        SessionRegistry::of_pieces(&head, &pieces, &ended, &registry.inputs_pieces().collect::<Vec<_>>())
    }

    #[test]
    fn pieces_are_small_and_show_the_registry_as_it_was_when_they_began() {
        let mut registry = SessionRegistry::default();
        registry.raise_level(FormatLevel::NEWEST);
        let name = |number: u64| format!("job {number}").into_bytes();
        for number in 0..5_000 {
            registry.open_named(&name(number), OpeningId(0), number % 3 == 0);
            registry.open();
            registry.evict(registry.last_session());
        }
        let before = again(&registry).expect("the pieces are valid");
        assert_eq!(before, registry);

        let mut head = CheckpointHeader::default();
        registry.put_into(&mut head);
        let pieces = registry.pieces();
        let ended = registry.ended_pieces();
        let inputs = registry.inputs_pieces();
        registry.expire(SessionId(3_000));
        (4_000..6_000).for_each(|number| _ = registry.open_named(&name(number), OpeningId(0), true));

        let pieces: Vec<_> = pieces.collect();
        let ended: Vec<_> = ended.collect();
        let entries = |piece: &RegistryPiece| piece.opened.len() + piece.sessions.len() + piece.named_sessions.len();
        assert!(pieces.iter().all(|piece| entries(piece) <= PIECE_ENTRIES_MAX) && ended.len() > 1);
        assert_eq!(SessionRegistry::of_pieces(&head, &pieces, &ended, &inputs.collect::<Vec<_>>()), Ok(before));
    }

    #[test]
    fn registries_round_trip_through_checkpoint_pieces() {
        for seed in 0..40 {
            let registry = history(seed, 200);
            assert_eq!(again(&registry), Ok(registry), "seed {seed}");
        }
        assert_eq!(again(&SessionRegistry::default()), Ok(SessionRegistry::default()));
        let mut large = SessionRegistry::default();
        for _ in 0..300_000 {
            large.open();
        }
        assert!(large.pieces().count() > 3);
        assert_eq!(again(&large), Ok(large));
    }

    #[test]
    fn pieces_that_contradict_themselves_are_refused() {
        let registry = history(4, 200);
        let mut head = CheckpointHeader::default();
        registry.put_into(&mut head);
        let refused = |head: &CheckpointHeader, change: fn(&mut RegistryPiece)| {
            let mut pieces: Vec<_> = registry.pieces().collect();
            pieces.iter_mut().for_each(change);
            SessionRegistry::of_pieces(head, &pieces, &[], &[]).is_err()
        };
        assert!(!refused(&head, |_| {}));
        assert!(refused(&CheckpointHeader { mark: head.mark + 1, ..head.clone() }, |_| {}));
        assert!(refused(&CheckpointHeader { last_session: 0, ..head.clone() }, |_| {}));
        assert!(refused(&head, |piece| piece.closed.truncate(1)));
        assert!(refused(&head, |piece| piece.openings.truncate(5)));
        assert!(refused(&head, |piece| piece.names.truncate(1)));
        assert!(refused(&head, |piece| piece.opened.reverse()));
        assert!(refused(&head, |piece| piece.named_positions.fill(u32::MAX)));
        assert!(refused(&head, |piece| piece.named_sessions.reverse()));
        assert!(refused(&head, |piece| piece.sessions.fill(u64::MAX)));
    }
}
