//! Segment merging: at each start, the almost empty segments of dead processes become one.
//!
//! Each start opens a new segment, however little the last one holds, and only checkpoints free segments. A server that
//! dies soon after each start would fill its disk with almost empty segments. So before the log prepares a new segment,
//! its last segments are copied into one file, as many as hold little together, and segments that are no longer needed
//! are removed. The new file is as long as any segment, but after its records there is a hole, which takes no disk
//! space.
//!
//! ```text
//! before    4, full    5, little    6, little    7, little
//! after     4, full    8: the header of 5, and the records of 5, 6 and 7
//! ```
//!
//! The header of 8 names 4 as the segment before it, so files between the two are no longer part of the log. The new
//! file gets its name when it is complete and durable, and the others are removed after that. A crash leaves the old
//! log or the new one, and at worst files that the next start removes. Nothing is ever written to a merged segment.

use super::{UsedSegment, Wal};
use crate::disk_op::{AlignedBuffer, DiskAction, segment_file_name};
use crate::recovery::{
    FirstWrite, LogReader, Recovered, RecoveryCase, RecoveryError, SegmentWithHeader, refusal, remove,
};
use crate::segment::{SegmentEnd, SegmentHeader};
use crate::segment_dir::SegmentDir;
use crate::{DiskDone, DiskError};
use dkc_mutant::mutant;
use dkc_types::ids::{Micros, SegmentEpoch};

/// Segments are merged if together they hold at most this fraction of one segment. It limits how much a start copies.
/// It is also small enough that a log of merged segments has few files.
const MERGED_DIVISOR: u64 = 4;

impl Wal {
    /// Merges the segments that recovery found, and removes those that are no longer needed. Call it before anything is
    /// appended, and after [`Wal::release`].
    ///
    /// # Errors
    /// The log cannot be read again, or a disk operation fails. A full disk is no error: then the log stays as it is.
    pub fn merge_segments(&mut self, dir: &mut dyn SegmentDir) -> Result<(), RecoveryError> {
        // The log has three runs of segments: those that are no longer needed, those that are kept, and the small tail.
        let epoch = self.next_epoch;
        let unneeded = self.segments.iter().take_while(|segment| !self.is_needed(segment)).count();
        let mut reader = LogReader::new(dir, self.identity, self.config);
        let tail = self.small_tail(&mut reader, unneeded)?;
        // A healthy log never reaches the highest epochs. A crafted one is left alone.
        if (unneeded == 0 && tail.len() < 2) || epoch.0 >= u64::MAX - 1 {
            return Ok(());
        }

        // Build the merged segment in memory. The stores of a node share a budget for that.
        let kept: Vec<UsedSegment> = self.segments.range(unneeded..self.segments.len() - tail.len()).cloned().collect();
        let record_bytes = tail.first().map_or(0, |first| self.submitted.0.saturating_sub(first.header.start.0));
        let _memory = reader.dir.reserve_merge_memory(record_bytes);
        let (content, end) = self.merged(&mut reader, &tail, kept.clone(), epoch)?;

        // The old files are removed only when the new one is durable, so a crash leaves a complete log.
        let is_kept = |segment: &&UsedSegment| kept.iter().any(|kept| kept.epoch == segment.epoch);
        let replaced = self.segments.iter().filter(|segment| !is_kept(segment));
        let replaced = replaced.map(|segment| segment_file_name(segment.epoch));
        if mutant!("merged-segments-removed-first") {
            remove(dir, replaced.clone())?;
        }
        match dir.write_segment(epoch, &content, self.config.segment_bytes) {
            Ok(()) => {}
            Err(DiskError::Full | DiskError::TooManyFiles) => return Ok(()),
            Err(error) => return Err(refusal(RecoveryCase::Io, epoch, 0, error.to_string())),
        }
        remove(dir, replaced)?;

        // The merged segment is never written to or recycled. The log continues in a new one after it.
        self.segments = kept.into();
        self.segments.push_back(UsedSegment::ending(epoch, self.submitted, &self.groups));
        self.previous = end;
        self.next_epoch = epoch.next();
        Ok(())
    }

    /// The longest run of segments at the end of the log that hold little together, oldest first. The oldest `unneeded`
    /// segments are left out.
    fn small_tail(&self, reader: &mut LogReader<'_>, unneeded: usize) -> Result<Vec<SegmentWithHeader>, RecoveryError> {
        let mut tail = Vec::new();
        let mut bytes = 0;
        let mut end = self.previous;
        for segment in self.segments.range(unneeded..).rev() {
            let FirstWrite::Header(header, after_header) = reader.first_write(segment.epoch)? else {
                let what = "the header disappeared while it was being read".to_string();
                return Err(refusal(RecoveryCase::HeaderUnreadable, segment.epoch, 0, what));
            };
            bytes += end.offset - after_header.offset;
            if bytes > self.config.segment_bytes / MERGED_DIVISOR {
                break;
            }
            end = header.previous;
            tail.push(SegmentWithHeader { epoch: segment.epoch, header: *header, after_header });
        }
        tail.reverse();
        Ok(tail)
    }

    /// The content of a segment that follows the segments in `kept` and holds all records of `tail`, and where the log
    /// ends in it.
    fn merged(
        &self,
        reader: &mut LogReader<'_>,
        tail: &[SegmentWithHeader],
        kept: Vec<UsedSegment>,
        epoch: SegmentEpoch,
    ) -> Result<(AlignedBuffer, SegmentEnd), RecoveryError> {
        let begins = match tail.first() {
            Some(first) => Recovered::starting_with(&first.header),
            None => Recovered {
                end: self.previous,
                lsn: self.submitted,
                groups: self.groups.clone(),
                ..Recovered::starting_with(&SegmentHeader::default())
            },
        };
        let mut found = begins.clone();

        // A second `Wal` writes the segment to memory, so that it has the same format as any other.
        let mut merged_log = Wal::new(self.identity, self.config, &Recovered { segments: kept, ..begins });
        merged_log.next_epoch = epoch;
        for (position, segment) in tail.iter().enumerate() {
            let end = tail.get(position + 1).map_or(self.previous, |next| next.header.previous);
            reader.replay_segment(segment, Some(end), &mut found, &mut |_, record| {
                merged_log.append(record);
                Ok(())
            })?;
        }
        Ok(merged_log.write_to_memory())
    }

    /// Performs all writes of a log in memory. They must fit in one segment.
    fn write_to_memory(mut self) -> (AlignedBuffer, SegmentEnd) {
        let now = Micros(0);
        let mut ops = Vec::new();
        let mut content = AlignedBuffer::zeroed(0);
        loop {
            self.take_ops(now, &mut ops);
            if ops.is_empty() {
                break;
            }
            for op in ops.drain(..) {
                let buffer = match op.action {
                    DiskAction::Write { offset, buffer, .. } => {
                        assert_eq!(offset, content.len() as u64, "what is merged fits in one segment");
                        content.resize_zeroed(content.len() + buffer.len());
                        content[offset as usize..].copy_from_slice(&buffer);
                        Some(buffer)
                    }
                    _ => None,
                };
                self.done(now, DiskDone { id: op.id, result: Ok(()), buffer });
            }
        }

        let current = self.current.expect("a log begins a segment as soon as it has one");
        (content, SegmentEnd { epoch: current.epoch, offset: current.offset, chain: current.chain })
    }
}
