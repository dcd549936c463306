//! The baseline: what the machine itself can do, one durable write and one round trip over TCP.
//!
//! An increment on one connection needs both, one after the other, so no server can be faster than their sum. Replicas
//! on one machine also wait for its disk and its processors one after another, so the same can be measured with copies.
//! This uses plain blocking system calls on purpose: anybody can check it.

use crate::load::tally::{histogram, record};
use anyhow::Context;
use dkc::wal::AlignedBuffer;
use hdrhistogram::Histogram;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{OFlags, fdatasync};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// What a log writes for one request at a time: one block.
const BLOCK_BYTES: usize = 4 << 10;
/// The file is written from beginning to end, again and again, like the segments of a log.
const FILE_BYTES: usize = 16 << 20;
/// About the size of a small request, and of its answer.
const MESSAGE_BYTES: usize = 64;
/// Timeout for an answer. Disks have been seen to stall for 15 seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// A preallocated file for durable writes.
#[derive(Debug)]
pub(crate) struct DurableFile {
    file: File,
    block: AlignedBuffer,
    writes: u64,
    /// Whether writes bypass the page cache (O_DIRECT). Not every file system supports that.
    pub(crate) is_direct: bool,
}

impl DurableFile {
    /// Creates a file in a folder, and removes its name at once.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(crate) fn create(folder: &Path) -> anyhow::Result<DurableFile> {
        let path = folder.join(format!(".dkc-bench-{}", std::process::id()));
        let context = || format!("cannot write {}", path.display());
        let open = |options: &mut OpenOptions| options.write(true).open(&path);
        let mut plain = open(OpenOptions::new().create_new(true)).with_context(context)?;
        let made = plain.write_all(&vec![0; FILE_BYTES]).and_then(|()| plain.sync_all());
        let direct = open(OpenOptions::new().custom_flags(OFlags::DIRECT.bits() as i32));
        // So that nothing is left behind if this process is killed.
        fs::remove_file(&path).with_context(context)?;
        made.with_context(context)?;
        let is_direct = direct.is_ok();
        Ok(DurableFile {
            file: direct.unwrap_or(plain),
            block: AlignedBuffer::zeroed(BLOCK_BYTES),
            writes: 0,
            is_direct,
        })
    }

    /// Writes and syncs one block after another for `duration`.
    ///
    /// # Errors
    /// Those of the disk.
    pub(crate) fn measure(&mut self, duration: Duration) -> anyhow::Result<Histogram<u64>> {
        let mut times = histogram();
        let start = Instant::now();
        while times.is_empty() || start.elapsed() < duration {
            let before = Instant::now();
            self.write()?;
            record(&mut times, before.elapsed());
        }
        Ok(times)
    }

    /// Writes and syncs the next block.
    pub(super) fn write(&mut self) -> anyhow::Result<()> {
        self.writes += 1;
        self.block[..8].copy_from_slice(&self.writes.to_le_bytes());
        let offset = self.writes % (FILE_BYTES / BLOCK_BYTES) as u64 * BLOCK_BYTES as u64;
        self.file.write_all_at(&self.block, offset).context("cannot write to the file of the baseline")?;
        fdatasync(&self.file).context("cannot sync the file of the baseline")
    }
}

type Message = [u8; MESSAGE_BYTES];

/// A connection to a thread that sends back what it receives. The thread ends with the connection.
#[derive(Debug)]
pub(crate) struct Echo {
    stream: TcpStream,
}

impl Echo {
    /// # Errors
    /// No socket or thread can be created.
    pub(crate) fn start() -> anyhow::Result<Echo> {
        Echo::after("echo", |_| Ok(()))
    }

    /// A miniature of replication: the thread acts as the leader of `replicas` replicas, of which there is at least
    /// one. It sends a message back once a majority has it on disk.
    ///
    /// # Errors
    /// No socket or thread can be created, or no file in the folder.
    pub(crate) fn copied(folder: &Path, replicas: u32) -> anyhow::Result<Echo> {
        let follower = |_| {
            let mut file = DurableFile::create(folder)?;
            Ok(Echo::after("follower", move |_| file.write())?.stream)
        };
        let mut followers = (1..replicas).map(follower).collect::<anyhow::Result<Vec<TcpStream>>>()?;
        let mut file = DurableFile::create(folder)?;
        let mut number = 0_u64;
        Echo::after("leader", move |message| {
            number += 1;
            message[..8].copy_from_slice(&number.to_le_bytes());
            followers.iter_mut().try_for_each(|follower| follower.write_all(message))?;
            file.write()?;
            await_replication_factor(&mut followers, number, replicas / 2)
        })
    }

    /// A connection to a thread that calls `work` for each message before it sends it back.
    fn after(
        name: &str,
        mut work: impl FnMut(&mut Message) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<Echo> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let stream = TcpStream::connect(listener.local_addr()?)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let (mut peer, _) = listener.accept()?;
        peer.set_nodelay(true)?;
        let echo = move || {
            let mut message = [0; MESSAGE_BYTES];
            while peer.read_exact(&mut message).is_ok() {
                // The other end notices that the connection is closed.
                if work(&mut message).is_err() || peer.write_all(&message).is_err() {
                    return;
                }
            }
        };
        thread::Builder::new().name(name.to_owned()).spawn(echo)?;
        Ok(Echo { stream })
    }

    /// Measures one round trip after another for `duration`.
    ///
    /// # Errors
    /// Those of the network.
    pub(crate) fn measure(&mut self, duration: Duration) -> anyhow::Result<Histogram<u64>> {
        let mut times = histogram();
        let mut message = [7; MESSAGE_BYTES];
        let start = Instant::now();
        while times.is_empty() || start.elapsed() < duration {
            let before = Instant::now();
            self.stream
                .write_all(&message)
                .and_then(|()| self.stream.read_exact(&mut message))
                .context("the echo connection of the baseline failed")?;
            record(&mut times, before.elapsed());
        }
        Ok(times)
    }
}

/// Waits until `needed` followers have sent back the message with this number. The others may do so later.
fn await_replication_factor(followers: &mut [TcpStream], number: u64, needed: u32) -> anyhow::Result<()> {
    let mut copies = 0;
    while copies < needed {
        let mut ready: Vec<PollFd<'_>> =
            followers.iter().map(|follower| PollFd::new(follower, PollFlags::IN)).collect();
        poll(&mut ready, None)?;
        let ready: Vec<bool> = ready.iter().map(|follower| !follower.revents().is_empty()).collect();
        for (follower, _) in followers.iter_mut().zip(ready).filter(|(_, is_ready)| *is_ready) {
            let mut message = [0; MESSAGE_BYTES];
            follower.read_exact(&mut message)?;
            copies += u32::from(message[..8] == number.to_le_bytes());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_disk_and_network_latency_are_measured_without_leaving_files() {
        let folder = std::env::temp_dir().join(format!("dkc-bench-test-{}", std::process::id()));
        fs::create_dir(&folder).expect("a new folder");
        let mut file = DurableFile::create(&folder).expect("a folder to write in");
        let mut copied = Echo::copied(&folder, 3).expect("more files");
        fs::remove_dir(&folder).expect("nothing left in it");
        assert!(!file.measure(Duration::from_millis(5)).expect("a disk").is_empty());
        assert!(file.writes > 0);
        assert!(!copied.measure(Duration::from_millis(5)).expect("three disks").is_empty());
        assert!(!Echo::start().expect("loopback").measure(Duration::from_millis(5)).expect("an echo").is_empty());
    }
}
