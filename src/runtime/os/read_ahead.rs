//! Read-ahead for a file that no longer changes. With O_DIRECT the kernel does none, so a start would wait for the disk
//! and for the processor in turns.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::runtime::os::helper_thread;
use crate::wal::AlignedBuffer;

/// A file. While the caller works on one piece, a thread reads the next one of the same size.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    file: Arc<File>,
    bytes: u64,
    /// The offset of the next piece, and the thread that reads it.
    next: Option<(u64, JoinHandle<io::Result<AlignedBuffer>>)>,
}

impl ReadAhead {
    pub(crate) fn new(file: File) -> io::Result<ReadAhead> {
        Ok(ReadAhead { bytes: file.metadata()?.len(), file: Arc::new(file), next: None })
    }

    /// Fills the buffer. What could not be read ahead, for whatever reason, is read now.
    pub(crate) fn read(&mut self, offset: u64, into: &mut AlignedBuffer) -> io::Result<()> {
        let ahead = self.next.take().and_then(|(at, thread)| Some((at, thread.join().ok()?.ok()?)));
        let spare = match ahead {
            Some((at, piece)) if at == offset && piece.len() == into.len() => Some(std::mem::replace(into, piece)),
            _ => self.file.read_exact_at(into, offset).map(|()| None)?,
        };
        let next = offset + into.len() as u64;
        if next + into.len() as u64 <= self.bytes {
            let file = Arc::clone(&self.file);
            let mut piece = spare.unwrap_or_else(|| AlignedBuffer::zeroed(into.len()));
            let read = move || file.read_exact_at(&mut piece, next).map(|()| piece);
            self.next = helper_thread::spawn("read-ahead", read).ok().map(|thread| (next, thread));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::read_ahead::*;

    #[test]
    fn reads_are_right_whether_or_not_they_were_expected() {
        let file = tempfile::tempfile().expect("a temporary file");
        let content: Vec<u8> = (0..100).collect();
        file.write_all_at(&content, 0).expect("room");
        let mut file = ReadAhead::new(file).expect("it has a size");
        for (offset, bytes) in [(0, 10), (10, 10), (20, 10), (30, 5), (50, 5), (0, 40), (40, 40), (80, 20)] {
            let mut buffer = AlignedBuffer::zeroed(bytes);
            file.read(offset as u64, &mut buffer).expect("it is there");
            assert_eq!(buffer[..], content[offset..offset + bytes]);
            assert_eq!(file.next.is_some(), offset + 2 * bytes <= content.len());
        }
        assert!(file.read(90, &mut AlignedBuffer::zeroed(20)).is_err());
    }
}
