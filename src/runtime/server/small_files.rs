//! The small files of a data directory that are scrubbed, and their repair from the main thread's memory.
//!
//! `peers.toml` is left out: it is written every few seconds, and a start does without it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::state::ClusterState;
use crate::node_file::checksum::strip_checksum;
use crate::node_file::{self, Node};
use crate::runtime::data_dir::checksummed_file::{FileError, replace};
use crate::runtime::data_dir::nodes_file;
use crate::runtime::disk::scrubber::SmallFile;
use crate::runtime::links::starts_file;
use crate::types::ids::StoreId;

/// Writes small files again.
#[derive(Debug)]
pub(super) struct SmallFiles {
    data_dir: PathBuf,
    stores: u16,
    /// The text of each store's list of starts, by its path. It does not change while the process runs.
    starts: BTreeMap<String, String>,
}

impl SmallFiles {
    pub(super) fn new(data_dir: &Path, stores: u16) -> SmallFiles {
        SmallFiles { data_dir: data_dir.into(), stores, starts: BTreeMap::new() }
    }

    /// The files that the scrubber reads.
    pub(super) fn list(&self) -> Vec<SmallFile> {
        let required =
            [node_file::FILE, node_file::COPY_FILE].map(|name| SmallFile { name: name.into(), must_exist: true });
        let optional = self.starts_files().chain([nodes_file::FILE.into()]);
        required.into_iter().chain(optional.map(|name| SmallFile { name, must_exist: false })).collect()
    }

    /// Reads the lists of starts. Call it once all stores have opened.
    pub(super) fn remember_starts(&mut self) {
        let read = |name: String| {
            let text = strip_checksum(&fs::read(self.data_dir.join(&name)).ok()?).ok()?.to_owned();
            Some((name, text))
        };
        self.starts = self.starts_files().filter_map(read).collect();
    }

    /// Replaces a file of the list. A failure is logged; the scrubber sees that the file is still damaged.
    pub(super) fn rewrite(&self, name: &str, node: &Node, cluster: &ClusterState) {
        let describe = |FileError { action, path, error }| format!("cannot {action} {}: {error}", path.display());
        let result = match name {
            node_file::FILE | node_file::COPY_FILE => node.save(&self.data_dir).map_err(|error| error.to_string()),
            nodes_file::FILE => nodes_file::write(&self.data_dir, cluster).map_err(describe),
            _ => match self.starts.get(name).zip(name.split_once('/')) {
                Some((text, (folder, file))) => {
                    replace(&self.data_dir.join(folder), file, &format!("{file}.tmp"), text).map_err(describe)
                }
                None => Err("it could not be read when the server started".into()),
            },
        };
        if let Err(error) = result {
            tracing::error!(file = name, error, "cannot repair a damaged file; `dkc status` says what to do");
        }
    }

    fn starts_files(&self) -> impl Iterator<Item = String> + use<> {
        (0..self.stores).map(|store| starts_file::relative_path(StoreId(store)))
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::RequestedShape;
    use crate::runtime::server::small_files::*;
    use crate::types::ids::Lsn;

    #[test]
    fn every_listed_file_is_written_again_as_it_was() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let shape = RequestedShape { stores: Some(1), ..RequestedShape::default() };
        let node = Node::open_or_format(folder.path(), shape).expect("it is empty").node;
        let cluster = ClusterState::default();
        nodes_file::write(folder.path(), &cluster).expect("written");
        fs::create_dir_all(folder.path().join("store-000")).expect("created");
        starts_file::begin(folder.path(), StoreId(0), 7, Lsn(9)).expect("the first start");
        let mut files = SmallFiles::new(folder.path(), 1);
        files.remember_starts();
        for SmallFile { name, .. } in files.list() {
            let path = folder.path().join(&name);
            let intact = fs::read(&path).expect("it exists");
            fs::write(&path, "junk").expect("written");
            files.rewrite(&name, &node, &cluster);
            assert_eq!(fs::read(&path).expect("it exists"), intact, "{name}");
        }
    }
}
