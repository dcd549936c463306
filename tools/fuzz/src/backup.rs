//! Target `backup`: the reader of backup files, and the choice among their ranges.
//!
//! ```text
//! u8 what │ 0  a file as it is
//!         │ 1  envelopes, each as u8 kind │ u16 length │ content; they get the right checksums
//! ```

use std::collections::BTreeMap;

use dkc::backup::{
    Catalog, EnvelopeWriter, Header, Item, Range, ReadError, Reader, Selection, SourceId, Summary, Table, Writer,
};
use dkc::cluster::codec::Encode;
use dkc::cluster::state::ClusterState;
use dkc::types::event::EventRecord;
use dkc::types::ids::{KeyHash, NamespaceId, Revision, SessionId, UnixMillis};
use dkc::types::namespace::Namespace;
use dkc::types::operation::KeyState;
use dkc::types::session::SavedName;
use dkc::wire::calls::quotas::SetQuotas;

use crate::allocator::peak_of;
use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

const AS_IT_IS: u8 = 0;
const SEALED: u8 = 1;

/// Memory for checking a file, whatever lengths it claims: a few envelopes.
const MEMORY_BYTES_MAX: usize = 24 << 20;

type Row = (Table, Vec<u8>, i64, Option<UnixMillis>);

/// All that a file holds. The keys of each range are sorted.
#[derive(Debug, PartialEq, Eq)]
struct Content {
    header: Header,
    ranges: Vec<(Range, Vec<Row>)>,
    /// By the position of the range, the table and the key.
    ids: BTreeMap<(usize, Table, Vec<u8>), Vec<EventRecord>>,
    catalog: Option<Box<Catalog>>,
}

/// Runs the target; the module documentation describes the input.
pub fn backup(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let file = if script.byte() == SEALED { sealed(script) } else { script.rest().to_vec() };
    let (summary, peak) = peak_of(|| Summary::read(&file[..]));
    assert!(peak <= MEMORY_BYTES_MAX, "checking a file took {peak} bytes");
    let Ok(summary) = summary else { return };
    check_selection(&file, summary);
    let content = read(&file).expect("the file has passed all checks");
    assert_eq!(read(&write(&content, fault)).expect("a file that was just written"), content);
}

fn sealed(mut script: Script<'_>) -> Vec<u8> {
    let mut file = Vec::new();
    let mut envelopes = EnvelopeWriter::new(&mut file).expect("memory does not fail");
    while !script.is_empty() {
        let (kind, length) = (script.byte(), script.short());
        envelopes.write(kind, script.take(length)).expect("it is short");
    }
    file
}

/// The spans cover all hashes, and a key that is selected is in a span of its own range.
fn check_selection(file: &[u8], summary: Summary) {
    let (seed, files) = (summary.header.routing_seed, [summary]);
    let selection = Selection::of(&files).expect("one file has one cluster");
    let spans = &selection.spans;
    assert_eq!((spans[0].first, spans[spans.len() - 1].last), (KeyHash(0), KeyHash(u64::MAX)));
    assert!(spans.windows(2).all(|pair| pair[0].last.0 + 1 == pair[1].first.0));
    let (mut reader, mut ranges) = (Reader::new(file).expect("checked"), 0);
    loop {
        match reader.next_item().expect("checked") {
            Item::Range(_) => ranges += 1,
            Item::Block(mut block) => {
                let source = SourceId { file: 0, range: ranges - 1 };
                selection.filter(source, &mut block);
                for hash in block.keys.iter().map(|key| block.table.scope.hasher(seed).hash(key)) {
                    assert!(
                        spans
                            .iter()
                            .any(|span| span.source == Some(source) && (span.first..=span.last).contains(&hash))
                    );
                }
            }
            Item::Ids(_) | Item::KeylessIds(_) | Item::History(_) => {}
            Item::End(..) => return,
        }
    }
}

fn read(file: &[u8]) -> Result<Content, ReadError> {
    let mut reader = Reader::new(file)?;
    let mut ranges: Vec<(Range, Vec<Row>)> = Vec::new();
    let (mut ids, mut table) = (BTreeMap::<_, Vec<_>>::new(), Table::default());
    loop {
        match reader.next_item()? {
            Item::Range(range) => ranges.push((range, Vec::new())),
            Item::Block(block) => {
                let rows = block.rows().map(|(key, state)| (block.table, key.to_vec(), state.count, state.deadline));
                ranges.last_mut().expect("a block has a range").1.extend(rows);
                table = block.table;
            }
            Item::Ids(block) => {
                for (key, records) in block.rows() {
                    ids.entry((ranges.len() - 1, table, key.to_vec())).or_default().extend_from_slice(records);
                }
            }
            Item::KeylessIds(_) | Item::History(_) => {}
            Item::End(catalog, _) => {
                ranges.iter_mut().for_each(|(_, rows)| rows.sort());
                return Ok(Content { header: reader.header(), ranges, ids, catalog });
            }
        }
    }
}

/// The planted fault loses the signs of counts.
fn write(content: &Content, fault: Fault) -> Vec<u8> {
    let mut file = Vec::new();
    let mut write = || {
        let mut writer = Writer::new(&mut file, &content.header)?;
        let mut ids = content.ids.clone();
        for (position, (range, rows)) in content.ranges.iter().enumerate() {
            writer.begin_range(range)?;
            for (table, key, count, deadline) in rows {
                let count = if fault.is_planted() { count.wrapping_abs() } else { *count };
                writer.add(*table, key, KeyState { count, deadline: *deadline })?;
                ids.remove(&(position, *table, key.clone()))
                    .into_iter()
                    .flatten()
                    .try_for_each(|id| writer.add_id(id))?;
            }
        }
        writer.finish(content.catalog.as_deref())
    };
    write().expect("memory does not fail");
    file
}

/// The seeds: a small file, and the same content as envelopes to be sealed.
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let header = Header { routing_seed: 7, ..Header::default() };
    let range = Range { last: KeyHash(u64::MAX), ..Range::default() };
    let calendar = crate::seeds::calendar();
    let views = Namespace {
        id: NamespaceId(1),
        name: "views".to_owned(),
        periods: Some(calendar.slots()),
        ..Namespace::default()
    };
    let names = vec![SavedName { name: b"job".to_vec(), session: SessionId(3), closed: None }];
    let calendars = [(views.id, calendar)].into();
    let catalog = Catalog { last_namespace: views.id, calendars, namespaces: vec![views], names, ..Catalog::default() };
    let mut cluster = ClusterState::default();
    let changes = ["=25%", "views*=4GiB"].map(|text| text.parse().expect("a change"));
    cluster.set_quotas(&SetQuotas::new(changes.into(), Revision(0))).expect("the first quotas");
    // The default table, and two keys: "ab" with 1, and "ac" with -2.
    let block = [&[0; 28][..], &[2, 0, 0, 0], &[0, 1, 0, 0], &[2, 2, 0, 0], &[2, 3], &[0; 14], b"abc"].concat();
    // "ad" with 1, and a deadline.
    let expiring = [&[0; 28][..], &[1, 0, 0, 0], &[0, 0], &[2, 0], &[2], &[0; 7], &[9; 6], b"ad"].concat();
    let envelopes = [
        (1, header.encode()),
        (2, range.encode()),
        (3, block),
        // Two event ids of "ac".
        (10, [&[2, 0][..], b"ac", &[2, 0], &[1; EventRecord::BYTES], &[2; EventRecord::BYTES]].concat()),
        (8, expiring),
        (2, Range { first: KeyHash(1 << 63), ..range }.encode()),
        (4, catalog.encode()),
        (9, dkc::wire::calls::Payload::encode(&catalog.calendars)),
        (11, dkc::wire::calls::Payload::encode(cluster.quotas())),
        (5, catalog.names.encode()),
        (7, vec![2, 3]),
    ];
    let framed =
        |(kind, content): &(u8, Vec<u8>)| [&[*kind], &(content.len() as u16).to_le_bytes()[..], content].concat();
    let script: Vec<u8> = envelopes.iter().flat_map(framed).collect();
    let file = sealed(Script::new(&script));
    vec![
        ("file".to_owned(), [&[AS_IT_IS], &file[..]].concat()),
        ("envelopes".to_owned(), [&[SEALED], &script[..]].concat()),
    ]
}
