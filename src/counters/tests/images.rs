//! Page images: what they hold, their size, and what the loader refuses.

use super::compression::{NUMBERS, USERS, config, filled, layout, update};
use crate::archive::{self, DeadlinePagePiece, EnvelopeContent, PageImage};
use crate::checkpoint::CountersRestore;
use crate::*;
use dkc_testkit::mutant;
use dkc_types::throttle::Rate;

fn compressed() -> CountersConfig {
    config(Some(Compression::DEFAULT))
}

fn image_of(page: PageView<'_>) -> Option<PageImage> {
    let mut image = PageImage::default();
    page.save_image(Index(1), &mut image).then_some(image)
}

fn images(counters: &Counters) -> Vec<PageImage> {
    counters.pages().map(|page| image_of(page).expect("the page is compressed")).collect()
}

fn add(restore: &mut CountersRestore, image: &PageImage) -> Result<(), &'static str> {
    restore.image(archive::page_image(&image.archive())?)
}

/// The counters after a checkpoint with images, and a start with this configuration.
pub(super) fn restarted(counters: &Counters, config: &CountersConfig) -> Counters {
    let mut restore = CountersRestore::new(config.clone());
    for page in counters.pages() {
        if let Some(image) = image_of(page) {
            add(&mut restore, &image).expect("a saved image fits");
            continue;
        }
        let saved: Vec<_> = page.counters().map(|one| (one.key.to_vec(), one.count, one.deadline)).collect();
        let saved = saved.iter().map(|&(ref key, count, deadline)| (&key[..], KeyState { count, deadline }));
        restore.page(page.extent(), Index(1), page.len(), saved).expect("a saved page fits");
    }
    restore.finish().expect("all pages are there").0
}

#[test]
fn images_with_gaps_deadlines_and_members_are_restored_with_and_without_compression() {
    let first = compressed();
    let mut live = filled(&first, (0..9_000).map(|number| NUMBERS(number, 0)));
    for number in (0..9_000).step_by(23) {
        let (key, deadline) = (NUMBERS(number, 0), (number % 2 == 0).then_some(UnixMillis(number)));
        let state = (number % 3 > 0).then(|| KeyState { count: mix(number) as i64 >> (number % 64), deadline });
        live.operate(KeyHash::of(0, &key), &key, |_| state);
    }
    assert!(images(&live).len() > 2);
    let symbol_bytes = first.pool.symbol_bytes();
    for (config, symbol_bytes_max) in [(first, symbol_bytes), (compressed(), symbol_bytes), (config(None), 0)] {
        let mut again = restarted(&live, &config);
        again.invariants();
        assert!(layout(&again) == layout(&live));
        assert_eq!(again.top(10), live.top(10));
        assert_eq!(again.saved_bytes() > 0, config.compression.is_some());
        assert!(config.pool.symbol_bytes() <= symbol_bytes_max, "equal symbol tables are shared");
    }
}

#[test]
fn images_have_no_bytes_of_deleted_keys() {
    // No symbol has these bytes, so the keys are stored as they are.
    let secret = |number: u8| [&[b'#'; 40][..], &[number]].concat();
    let has_secret = |counters: &Counters| {
        images(counters).iter().any(|image| image.archive().windows(6).any(|bytes| bytes == b"######"))
    };
    let config = compressed();
    // Another table leaves its keys in the free blocks.
    let mut blocks: Vec<_> = (0..512).map(|_| config.pool.take()).collect();
    blocks.iter_mut().for_each(|block| block.fill(b'#'));
    config.pool.give_back(blocks.into_iter());
    let mut counters = filled(&config, (0..4_000).map(|number| USERS(number, 0)));
    assert!(!has_secret(&counters));
    // The second increment moves the entry.
    for delta in [1, 1_000] {
        (0..8).for_each(|number| update(&mut counters, Update::Add, &secret(number), delta));
    }
    assert!(has_secret(&counters));
    (0..8).for_each(|number| update(&mut counters, Update::Delete, &secret(number), 0));
    assert!(!has_secret(&counters));
}

#[test]
fn bugs_of_images_are_noticed() {
    for name in ["gaps-keep-their-keys", "block-ends-keep-old-keys"] {
        mutant::assert_caught(name, images_have_no_bytes_of_deleted_keys);
    }
    for name in ["images-keep-member-flags", "images-end-at-a-gap"] {
        mutant::assert_caught(name, an_image_of_any_block_size_is_read_as_documented);
    }
}

#[test]
fn a_uuid_key_takes_at_most_26_bytes() {
    let counters = filled(&compressed(), (0..30_000).map(|number| USERS(number, 0)));
    let bytes: usize = images(&counters).iter().map(|image| image.archive().len()).sum();
    assert!(bytes <= 26 * 30_000, "{bytes} bytes");
}

fn buckets_are_saved() {
    // Short keys end up in images, and the longest ones are stored out of line.
    for (config, key_bytes) in [(compressed(), 0), (config(None), 0), (config(None), 200)] {
        let key = |number| [NUMBERS(number, 0), vec![b'x'; key_bytes]].concat();
        let state = |number: u64| {
            let deadline = (!number.is_multiple_of(5)).then_some(UnixMillis(number));
            let rate = Rate::of_numbers([(number % 3) * (mix(number) >> 3), 1 + (mix(number) >> 17)]);
            EntryState::new(KeyState { count: 1 << 20, deadline }, rate)
        };

        // The entries grow when they become buckets, and again when their counts widen.
        let mut live = filled(&config, (0..4_000).map(key));
        for (number, key) in (0..4_000).map(|number| (number, key(number))) {
            let hash = KeyHash::of(0, &key);
            live.operate_on_entry(hash, &key, |_| Some(EntryState { count: 1, ..state(number) }));
            live.apply_batch(&[Increment { hash, key: &key, delta: (1 << 20) - 1 }], &mut Vec::new());
        }
        live.invariants();

        let (mut restore, mut piece) = (CountersRestore::new(config), DeadlinePagePiece::default());
        for page in live.pages() {
            if let Some(image) = image_of(page) {
                add(&mut restore, &image).expect("a saved image fits");
                continue;
            }
            page.save(Index(1), &mut piece);
            let archived = piece.archive();
            let saved = archive::deadline_page(&archived).expect("valid").counters().expect("valid");
            restore.page(page.extent(), Index(1), page.len(), saved).expect("a saved page fits");
        }
        let mut again = restore.finish().expect("all pages are there").0;
        again.invariants();
        for (number, key) in (0..4_000).map(|number| (number, key(number))) {
            assert_eq!(again.operate_on_entry(KeyHash::of(0, &key), &key, |same| same), Some(state(number)));
        }
    }
}

#[test]
fn buckets_keep_their_rates_when_they_move_and_in_a_checkpoint() {
    buckets_are_saved();
    dkc_testkit::mutant::assert_caught("rates-not-saved", buckets_are_saved);
}

fn image_with(keys: u32, blocks: &[u8]) -> PageImage {
    let (symbols, blocks) = (b"\x04key:\x011".to_vec(), blocks.to_vec());
    PageImage { keys, block_bytes: 1_024, symbols, blocks, ..PageImage::default() }
}

/// The layout is a format on disk, so it must not change unnoticed.
#[test]
fn an_image_of_any_block_size_is_read_as_documented() {
    let (member, gap, wide) = ([0x82, 0xfb, 0, 1], [0, 3, 0], [0x23, 0, 1, 0, 255, b'x']);
    let expiring = [31, 0x83, 7, 9, 1, 0, 0, 0, 0, 254, b'a', b'b'];
    for block_bytes in [13, 14, 15, 1_024, 4_096] {
        let mut blocks = [&member[..], &gap, &wide].concat();
        blocks.resize(block_bytes as usize, 0);
        blocks.extend(expiring);
        let mut restore = CountersRestore::new(CountersConfig { candidates: 1, ..compressed() });
        add(&mut restore, &PageImage { block_bytes, ..image_with(3, &blocks) }).expect("the image is valid");
        let (counters, _) = restore.finish().unwrap();
        counters.invariants();
        let found = layout(&counters).concat().into_iter().map(|one| (one.key.to_vec(), one.count, one.deadline));
        let expected = [("key:1", -5, None), ("key:x", 256, None), ("ab", 7, Some(UnixMillis(265)))];
        assert!(found.eq(expected.map(|(key, count, deadline)| (key.as_bytes().to_vec(), count, deadline))));
    }
}

#[test]
fn malformed_images_are_refused() {
    let valid = || image_with(1, &[1, 5, 0]);
    let with_symbols = |symbols: &[u8]| PageImage { symbols: symbols.to_vec(), ..valid() };
    for (image, reason) in [
        (PageImage { keys: 0, ..valid() }, "number of counters"),
        (PageImage { keys: 2, ..valid() }, "number of counters"),
        (PageImage { keys: u32::MAX, ..valid() }, "too many"),
        (PageImage { block_bytes: 0, ..valid() }, "block size"),
        (PageImage { block_bytes: 2, ..valid() }, "crosses"),
        (PageImage { depth: 40, ..valid() }, "in the wrong"),
        (PageImage { depth: 65, ..valid() }, "missing"),
        (with_symbols(&[0]), "symbol table"),
        (with_symbols(&[2, 1]), "symbol table"),
        (with_symbols(&[9; 10]), "symbol table"),
        (with_symbols(&[1; 2 * 255]), "symbol table"),
        (image_with(1, &[1, 5, 0, 1]), "crosses"),
        (image_with(1, &[1, 5, 0, 0, 3]), "crosses"),
        (image_with(1, &[31, 0, 5]), "invalid length"),
        (image_with(1, &[31, 127, 5]), "invalid length"),
        (image_with(1, &[&[31, 127, 5, 9][..], &[0; 19], &[1, 0]].concat()), "rate"),
        (image_with(1, &[31, 128, 5]), "invalid length"),
        (image_with(1, &[31, 255, 5, 0, 0]), "invalid length"),
        (image_with(1, &[2, 5, 0, 255]), "cannot be decoded"),
        (image_with(1, &[2, 5, 0, 2]), "cannot be decoded"),
        (image_with(1, &[1, 5, 254]), "empty"),
        (image_with(2, &[1, 5, 1, 2, 5, 255, b'1']), "duplicate"),
    ] {
        let config = compressed();
        let error = add(&mut CountersRestore::new(config.clone()), &image).expect_err(reason);
        assert!(error.contains(reason), "{error}: {image:?}");
        assert_eq!(config.pool.symbol_bytes(), 0);
    }
}
