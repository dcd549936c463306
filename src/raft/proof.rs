//! The rules that keep a Raft group correct, and what shows that each is kept: scripts (`tests/quick/raft/scripts`), other
//! tests, and injected bugs that tests have to find (`tests/kit/mutant/mod.rs`). A test reads this table and checks that
//! everything it names exists.
//!
//! The rules come from the literature and from bugs of other implementations. A is safety, B persistence and flow
//! control, D reads, E membership, F checkpoints, G disks, H deduplication (exactly-once), I many groups in one store,
//! L leader election, R further rules that tests name. "waits" means that a rule is for something that is not
//! implemented.
//!
//! The simulator of the core (`dkc-sim core`) also checks after every step: election safety with a quorum's votes, log
//! matching, leader completeness, state machine safety; that commits are durable on a quorum and of the leader's term;
//! that reads were confirmed by a quorum after they were asked; and the age of every state.
//!
//! | rule | in short | shown by |
//! |---|---|---|
//! | A1 | term and vote are one record, which is durable before a message that depends on it leaves | `votes-not-awaited` `votes-twice` `a_voter_grants_one_vote_a_term_and_remembers_it_across_a_crash` `a_vote_that_was_not_durable_was_never_given` `the_first_who_asks_gets_the_vote` |
//! | A2 | a vote is valid for the whole term | `vote-cleared-in-its-term` |
//! | A3 | vote requests wait until term, vote and log are durable | `vote-requests-not-awaited` `a_vote_request_waits_for_the_disk` `a_campaign_elects_a_leader_that_commits_an_entry_of_its_own` |
//! | A4 | only durable entries are acknowledged | `appends-acknowledged-at-once` `pipelined_appends_are_acknowledged_as_each_becomes_durable` |
//! | A5 | a new term is recorded before its entries | `terms-not-saved` `a_crash_between_logging_a_term_and_its_first_entry_is_safe` |
//! | A6 | a log is truncated only at a real conflict, never by a late append | `stale-appends-truncate` `a_stale_append_does_not_cut_a_log` |
//! | A7 | a follower commits only entries that were compared with this leader's log | `commit-beyond-what-was-verified` `heartbeats-commit-anything` `a_heartbeat_does_not_commit_unverified_entries` |
//! | A8 | a leader commits by counting copies only entries of its own term | `old-terms-committed-by-counting` `figure_8_an_entry_of_an_old_term_is_not_committed_by_counting` `entries_of_earlier_terms_commit_with_the_first_entry_of_a_new_leader` |
//! | A9 | a quorum is one of the configuration in effect, of both sets if it is joint; the leader counts only if it votes, and up to where its log is durable | `half-is-a-majority` `joint-commits-by-the-incoming-half` `joint-commits-by-either-half` `learners-are-counted` `leader-counts-itself-always` `leader-counts-what-is-not-durable` `quorum_results_match_a_brute_force_count` `a_minority_commits_nothing` |
//! | A10 | late answers change nothing, and `matched` never goes down | `late-acknowledgements-count` `match-goes-back` `late_answers_change_nothing` |
//! | A11 | logs are compared by the last term, then by length | `longer-logs-win` `later-terms-win-at-any-length` `any-log-wins` `logs_are_compared_by_term_before_length` `a_replica_that_lags_gets_no_pre_votes` |
//! | A12 | a new leader appends an entry of its own term | `no-entry-of-the-own-term` `a_new_leader_answers_reads_only_after_an_entry_of_its_own` |
//! | A13 | a vote counts only for its term, its kind and its configuration | `pre-votes-count-as-votes` `late-votes-count` |
//! | A14 | a truncation is a single record | `truncation-not-logged` `a_cut_and_an_installed_checkpoint_are_found_again` |
//! | A15 | a committed entry is never removed: the replica stops instead | `what_is_committed_is_never_taken_back` |
//! | A16 | a sole voter follows the same rules | `a_single_voter_commits_only_what_is_durable` `nothing_is_committed_before_it_is_durable` |
//! | A17 | only committed entries are applied, and a checkpoint never goes beyond the log | `applied-before-committed` `smoke_seeds_pass_and_are_deterministic` |
//! | B1 | messages that wait for fsync are kept apart from those that do not | `a_leader_commits_before_its_own_disk` `pipelined_appends_are_acknowledged_as_each_becomes_durable` |
//! | B2 | durability is one position in the store's log | `an_overwritten_entry_is_not_taken_for_the_one_written_again` |
//! | B3 | no completion of a write is lost or out of order | `records_are_batched_while_a_write_is_in_flight` |
//! | B4 | leader and followers write at the same time | `a_leader_commits_before_its_own_disk` |
//! | B5 | a commit index that could not be used yet is sent again | `a_restarted_follower_hears_of_the_commit_index_again` `followers_learn_of_a_commit_at_once` |
//! | B6 | followers are in one of three states: probe, replicate, checkpoint; a flow-control window limits messages and bytes, but not the commit index | `window-ignored` `the_window_bounds_what_is_under_way` `a_learner_is_throttled_to_one_small_append_plus_twice_the_log_growth` `appends_pause_at_the_window_and_the_commit_index_goes_on` |
//! | B7 | appends to a follower that arrive together share one log write | `parts_of_one_turn_share_an_entry_and_keep_their_places` `records_are_batched_while_a_write_is_in_flight` |
//! | B8 | one probe for each term, not for each entry, finds where logs match | `figure_7_is_repaired_with_one_probe_per_term` `a_hint_is_the_last_place_where_logs_can_agree` |
//! | B9 | answers to heartbeats cause a retry of what was lost | `probe-never-repeated` `lost-appends-not-noticed` `an_answer_to_a_heartbeat_ends_a_probe` `a_lost_append_is_noticed_by_the_next_heartbeat` |
//! | B10 | the bytes of proposals in progress are limited, and committed entries free their share | `proposals-unbounded` `room-never-given-back` `uncommitted_proposals_are_limited_in_bytes` |
//! | B11 | an answer waits for commit and apply, and for nothing else | `nothing_is_answered_or_visible_before_it_is_durable` |
//! | B12 | old entries are sent from memory, together with the term of the entry before them | `terms_are_known_from_the_last_compacted_entry_to_the_last_entry` `a_slow_follower_gets_a_checkpoint_and_then_the_log` |
//! | B13 | backpressure: a leader that cannot commit refuses proposals | `a_leader_that_cannot_commit_limits_its_proposals` |
//! | D1 | a linearizable read notes the commit index, then confirms leadership with a round, then waits until the index is applied | `reads-not-confirmed` `reads-before-the-own-term-commits` `reads-do-not-await-apply` `reads-join-the-round-under-way` `rounds-not-looked-at-after-changes` `a_leader_that_is_cut_off_answers_no_reads` `a_lost_read_index_request_times_out` |
//! | D2 | the leader numbers the rounds | `rounds-not-numbered` `read-numbers-begin-at-one` `a_late_answer_confirms_no_later_round` `reads_that_gather_share_a_round` `read_rounds_overlap_on_a_slow_network` |
//! | D3 | a read is answered as of the index that was noted for it | `a_read_round_and_a_transfer_do_not_mix_up` `followers-read-by-themselves` |
//! | D4 | reads ask the same quorum that commits | `one-answer-confirms-reads` |
//! | D5 | leader leases | waits |
//! | D6 | followers ask the leader for a read index, and answer from their own state | `followers-read-by-themselves` `a_follower_asks_the_leader_and_reads_its_own_state` `reads_after_a_failover_go_to_the_new_leader` |
//! | D7 | answers carry the applied index | `top_k_reads_do_not_block_other_requests` `reads-do-not-await-apply` |
//! | D8 | the age of a state counts from when the answered question was sent | `ages-count-from-arrival` `staleness_is_measured_from_when_the_follower_sent_its_request` `a_freshness_timestamp_takes_effect_once_its_commit_index_is_applied` |
//! | D9 | a follower's request needs no round if leader and follower are a quorum, and an entry of the leader's term is committed | `requests-answered-before-the-own-term-commits` `a-learner-confirms-its-read` `two-of-five-confirm-a-read` `one-half-confirms-a-read` `a_follower_asks_the_leader_and_reads_its_own_state` `a_follower_of_five_needs_a_round_for_its_read` `a_lone_read_at_a_follower_takes_two_messages` |
//! | E1 | joint changes, one at a time, and only after an entry of the leader's own term is committed | `changed-before-the-own-term-commits` `voters-changed-in-one-step` `changes-overlap` `one_change_at_a_time` `two_leaders_and_two_changes_make_no_two_majorities` |
//! | E2 | the latest configuration in the log is in effect, and no other | `configuration-not-reverted` `a_truncated_configuration_change_is_reverted` `the_latest_configuration_counts_committed_or_not` |
//! | E3 | both sets of voters elect the leader; a voter that is being removed may have to lead | `joint-elects-by-the-incoming-half` `dismissed-voters-do-not-lead` `a_dismissed_server_leads_until_its_dismissal_is_committed` |
//! | E4 | a leader that is being removed leads until that is committed, and does not count itself | `leader-counts-itself-always` `removed-leader-stays` `a_dismissed_leader_does_not_count_itself` `the_leader_is_exchanged_in_one_joint_change` |
//! | E5 | any leader ends a joint configuration | `joint-left-at-once` `joint-never-left` |
//! | E6 | a new replica is a learner first, and votes when it has caught up; a removed voter is a learner before it leaves | `a_voter_is_added_as_a_learner_first` `a_lagging_replica_cannot_become_a_voter` `impossible_changes_are_refused_by_name` |
//! | E7 | replica ids are never reused | `replica-ids-reused` `replicas-written-to-before-they-are-added` `a_new_replica_gets_messages_only_once_its_addition_is_committed` `a_new_leader_replicates_to_a_newly_added_voter` |
//! | E8 | a replica that has lost acknowledged entries does not count any more | `amnesia-accepted` `a_follower_that_lost_its_disk_is_given_up` `only_what_was_sent_after_an_acknowledgement_can_contradict_it` |
//! | E9 | a checkpoint contains the configuration of its index | `checkpoints-carry-the-latest-configuration` `checkpoints-forget-the-configuration` `log-begins-without-configuration` |
//! | E10 | witnesses | waits |
//! | E11 | a group follows placements in the order of their revisions, also under later leaders | `older-placements-followed` `late_copies_of_older_placements_are_refused` `a_group_follows_one_placement_after_another` |
//! | F1 | a checkpoint names its entry by index and term | `checkpoints-carry-the-current-term` `replay-over-newer-pages` |
//! | F2 | a single record makes a checkpoint valid | `installation-not-logged` `a_cut_and_an_installed_checkpoint_are_found_again` |
//! | F3 | a log that holds the checkpoint's entry is kept, any other is replaced | `checkpoints-keep-a-conflicting-log` `checkpoints-drop-a-good-log` `a_slow_follower_gets_a_checkpoint_and_then_the_log` |
//! | F4 | a checkpoint that contradicts committed entries stops the replica | `a_checkpoint_that_contradicts_what_is_committed_is_a_fault` |
//! | F5 | a transfer continues at the offset that the follower asks for | `chunks-stored-at-any-offset` `a_checkpoint_resumes_where_it_broke_off` `a_late_reply_does_not_duplicate_snapshot_chunks` |
//! | F6 | any acknowledgement from which the log can continue ends a transfer | `a_snapshot_transfer_ends_when_the_log_suffices` |
//! | F7 | the log is kept short, with some old entries for followers that are behind | `the_log_stays_bounded` `trimming_stops_at_the_byte_target_or_the_given_index` |
//! | F8 | a log segment is freed when no group needs it | `unreleased_segments_are_kept` `released_segments_are_recycled_and_votes_survive_them` |
//! | F9 | checkpoints are written at a limited rate | `spent_tokens_refill_at_the_minimum_rate` |
//! | F10 | checkpoint files are verified before they are decoded | `cut_and_flipped_archives_never_panic` |
//! | G1 | a log with a failed write is poisoned and stays so | `a_failed_write_poisons_the_log_permanently` |
//! | G2 | directories are synced too | `a_segment_is_zero_filled_synced_and_durably_renamed_before_use` |
//! | G3 | only a torn write at the end of the log is removed | `every_tear_of_the_last_write_keeps_what_was_acknowledged` `every_flipped_byte_is_refused_or_harmless` |
//! | G4 | repair from other replicas | waits |
//! | G5 | a record is valid only at its own position | `a_record_from_another_store_segment_or_position_is_refused` |
//! | G6 | space is reserved, so that a full disk is no crash | `a_full_disk_leaves_a_reserve_and_recovers` |
//! | G7 | files are scrubbed while the store runs | `stale-findings-believed` `rotation-taken-for-repair` |
//! | G8 | a state is saved together with its index, or built again | `a_restart_begins_with_the_newest_checkpoint` `page-taken-as-of-the-start` |
//! | H1 | the deduplication table is replicated state | `retry-applied-again` `a_retry_is_answered_with_the_original_result_also_after_a_restart` |
//! | H2 | clients say which answers they have, and only those are forgotten | `unacknowledged-outcomes-dropped` `what_the_client_has_settled_is_forgotten_and_never_counted_again` |
//! | H3 | sessions expire by log entries | `expired-taken-for-new` `sessions_expire_by_age_and_their_late_copies_are_refused` |
//! | H4 | the store itself never proposes a request twice | `refused-although-appended` `copies_in_one_entry_count_once` |
//! | H5 | a timeout is not a failure: the outcome is unknown | `refused-although-appended` `loss-taken-for-never-sent` |
//! | H6 | a used request number with other content is an error | `content-not-compared` |
//! | H7 | sessions of shards that were split or moved | `sessions-go-to-one-child` |
//! | I1 | heartbeats of a store share a frame, and each has the term of its own group | `frames-carry-one-term` `beats_of_many_groups_share_a_frame_and_keep_their_terms` |
//! | I2 | one failure detector per node | waits |
//! | I3 | idle groups send fewer heartbeats, and still replace a leader that is cut off | `idle-followers-never-campaign` `idle-followers-grant-pre-votes` `woken-leader-checks-quorum-at-once` `silent-members-keep-groups-active` `a_leader_that_is_cut_off_is_replaced_in_time` `a_restarted_follower_changes_no_leader` |
//! | I4 | the work of one loop iteration is limited | `top_k_reads_do_not_block_other_requests` `a_lone_voter_leads_only_once_its_vote_is_durable` |
//! | I5 | groups share log writes (group commit) | `records_are_batched_while_a_write_is_in_flight` |
//! | I6 | all groups on a stalled disk hand over | `leads-with-a-stalled-log` `a_sole_voter_with_a_slow_disk_goes_on` |
//! | L1 | election timeouts are random, and restart on contact with the leader | `election_timeouts_are_spread_over_an_interval` `heartbeats_keep_elections_away` `a_split_vote_is_followed_by_another_election` `pre_votes_that_cross_leave_one_candidate` `a_pre_vote_of_a_shorter_log_is_answered_with_a_pre_vote` |
//! | L2 | pre-votes change no state | `votes_are_refused_while_a_leader_is_heard` `a_replica_that_lags_gets_no_pre_votes` |
//! | L3 | a leader without answers from a quorum steps down; a leader with contact to its followers is not deposed | `leads-without-a-quorum` `candidates-depose-a-heard-leader` `a_leader_that_nobody_answers_steps_down` |
//! | L4 | a replica in a later term answers with that term, so that the leader catches up with it | `old-leaders-not-answered` `a_replica_stuck_in_a_later_term_is_freed` |
//! | L5 | votes do not depend on the voter's configuration; a removed server disturbs nobody | `only-members-get-votes` `a_learner_votes_before_it_learns_of_its_promotion` `a_removed_server_disturbs_nobody` |
//! | L6 | a replica without a vote does not campaign | `dismissed-voters-do-not-lead` `a_voter_is_added_as_a_learner_first` |
//! | L7 | leadership transfer: the log first, committed, no proposals meanwhile, no pre-vote, and a timeout | `transfers-never-end` `late-timeouts-heeded` `a_transfer_waits_for_the_log_and_beats_stickiness` `a_transfer_waits_until_the_log_is_committed` `a_transfer_that_comes_to_nothing_ends` `a_late_acknowledgement_does_not_end_a_transfer` `a_lost_request_to_take_over_is_sent_again` `a_late_request_to_lead_is_ignored` `a_dismissed_leader_hands_over_under_load` |
//! | L8 | a leader with a stalled disk hands over to a better successor | `leads-with-a-stalled-log` `a_leader_whose_disk_stands_still_gives_way` `a_stalled_leader_that_cannot_send_a_snapshot_steps_down` |
//! | L9 | the number of concurrent campaigns in a store is limited, and failed ones let others try | `lost-campaigns-keep-their-turn` |
//! | L10 | a replica on a full disk leads only if no other can | `full-disks-lead` `a_replica_on_a_full_disk_lets_others_campaign_first` |
//! | L11 | a group is formatted once, and everywhere in the same way | `log-begins-without-configuration` `the_meta_shard_writes_the_map_down_once` |
//! | L12 | a message is for one replica and one run of its process | `votes_from_non_members_are_ignored` `replica-ids-reused` `read-numbers-begin-at-one` |
//! | R1 | a replica begins when the entry that adds it is committed, and never again once it was removed | `replicas-written-to-before-they-are-added` `replica-ids-reused` |
//! | R4 | only committed entries are applied, and the leader counts its own copy when it is durable | `applied-before-committed` `leader-counts-what-is-not-durable` `a_leader_that_lost_its_own_tail_gets_it_back` |
//! | R5 | a refused proposal is in no log | `refused-although-appended` |
//! | R6 | no campaigns with a stalled log, except by a sole voter | `a_leader_whose_disk_stands_still_gives_way` `a_sole_voter_with_a_slow_disk_goes_on` `terms-outrun-the-disk` `elections-never-slow-down` |
