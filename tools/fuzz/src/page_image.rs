//! Target `page_image`: loading a page image. The target `checkpoint` covers the envelope and the archive around it.
//!
//! ```text
//! u8 keys │ u16 block size │ u16 bytes of symbols │ symbols │ blocks
//! ```
//!
//! The page covers all hashes, so that any key belongs to it.

use dkc::archive::{self, EnvelopeContent, PageImage};
use dkc::counters::checkpoint::CountersRestore;
use dkc::counters::{Compression, Counters, CountersConfig, Pool};
use dkc::types::ids::{HashRange, Index, KeyHash, UnixMillis};
use dkc::types::operation::KeyState;

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

/// Runs the target; the module documentation describes the input.
pub fn page_image(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let (keys, block_bytes, symbol_bytes) = (script.byte().into(), script.short() as u32, script.short());
    let (symbols, blocks) = (script.take(symbol_bytes).to_vec(), script.rest().to_vec());
    let image = PageImage { keys, block_bytes, symbols, blocks, ..PageImage::default() };
    let mut listed = Vec::new();
    let listing = archive::page_image(&image.archive()).expect("it was just made").for_each(|key, state| {
        // The planted fault: a count loses its sign.
        let count = if fault.is_planted() { state.count.wrapping_abs() } else { state.count };
        listed.push((key.to_vec(), KeyState { count, ..state }));
    });
    let loaded = [Some(Compression::DEFAULT), None].map(|compression| load(&image, compression));
    assert_eq!(loaded[0].is_some(), loaded[1].is_some(), "compression decides whether an image is valid");
    for counters in loaded.into_iter().flatten() {
        assert_eq!(listing, Ok(()), "a malformed image was loaded");
        check(counters, &listed);
    }
}

fn load(image: &PageImage, compression: Option<Compression>) -> Option<Counters> {
    let config = CountersConfig::new(HashRange::ALL, 0, 4);
    let mut restore = CountersRestore::new(CountersConfig { compression, pool: Pool::borrowed(), ..config });
    restore.image(archive::page_image(&image.archive()).expect("it was just made")).ok()?;
    let (mut counters, _) = restore.finish().expect("one page covers all hashes");
    counters.end_replay();
    counters.invariants();
    Some(counters)
}

/// Reads, saves and changes a table that must have exactly the `listed` counters.
fn check(mut counters: Counters, listed: &[(Vec<u8>, KeyState)]) {
    let mut ranking: Vec<_> = listed.iter().map(|(key, state)| (std::cmp::Reverse(state.count), &key[..])).collect();
    ranking.sort_unstable();
    assert!(counters.top(listed.len() + 1).keys.iter().eq(ranking.iter().map(|(_, key)| *key)), "another order");
    let mut image = PageImage::default();
    if counters.pages().all(|page| page.save_image(Index(0), &mut image)) {
        assert_eq!(load(&image, None).map(|again| again.digest()), Some(counters.digest()), "saving changes counters");
    }
    // Entries move or go, and new keys are encoded with the image's symbols.
    let wide = Some(KeyState { count: 1 << 40, deadline: Some(UnixMillis(1)) });
    for (number, (key, state)) in listed.iter().enumerate() {
        let hash = KeyHash::of(0, key);
        assert_eq!(counters.operate(hash, key, |_| wide.filter(|_| number % 2 == 0)), Some(*state), "another state");
        counters.operate(hash, key, |_| Some(*state));
    }
    counters.invariants();
    assert_eq!(counters.len(), listed.len() as u64, "a key was not found again");
}

pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    const SYMBOLS: &[u8] = b"\x04key:\x011\x08-archive";
    let input = |keys: u8, block_bytes: u16, blocks: &[&[u8]]| {
        [&[keys][..], &block_bytes.to_le_bytes(), &[SYMBOLS.len() as u8, 0], SYMBOLS, &blocks.concat()].concat()
    };
    let (member, expiring) = ([0xa3, 0, 1, 0, 255, b'x'], [31, 0x83, 7, 9, 0, 0, 0, 0, 0, 254, b'a', b'b']);
    vec![
        ("entries".into(), input(3, 1_024, &[&[2, 5, 0, 1], &member, &expiring])),
        ("gaps".into(), input(2, 8, &[&[0, 3, 0], &[1, 5, 0], &[0, 0], &[1, 6, 1]])),
        ("long-key".into(), input(1, 1_024, &[&[20, 1], &[2; 20]])),
    ]
}
