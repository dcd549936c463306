//! How each rule of the store is shown to be kept: by tests, and by injected bugs that must be noticed (mutants,
//! `tests/kit/mutant/mod.rs`). The rules of consensus are in [`dkc_raft::proof`]. A test reads this table and checks that
//! everything it names exists. The two tables use different letters.
//!
//! Each rule prevents a history in which a count would be lost, counted twice or answered wrongly. C is about
//! checkpoints, W about the write-ahead log, S and N about sessions, T about top-k, M about shards that are split or
//! moved, X about expiry, V about event ids. Besides, the simulated nodes and clusters (`dkc-sim`) check every answer and every recovered
//! state against the log, and `tests/it/faults/chaos.rs` does the same with real processes.
//!
//! | rule | in short | shown by |
//! |---|---|---|
//! | C1 | an increment is refused only because of its own key's count and holds, and applying an entry never refuses for lack of room | `overflow-refuses-others` `holds-not-in-checkpoints` `replay-decides-reserves-again` `entries_written_during_a_checkpoint_apply_once_and_retries_get_their_original_replies` |
//! | C2 | the highest counts are found again from all pages | `candidates-of-some-pages` `restored-ties-dropped` |
//! | C3 | a state between a checkpoint's first and last entry is inconsistent: it is not read and not saved, and its sessions are replaced at the end; and no entry counts as committed because it is in a checkpoint | `sessions-at-the-end-ignored` `checkpoint-commits-from-the-start` `unfinished-states-are-read` |
//! | C4 | a checkpoint counts from the log record that names it, which comes after its last entry and its durable file | `checkpoint-not-synced` `arrived-checkpoints-not-synced` `leftovers-removed-at-once` `a_checkpoint_that_the_log_does_not_name_is_not_used` |
//! | C5 | the log is kept from the older of two checkpoints on | `log-kept-from-the-newer-checkpoint` `a_damaged_checkpoint_is_passed_over_and_two_are_refused` |
//! | C6 | pages are taken between entries, and cover the table exactly once, however it splits meanwhile | `split-pages-skipped` `page-taken-as-of-the-start` `replay-over-newer-pages` |
//! | C7 | a split of the shard cancels its checkpoint under way | `checkpoint-outlives-its-shard` |
//! | W1 | what a start accepts is made durable before anything is built on it | `accepted-log-not-made-durable` |
//! | W2 | each start of a process begins a new segment, whose header fixes the end of what came before | `dead-files-recycled` `header-not-awaited` |
//! | W3 | only a write that is provably torn is truncated: it lacks a sector, which is zero or has exactly a stamp of the file's previous use; no flipped bit can cause that | `tail-cut-whatever-is-wrong` `close-stamps-kept` `near-stamp-is-blank` `any-stamp-is-blank` `scan-ends-at-head` `every_tear_of_the_last_write_keeps_what_was_acknowledged` `every_flipped_byte_is_refused_or_harmless` |
//! | W4 | a segment's header repeats what must outlive the segments before it | `headers-forget-checkpoints` `released_segments_are_recycled_and_votes_survive_them` |
//! | W5 | durable is what was written whole and synced; any failure stops the log | `failed-writes-ignored` `a_failed_write_poisons_the_log_permanently` |
//! | W6 | a full disk has room left for what must be logged, and for a checkpoint | `reserve-given-away` `parents-keep-two-checkpoints` `checkpoints_still_free_the_log_on_a_full_disk` |
//! | W7 | a start merges almost empty segments into one, and removes them once the merged one has its name and is durable | `merged-segments-removed-first` `recovery_skips_and_removes_leftover_merged_segments` |
//! | S1 | sessions expire by age, in the order of their ids, by log entries alone | `expired-taken-for-new` `mark-not-logged` `window-evicted` `expired-sent-again` |
//! | S2 | only the client says up to where it has had answers; those outcomes are forgotten, and their requests never applied again | `unacknowledged-outcomes-dropped` `forgotten-applied` `low-water-past-unknown` `values-not-kept` |
//! | S3 | a request number belongs to one content, and its answer to positions in the original request | `content-not-compared` `retry-applied-again` `retry-answered-from-now` |
//! | S4 | a request that was resolved as not applied is fenced in every shard that could still apply it | `resolve-without-fence` `fence-forgets-repeats` `resolving_asks_the_shards_of_the_keys_or_all` |
//! | S5 | a faulty store cannot expire or end all sessions that will ever be opened | `sessions-expired-by-any-store` `sessions-expired-at-any-step` |
//! | N1 | an ended session is refused for ever: its id is not used again | `ended-sessions-forgotten` `a_closed_session_frees_its_slot_and_its_late_requests_are_refused` `ranges_are_the_set_of_their_ids` |
//! | N2 | shards are told again and again which sessions have ended, because they may have a new leader since | `ended_sessions_are_announced_repeatedly` |
//! | N3 | applying an entry uses no limit, setting or clock: the leader writes down which sessions are evicted | `the_oldest_sessions_make_room_and_names_stay` |
//! | N4 | a format is written only once every node can read it | `a_namespace_without_periods_cannot_be_metered_before_the_upgrade_is_finalized` `no_node_saves_the_level_before_all_know_it` |
//! | T1 | a new key is considered for the highest counts, whatever its sign | `birth-below-zero-not-tested` |
//! | T2 | boundaries rise before any member is dropped | `flags-cleared-first` |
//! | T3 | a second list of a shard replaces the first | `second-round-left-out` `a_key_that_rises_between_rounds_is_ranked_by_its_new_count` |
//! | T4 | members are identified by hashes, not by positions | `members-told-apart-by-one-hash` |
//! | T5 | a request shares only a round whose parts are sent after it has arrived | `top-joins-a-running-round` `passed-round-joins-a-running-round` `a_request_does_not_join_a_running_round` |
//! | M1 | a read checks who owns its keys when it is answered: a split returns all reads and parts that wait | `all_replicas_split_and_waiting_parts_go_back` |
//! | M2 | a shard's own log decides which keys it owns and who its members are | `removed-replicas-begin-again` `removed-before-that-is-committed` |
//! | M3 | a shard moves in steps, and in each the voters that stay can go on without the new ones | `voters-replaced-all-at-once` `every_group_gets_to_every_placement` `targets_that_were_given_up_do_not_fill_the_group` |
//! | M4 | a replica ends if its leader says that it was removed and it has no vote, or if it has no leader and has asked | `removals-not-questioned` |
//! | M5 | a shard is split only if its children are wide enough, and no replica is known to differ | `splits-at-any-width` `split-despite-a-mismatch` |
//! | M6 | the split entry is proposed only when every member has the whole log on disk | `split-does-not-wait-for-members` |
//! | M7 | nothing behind the split entry is applied | `entries-follow-the-split` `salvage-passes-the-split` |
//! | M8 | the logs of the children continue after the split entry | `children-begin-a-new-log` |
//! | M9 | a member that lacks the split entry learns of it from the other members, or from the cluster state | `splits-not-told` `logged-splits-ignored` |
//! | M10 | only a member that has the entry before the split entry splits; any other replica ends | `outdated-replicas-split` |
//! | M11 | no child begins beside its parent, and a split shard never begins again | `children-begin-beside-their-parent` `split-shards-begin-again` |
//! | M12 | a parent's files stay until each child has a checkpoint or has left the store | `parents-freed-at-once` `grandparents-freed-early` |
//! | M13 | at a start only the record of a split divides, and it commits all entries before the split entry | `split-record-commits-nothing` `a_crash_after_any_log_write_of_a_split_loses_nothing` |
//! | M14 | a replica divides only after it has applied every entry before the split entry | `splits-before-applying` |
//! | X1 | every write first deletes its key if that is due at the time of its entry | `due-keys-are-incremented` `namespaces-keep-due-keys` |
//! | X2 | only entries delete keys | `replicas-expire-by-their-clocks` |
//! | X3 | the time of entries may go back | `entry-time-never-goes-back` |
//! | X4 | a linearizable read notes its time once, and waits until no key that it covers is due then | `reads-hide-due-keys` `read-time-moves-on` `top-lists-due-keys` |
//! | X5 | a sweep names keys, and deletes only those that are still due | `sweeps-delete` |
//! | X6 | the bounds of pages and blocks include their due keys | `block-bounds-not-lowered` `bound-without-due-keys` `a_read_goes_on_with_the_next_leader_if_its_sweep_is_lost` |
//! | X7 | a deadline is saved with its page, and replay skips the operations that a page has | `deadlines-not-saved` `operations-replayed-over-newer-pages` |
//! | X8 | a retry of an operation gets the first outcome, and renews nothing | `cases-not-in-the-digest` `across_a_split_a_retry_gets_its_first_outcomes_and_the_children_sweep` |
//! | X9 | a count that is set is reported like an increment | `set-not-reported` |
//! | X10 | keys expire only by the cluster's time; a single server pauses its sweep after a jump | `keys-expire-by-the-own-clock` `deadlines-served-without-a-time` `sweeps-right-after-a-jump` |
//! | X11 | full memory takes sweeps, and operations that create no key | `no-sweeps-when-memory-is-full` `operations-refused-when-memory-is-full` |
//! | X12 | after a jump, older data is deleted only once it has expired by the old clock too, or writes need its memory | `jumps-not-passed-on` `held-back-data-refuses-writes` `closed-periods-are-freed` `keys-not-held` `ids-not-held` `periods-not-held` `jumps-forgotten-at-a-restart` `gets-delete-held-keys` |
//! | X13 | reads omit held-back keys, and entries treat them as due | `held-keys-stay-candidates` `released-keys-stay-hidden` `held-keys-are-incremented` |
//! | V1 | an event that is older than its TTL is refused if its id may have been forgotten, and an id is kept until then | `forgotten-events-count-again` `young-events-refused` `ttls-begin-at-arrival` `vague-times-expire-from-arrival` |
//! | V2 | a key that loses an id gets a marker, which checkpoints, splits and backups keep; without one, only a time that no sweep has left unmarked is safe | `sweeps-leave-no-markers` `keyless-markers-ignored` `markers-not-in-checkpoints` `unmarked-keys-refused` `ids_that_were_forgotten_without_markers_make_the_old_events_of_all_keys_too_old` |
//! | V3 | an event without a TTL of its own is judged by the shortest setting that its time has had, and by any age if an entry of level 13 has flagged its key for a short TTL | `earlier-id-ttls-ignored` `short-id-ttls-ignored` `short-id-ttls-flag-their-keys` |
//! | V4 | a hold vouches for its settle only if its id cannot have been forgotten when it began | `doubted-holds-exempt-their-settles` |
//! | V5 | `PeriodClosed` is only said of an event that was certainly not counted | `closed-periods-trust-the-ttl` |
