//! Tests that a file is imported once, however it is compressed.

use std::fs;
use std::io::Write;
use std::time::Duration;

use dkc::client::blocking::Client;
use dkc::client::core::Op;
use dkc::types::ids::UnixSeconds;
use flate2::{Compression, GzBuilder};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use xxhash_rust::xxh3::xxh3_128;

use super::{DAY, START, Site};

const NOTE: &str = "identical files are counted only once";

fn gzip(text: &[u8], modified: u32) -> Vec<u8> {
    let mut encoder = GzBuilder::new().mtime(modified).write(Vec::new(), Compression::fast());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

/// How the default session name of a file began before 0.8.0.
fn released_name(stored: &[u8]) -> String {
    format!("import-{:032x}", xxh3_128(stored))
}

#[test]
fn a_rotated_file_counts_once_in_any_order() {
    let cases: [(&[u8], &str); 4] = [
        (b"acme,650\n", ""),
        (b"\xef\xbb\xbfacme,650\n", ""),
        (b"\xff\xfea\0c\0m\0e\0,\x006\x005\x000\0\n\0", ""),
        (b"name,calls,units\nacme,2,650\n", " --key-column name --count-column units"),
    ];
    for (first, (text, options)) in cases.into_iter().enumerate() {
        let site = Site::start();
        let mut files = [
            ("u.csv", text.to_vec()),
            ("u.csv.gz", gzip(text, 1)),
            ("u.csv.zst", compress_to_vec(text, CompressionLevel::Fastest)),
            ("u.csv.2.gz", gzip(text, 2)),
        ];
        files.rotate_left(first);
        for (number, (name, stored)) in files.iter().enumerate() {
            fs::write(site.path(name), stored).unwrap();
            let (_, said) = site.run(0, &format!("import {name}{options}"));
            assert_eq!(said.contains(NOTE), number > 0, "{name}: {said}");
        }
        assert_eq!(site.printed("list"), "acme\t650\n");
        let sessions = site.printed("session list");
        assert!(sessions.lines().count() == 1 && sessions.starts_with(&released_name(text)), "{sessions}");
    }
}

#[test]
fn other_content_and_another_session_still_count() {
    let site = Site::start();
    fs::write(site.path("a.gz"), gzip(b"acme,650\n", 1)).unwrap();
    fs::write(site.path("b.gz"), gzip(b"acme,651\n", 1)).unwrap();
    fs::write(site.path("twice.gz"), gzip(&gzip(b"acme,1\n", 1), 1)).unwrap();
    site.run_all(&["import a.gz", "import --add b.gz", "import --session tuesday a.gz"]);
    site.assert_says(1, "import twice.gz", "compressed twice");
    assert_eq!(site.printed("get acme"), "1951\n");
}

#[test]
fn a_finished_session_of_a_released_version_is_used() {
    let site = Site::start();
    let stored = gzip(b"acme,650\n", 1);
    fs::write(site.path("u.csv.gz"), &stored).unwrap();
    site.run_all(&["namespace create a", "namespace create b"]);
    for scope in ["", "-n a "] {
        site.printed(&format!("{scope}import --session {} u.csv.gz", released_name(&stored)));
    }
    for scope in ["", "-n a ", "-n b "] {
        site.printed(&format!("{scope}import u.csv.gz"));
        assert_eq!(site.printed(&format!("{scope}get acme")), "650\n");
    }
    assert_eq!(site.printed("session list").matches(&released_name(&stored)).count(), 2);
}

#[test]
fn an_unfinished_import_resumes_from_the_compressed_file_in_its_period() {
    let stored = gzip("key,1\n".repeat(5_000).as_bytes(), 1);
    let begun_by_a_release = || {
        let site = Site::start();
        fs::write(site.path("rows.csv"), "key,1\n".repeat(5_000)).unwrap();
        site.printed("namespace create daily --every 1d --keep 3");
        let name = format!("{} at {} in namespace 1", released_name(&stored), START / DAY * DAY);
        let mut client = Client::connect(&[site.server.endpoint()], Duration::from_secs(60)).unwrap();
        client.call(Op::OpenTracked { name: name.into() }).unwrap();
        site
    };
    for site in [Site::interrupted("-n daily import rows.csv"), begun_by_a_release()] {
        fs::write(site.path("rows.csv.gz"), &stored).unwrap();
        site.server.set_time(UnixSeconds(START + DAY));
        site.assert_says(0, "-n daily import rows.csv.gz", "is resumed there");
        site.assert_says(0, "-n daily --at 2020-06-15 import rows.csv.gz", NOTE);
        assert_eq!([site.printed("-n daily --at 1d list"), site.printed("-n daily list")], ["key\t5000\n", ""]);

        // A new period has the new name.
        site.assert_says(4, "-n daily import rows.csv.gz", "already imported into the period since 2020-06-15");
        site.printed("-n daily --at 2020-06-16 import rows.csv.gz");
        site.assert_says(0, "-n daily import rows.csv", NOTE);
        assert_eq!(site.printed("-n daily list"), "key\t5000\n");
    }
}
