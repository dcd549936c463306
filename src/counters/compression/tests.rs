//! Tests of the encoding of single keys. Those of whole tables are in `counters::tests::compression`.

use crate::compression::symbols::Symbol;
use crate::compression::*;
use dkc_testkit::mutant;
use dkc_types::limits::KEY_BYTES_MAX;
use dkc_types::prng::Prng;

/// A key of any length from a few bytes, among them zero and the two codes that are no symbols.
fn key(prng: &mut Prng, alphabet: usize) -> Vec<u8> {
    const BYTES: [u8; 7] = [0, b'a', 254, 255, b'b', 1, 253];
    let length = if prng.chance(1, 30) { KEY_BYTES_MAX - prng.below(3) as usize } else { prng.below(80) as usize };
    let mut byte =
        || if alphabet > BYTES.len() { prng.bits() as u8 } else { BYTES[prng.below(alphabet as u64) as usize] };
    (0..length).map(|_| byte()).collect()
}

#[test]
fn any_key_decodes_to_itself_with_any_table() {
    let (mut codes, mut buffer) = (KEY_BUFFER, KEY_BUFFER);
    for seed in 0..64 {
        let mut prng = Prng::new(seed);
        let sample: Vec<Vec<u8>> = (0..prng.below(40)).map(|_| key(&mut prng, 1 + seed as usize % 8)).collect();
        let symbols = Symbols::train(&sample.iter().map(Vec::as_slice).collect::<Vec<_>>());
        for alphabet in (1..=8).cycle().take(80) {
            let key = key(&mut prng, alphabet);
            let codes = symbols.encode(&key, &mut codes);
            assert!(codes.len() <= key.len() + 1, "seed {seed}");
            let stored = KeyRef::new(codes, Some(&symbols));
            assert_eq!((stored.decode(&mut buffer), stored.plain_len()), (&key[..], key.len()), "seed {seed}");
            assert_eq!(stored.to_vec(), key, "seed {seed}");
        }
    }
}

#[test]
fn encoded_keys_have_the_order_of_plain_keys() {
    for seed in 0..32 {
        let mut prng = Prng::new(seed);
        // Short keys with a common beginning, some with bytes that the table lacks.
        let mut key =
            |alphabet| b"aab".iter().copied().chain(key(&mut prng, alphabet)).take(3 + seed as usize).collect();
        let keys: Vec<Vec<u8>> = [2, 3, 2, 7].into_iter().cycle().take(40).map(&mut key).collect();
        let symbols = Symbols::train(&keys.iter().step_by(2).map(Vec::as_slice).collect::<Vec<_>>());
        let codes: Vec<Vec<u8>> = keys.iter().map(|key| symbols.encode(key, &mut [0; 64]).to_vec()).collect();
        let stored = || keys.iter().zip(codes.iter().map(|codes| KeyRef::new(codes, Some(&symbols))));
        for ((one_key, one), (other_key, other)) in stored().flat_map(|one| stored().map(move |other| (one, other))) {
            let expected = one_key.cmp(other_key);
            assert_eq!([one.cmp(&other), one.cmp(&other_key[..].into())], [expected; 2], "seed {seed}");
        }
    }
}

#[test]
fn a_symbol_that_reaches_past_the_key_is_noticed() {
    mutant::assert_caught("symbols-match-past-the-key", any_key_decodes_to_itself_with_any_table);
}

#[test]
fn the_longest_symbol_wins_in_whatever_order_symbols_were_added() {
    let symbol = |length| Symbol::of(u64::from_le_bytes(*b"abcdefgh"), length);
    let mut symbols = Symbols::EMPTY;
    [4, 1, 8, 2, 3, 6].into_iter().for_each(|length| symbols.add(symbol(length)));
    for (key, expected) in [
        (&b"abcdefgh"[..], &[2][..]),
        (b"abcdefabcd", &[5, 0]),
        (b"abcabaabcdx", &[4, 3, 1, 0, 255, b'x']),
        (b"xyz", &[254, b'x', b'y', b'z']),
    ] {
        assert_eq!(symbols.encode(key, &mut [0; 16]), expected);
    }
}

#[test]
fn symbols_without_room_in_the_lookup_tables_are_left_out() {
    let mut symbols = Symbols::EMPTY;
    // One bucket, and more first bytes than the matrix has rows.
    let keys: Vec<Vec<u8>> = (0..100).flat_map(|byte| [vec![1, 2, 3, byte], vec![byte, 9]]).collect();
    for key in &keys {
        symbols.add(Symbol::of(key.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte)), key.len()));
    }
    let (mut codes, mut single_codes) = (KEY_BUFFER, 0);
    for key in &keys {
        let codes = symbols.encode(key, &mut codes);
        single_codes += usize::from(codes.len() == 1);
        assert_eq!(KeyRef::new(codes, Some(&symbols)).to_vec(), *key);
    }
    assert_eq!(single_codes, 4 + 63);
}

#[test]
fn codes_that_no_key_has_are_refused_or_decoded_within_the_buffer() {
    let symbols = Symbols::train(&[&[7; 64][..]; 16]);
    let mut buffer = KEY_BUFFER;
    assert_eq!(symbols.decode(&[255], &mut buffer), None);
    assert_eq!(symbols.decode(&[0; 2 * KEY_BYTES_MAX], &mut buffer), None);
    assert_eq!(symbols.decode(&[254; 2 * KEY_BYTES_MAX], &mut buffer), None);
    assert_eq!(symbols.decode(&[253], &mut buffer), None);
}
