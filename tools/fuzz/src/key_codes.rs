//! Target `key_codes`: the compression of keys.
//!
//! ```text
//! u8 how many strings are the sample │ strings, each: u16 length, bytes
//! ```
//!
//! A symbol table is trained on the sample. Then each string is encoded as a key, and also decoded as codes.

use dkc::counters::{KEY_BUFFER, Symbols};
use dkc::types::limits::KEY_BYTES_MAX;

use crate::script::Script;
use crate::{Fault, INPUT_BYTES_MAX};

/// Runs the target; the module documentation describes the input.
pub fn key_codes(input: &[u8], fault: Fault) {
    if input.len() > INPUT_BYTES_MAX {
        return;
    }
    let mut script = Script::new(input);
    let (sample, mut strings) = (usize::from(script.byte()), Vec::new());
    while !script.is_empty() {
        let length = script.short() % (KEY_BYTES_MAX + 1);
        strings.push(script.take(length));
    }
    let symbols = Symbols::train(&strings[..sample.min(strings.len())]);
    for string in strings {
        check_key(&symbols, string, fault);
        check_codes(&symbols, string);
    }
}

fn check_key(symbols: &Symbols, key: &[u8], fault: Fault) {
    let (mut codes, mut buffer) = (KEY_BUFFER, KEY_BUFFER);
    // The planted fault: a zero at the end of a key is taken for padding.
    let encoded = key.strip_suffix(&[0]).filter(|_| fault.is_planted()).unwrap_or(key);
    let codes = symbols.encode(encoded, &mut codes);
    assert!(codes.len() <= key.len() + 1, "codes are at most a byte longer than their key");
    assert_eq!(symbols.decode(codes, &mut buffer), Some(key), "a key decodes to itself");
    assert_eq!(symbols.decoded_len(codes), key.len(), "the length is known without decoding");
}

fn check_codes(symbols: &Symbols, codes: &[u8]) {
    let (mut long, mut short) = (KEY_BUFFER, [0xa5; 24]);
    let key = symbols.decode(codes, &mut long);
    assert!(key.is_none_or(|key| key.len() == symbols.decoded_len(codes)), "the length is known without decoding");
    assert!(symbols.decode(codes, &mut short).is_none_or(|same| Some(same) == key), "the buffer does not matter");
}

pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let input = |sample: u8, keys: &[Vec<u8>]| {
        let strings = keys.iter().flat_map(|key| [&(key.len() as u16).to_le_bytes()[..], key].concat());
        std::iter::once(sample).chain(strings).collect()
    };
    let numbers: Vec<Vec<u8>> = (0..40).map(|number| format!("key:{:012}", number * 37).into_bytes()).collect();
    let extremes = [vec![7; KEY_BYTES_MAX], vec![255, 254, 1], vec![254; KEY_BYTES_MAX], vec![255]];
    vec![("numbers".into(), input(32, &numbers)), ("extremes".into(), input(1, &extremes))]
}
