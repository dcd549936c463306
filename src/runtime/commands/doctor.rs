//! `dkc-server doctor`: checks whether this machine suits a server with the given settings.
//!
//! It is safe beside a running server: it takes no lock, binds no port, and writes only to files without names. It does
//! compete with that server for the disk, for a few seconds.

mod build;
mod finding;
mod machine;
mod scratch_log;
mod shared_disk;
mod storage;

use crate::runtime::commands::output::print;
use crate::runtime::config::Config;
use crate::runtime::data_dir::node::{Node, NodeError};
use crate::runtime::data_dir::{nodes_file, permissions};
use crate::runtime::os::disk_space::existing_directory;
use crate::runtime::os::owner::owner_reference;
use crate::runtime::server::descriptors::ClusterShape;
use crate::runtime::server::first_start::has_never_served;
use crate::runtime::server::serve_error::ServeError;
use crate::runtime::server::unused_cores;
use finding::Finding;

/// Prints a line for each check.
///
/// # Errors
/// If a check has failed.
pub fn run(config: &Config) -> Result<(), ServeError> {
    let mut failed = 0;
    let mut report = |check: &str, finding: Finding| {
        failed += usize::from(matches!(finding, Finding::Failed(_)));
        let (verdict, text) = match finding {
            Finding::Passed(text) => ("ok", text),
            Finding::Warning(text) => ("WARN", text),
            Finding::Failed(text) => ("FAIL", text),
        };
        // If nobody reads the output, the exit code still tells the result.
        let _ = print(&format!("{verdict:<4}  {check:<14}  {text}\n"));
    };
    let opened = match Node::read_identity(&config.data_dir) {
        // The server would format it again.
        Ok(node) if has_never_served(&config.data_dir, &node) => {
            Err(NodeError::NoDataDirectory { directory: config.data_dir.clone() })
        }
        _ => Node::open(&config.data_dir, config.shape),
    };
    let node = opened.as_ref().ok();
    let shape = node.map_or_else(|| config.new_shape(), |node| node.shape);
    let nodes = nodes_file::read(&config.data_dir).unwrap_or_default();
    let cluster = node.map_or_else(|| ClusterShape::single(shape.stores), |node| ClusterShape::of(node, &nodes));
    let has_log = node.is_some_and(|node| node.opened);

    report("build", build::of_this_program());
    config.warnings.iter().for_each(|warning| report("settings", Finding::Warning(warning.clone())));
    report("kernel", machine::kernel(config.io));
    let unused = node.and_then(|node| unused_cores::warning(node, &nodes, config.stores_of_single_server()));
    report("cores", machine::cores(shape.stores, unused));
    if let Some(finding) = machine::numa_balancing(shape.stores) {
        report("NUMA balancing", finding);
    }
    report("locked memory", machine::locked_memory(config.io, shape.stores));
    report("open files", machine::open_files(&cluster, config.clients.connections));
    report("disk I/O", machine::disk_io(config.io, shape.stores));
    report("memory", machine::memory(config.memory_bytes_for(shape.stores), shape.stores));
    report("huge pages", machine::huge_pages(config.huge_pages));
    report("clock", machine::clock());
    report("clock source", machine::clock_source());
    report("data directory", data_directory(config, opened));
    let directory = existing_directory(&config.data_dir);
    let mount = storage::Mount::of(&directory);
    report("file system", storage::file_system(mount.as_ref()));
    if let Some(mount) = &mount {
        report("mount options", storage::mount_options(mount));
    }
    report("disk space", storage::space(&directory, (!has_log).then_some(shape)));
    let writes = storage::durable_writes(&directory);
    let can_write = !matches!(writes, Finding::Failed(_));
    report("durable writes", writes);
    if can_write && shape.stores > 1 {
        report("disk IOPS", shared_disk::iops(&directory, shape.stores));
    }
    if failed > 0 { Err(ServeError::ChecksFailed(failed)) } else { Ok(()) }
}

fn data_directory(config: &Config, opened: Result<Node, NodeError>) -> Finding {
    let directory = &config.data_dir;
    if let Err(denied) = permissions::check_readable(directory).and_then(|()| permissions::check_writable(directory)) {
        return Finding::failed(denied);
    }
    let path = directory.display();
    match opened {
        Ok(node) if node.removed => Finding::failed(NodeError::Removed { directory: config.data_dir.clone() }),
        Ok(_)
            if let Some(((reference, _), file)) =
                owner_reference(directory).zip(permissions::file_of_root(directory)) =>
        {
            Finding::Warning(format!(
                "{} belongs to root, so the owner of {reference} may get a denied permission; run `sudo chown -R \
                 --reference={reference} {path}`",
                file.display(),
                reference = reference.display()
            ))
        }
        Ok(node) => Finding::Passed(format!("{path} is formatted; stores: {}", node.shape.stores)),
        Err(NodeError::NoDataDirectory { directory }) if config.is_for_member() => {
            Finding::failed(ServeError::NoMember(directory))
        }
        Err(NodeError::NoDataDirectory { .. }) => {
            Finding::Passed(format!("{path} is not formatted yet; stores: {}", config.new_shape().stores))
        }
        Err(error) => Finding::failed(error),
    }
}
