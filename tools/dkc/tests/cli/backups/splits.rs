//! Commands that read or send many keys, while all shards are split between two of their requests.

use std::fs;

use dkc::host::Server;
use dkc::wire::frame::FrameKind;

use super::Site;

/// The keys `k1000` and so on, one on each line. There are enough for several pieces of a scan.
fn lines(keys: u32) -> String {
    (1_000..1_000 + keys).map(|key| format!("k{key}\n")).collect()
}

fn rows(keys: u32) -> String {
    lines(keys).replace('\n', "\t1\n")
}

impl Site {
    /// A server with two shards, and the file `lines`.
    fn with_lines(keys: u32) -> Site {
        let site = Site::of(Server::start_cluster(1, 2));
        fs::write(site.folder.path().join("lines"), lines(keys)).unwrap();
        site
    }

    fn sorted_rows(&self, file: &str) -> String {
        let text = fs::read_to_string(self.folder.path().join(file)).unwrap();
        let mut rows: Vec<&str> = text.split_inclusive('\n').collect();
        rows.sort_unstable();
        rows.concat()
    }
}

#[test]
fn scans_go_on_with_the_children() {
    let site = Site::with_lines(1_000);
    site.printed("count lines");
    // The first shard is split during its scan, and the second one before its turn.
    site.server.split_after(FrameKind::Scan, 1);
    let (_, said) = site.run(0, "export counts.txt");
    assert!(said.contains("1,000 keys exported") && !said.contains("shard 6 at"), "{said}");
    assert_eq!((said.matches("scanned again").count(), site.sorted_rows("counts.txt")), (1, rows(1_000)));

    site.server.split_after(FrameKind::Scan, 0);
    assert_eq!(site.printed("list").len(), rows(1_000).len(), "a pipe gets no row of a shard that is split already");

    site.server.split_after(FrameKind::Scan, 1);
    site.assert_says(0, "delete --prefix k1", "1,000 keys deleted");
    assert_eq!((site.printed("list"), site.server.shards()), (String::new(), 16));
}

#[test]
fn a_backup_has_each_key_once_and_is_restored_while_shards_split() {
    let (site, target) = (Site::with_lines(300), Site::with_lines(0));
    for line in ["namespace create shop", "count lines", "-n shop count lines"] {
        site.printed(line);
    }
    // The catalog twice, then the first table of the first shard.
    site.server.split_after(FrameKind::Call, 3);
    site.printed("backup night.dkc");
    target.server.split_after(FrameKind::Operate, 1);
    target.printed(&format!("restore {}", site.folder.path().join("night.dkc").display()));
    assert_eq!([site.server.shards(), target.server.shards()], [4, 4]);
    assert_eq!(["list --sorted", "-n shop list --sorted"].map(|line| target.printed(line)), [rows(300), rows(300)]);
}
