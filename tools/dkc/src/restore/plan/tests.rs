//! The plan of a restore for each state of a cluster.

use super::*;
use crate::restore::survey::Contents;
use RestoreMode::{Add, Empty, Missing};
use RestoreState::{Abandoned, Finished, Stranded, Unfinished};

/// How the selection of the earlier restore relates to the wanted one.
#[derive(Clone, Copy, Debug)]
enum Selection {
    Same,
    OtherKeys,
    OtherPeriod,
    /// The earlier restore was of all namespaces.
    Wider,
    OtherNamespace,
}

fn survey(mode: RestoreMode) -> Survey {
    let namespaces = ["a".to_owned()].into();
    let wanted = RestoreRecord { mode, job: 1, namespaces, fills: mode == Empty, ..RestoreRecord::default() };
    Survey { wanted, ..Survey::default() }
}

/// A survey of a namespace with keys, after another restore.
fn after(mode: RestoreMode, (earlier_mode, state): (RestoreMode, RestoreState), selection: Selection) -> Survey {
    let mut survey = survey(mode);
    let mut record = RestoreRecord { number: 1, mode: earlier_mode, state, ..survey.wanted.clone() };
    match selection {
        Selection::Same => {}
        Selection::OtherKeys => record.job = 2,
        Selection::OtherPeriod => record.period = Some(7),
        Selection::Wider => _ = record.namespaces.insert(String::new()),
        Selection::OtherNamespace => record.namespaces = ["b".to_owned()].into(),
    }
    survey.earlier.push(Earlier { record, ..Earlier::default() });
    survey.contents.keys = Some("it has keys".to_owned());
    survey
}

/// The name of each refusal, and words that only it has.
const REFUSALS: [(&str, &str); 7] = [
    ("overlaps", "another restore is unfinished"),
    ("stranded", "cannot resume"),
    ("keys", "it has keys"),
    ("ids", "still has the event ids"),
    ("covered", "an earlier restore has covered"),
    ("replayed", "clients have replayed"),
    ("room", "make room"),
];

fn outcome(survey: &Survey) -> &'static str {
    match plan(survey) {
        Plan::Finished(_) => "finished",
        Plan::Resume(_) => "resume",
        Plan::Begin { replaces: None } => "begin",
        Plan::Begin { replaces: Some(_) } => "replace",
        Plan::Refuse(why) => REFUSALS.iter().find(|(_, words)| why.contains(words)).expect("a known refusal").0,
    }
}

#[test]
fn each_mode_after_each_earlier_restore_has_its_plan() {
    const SAME: &[Selection] = &[Selection::Same];
    const OVERLAPPING: &[Selection] = &[Selection::OtherKeys, Selection::OtherPeriod, Selection::Wider];
    const APART: &[Selection] = &[Selection::OtherNamespace];
    const COUNTING: &[RestoreMode] = &[Empty, Add];
    const UNFINISHED: &[RestoreState] = &[Unfinished, Stranded];

    // The selection, mode and state of the earlier restore, and the plans without an option, with --add and --missing.
    type Row<'a> = (&'a [Selection], &'a [RestoreMode], &'a [RestoreState], [&'a str; 3]);
    let table: [Row<'_>; 10] = [
        (SAME, COUNTING, &[Unfinished], ["resume", "resume", "overlaps"]),
        (SAME, COUNTING, &[Stranded], ["stranded", "stranded", "overlaps"]),
        (SAME, COUNTING, &[Finished], ["finished", "finished", "begin"]),
        (SAME, COUNTING, &[Abandoned], ["keys", "begin", "begin"]),
        (SAME, &[Missing], UNFINISHED, ["overlaps", "overlaps", "replace"]),
        (SAME, &[Missing], &[Finished, Abandoned], ["keys", "begin", "begin"]),
        (OVERLAPPING, COUNTING, UNFINISHED, ["overlaps", "overlaps", "overlaps"]),
        (OVERLAPPING, &[Missing], UNFINISHED, ["overlaps", "overlaps", "begin"]),
        (OVERLAPPING, &[Empty, Add, Missing], &[Finished, Abandoned], ["keys", "begin", "begin"]),
        (APART, &[Empty, Add, Missing], &[Unfinished, Stranded, Finished, Abandoned], ["keys", "begin", "begin"]),
    ];
    let mut cases = 0;
    for (selections, modes, states, expected) in table {
        for &selection in selections {
            for earlier in modes.iter().flat_map(|mode| states.iter().map(|state| (*mode, *state))) {
                let plans = [Empty, Add, Missing].map(|mode| outcome(&after(mode, earlier, selection)));
                assert_eq!(plans, expected, "after {earlier:?} with {selection:?}");
                cases += 1;
            }
        }
    }
    assert_eq!(cases, 5 * 3 * 4, "the table has every combination");
}

#[test]
fn event_ids_keep_two_restores_of_missing_keys_apart() {
    for (own, other) in [(true, false), (false, true)] {
        let mut survey = after(Missing, (Missing, Unfinished), Selection::OtherKeys);
        (survey.wanted.has_ids, survey.earlier[0].record.has_ids) = (own, other);
        assert_eq!(outcome(&survey), "overlaps");
    }
}

#[test]
fn the_restore_of_an_older_version_is_recognized_but_not_resumed() {
    for (state, expected) in [(Finished, "finished"), (Unfinished, "overlaps")] {
        let mut survey = after(Add, (Empty, state), Selection::Same);
        survey.earlier[0].record.number = 0;
        assert_eq!(outcome(&survey), expected);
    }
}

#[test]
fn only_a_part_that_is_empty_again_is_restored_again() {
    for (mode, is_everything, expected) in
        [(Empty, false, "begin"), (Empty, true, "finished"), (Add, false, "finished")]
    {
        let survey = after(mode, (Empty, Finished), Selection::Same);
        assert_eq!(outcome(&Survey { is_everything, contents: Contents::default(), ..survey }), expected);
    }
}

#[test]
fn the_contents_of_the_cluster_refuse_a_new_restore() {
    let text = || Some(String::new());
    for (mode, contents, is_partial, expected) in [
        (Empty, Contents::default(), false, "begin"),
        (Empty, Contents { has_ids: true, ..Contents::default() }, true, "ids"),
        (Missing, Contents { has_ids: true, ..Contents::default() }, false, "begin"),
        (Add, Contents { covered: text().zip(text()), ..Contents::default() }, true, "covered"),
        (Add, Contents { replayed: 1, ..Contents::default() }, true, "replayed"),
        (Empty, Contents { shortage: text(), ..Contents::default() }, false, "room"),
        (Empty, Contents { shortage: text(), ..Contents::default() }, true, "begin"),
    ] {
        assert_eq!(outcome(&Survey { contents, is_partial, ..survey(mode) }), expected);
    }
}
