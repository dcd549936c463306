//! How slow a store's machine is, measured so that neither load nor distance counts.
//!
//! A busy store has long turns and large log writes. So only the time counts in which it did not run at all, and only
//! the fastest write of each interval.

use std::collections::VecDeque;

use super::latencies::SMALL_WRITE_BYTES_MAX;
use dkc_types::cluster::since;
use dkc_types::ids::Micros;

/// The shortest interval of one sample.
const SAMPLE_MICROS: u64 = 1_500_000;
/// The median of this many samples counts, so a single hang does not.
const SAMPLES: usize = 9;

#[derive(Clone, Copy)]
struct Sample {
    paused_percent: u64,
    sync_micros: Option<u64>,
}

/// The pauses and log writes of the last seconds.
#[derive(Default)]
pub(crate) struct OwnSpeed {
    began_at: Micros,
    paused_micros: u64,
    sync_micros: Option<u64>,
    /// The newest first.
    samples: VecDeque<Sample>,
}

impl OwnSpeed {
    pub(crate) fn note_pause(&mut self, micros: u64) {
        self.paused_micros = self.paused_micros.saturating_add(micros);
    }

    /// A large write counts as several small writes.
    pub(crate) fn note_log_write(&mut self, bytes: usize, micros: u64) {
        let micros = micros / bytes.div_ceil(SMALL_WRITE_BYTES_MAX).max(1) as u64;
        self.sync_micros = Some(self.sync_micros.map_or(micros, |fastest| fastest.min(micros)));
    }

    /// Ends the present interval if it is long enough.
    pub(crate) fn sample(&mut self, now: Micros) {
        let micros = since(now, self.began_at);
        if micros >= SAMPLE_MICROS {
            let paused_percent = std::mem::take(&mut self.paused_micros).min(micros) * 100 / micros;
            self.samples.truncate(SAMPLES - 1);
            self.samples.push_front(Sample { paused_percent, sync_micros: self.sync_micros.take() });
            self.began_at = now;
        }
    }

    pub(crate) fn paused_percent(&self) -> u64 {
        typical(self.samples.iter().map(|sample| sample.paused_percent).collect()).unwrap_or(0)
    }

    pub(crate) fn sync_micros(&self) -> Option<u64> {
        typical(self.samples.iter().filter_map(|sample| sample.sync_micros).collect())
    }
}

/// The value that most intervals reach. It rises slowly, but falls as soon as the two newest values are lower.
fn typical(mut values: Vec<u64>) -> Option<u64> {
    let recent = *values.iter().take(2).max()?;
    values.sort_unstable();
    values.iter().rev().nth(SAMPLES / 2).map(|median| recent.min(*median))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(speed: &mut OwnSpeed, intervals: u64, paused_micros: u64, writes: &[(usize, u64)]) -> (u64, Option<u64>) {
        for _ in 0..intervals {
            speed.note_pause(paused_micros);
            writes.iter().for_each(|(bytes, micros)| speed.note_log_write(*bytes, *micros));
            speed.sample(speed.began_at.plus(2_000_000));
        }
        (speed.paused_percent(), speed.sync_micros())
    }

    #[test]
    fn only_lasting_slowness_counts_and_large_writes_do_not() {
        let speed = &mut OwnSpeed::default();
        assert_eq!(run(speed, 9, 0, &[]), (0, None));
        assert_eq!(run(speed, 9, 0, &[(4 << 20, 80_000), (4_096, 300_000)]), (0, Some(10_000)));
        assert_eq!(run(speed, 4, 1_600_000, &[(4_096, 200_000)]), (0, Some(10_000)));
        assert_eq!(run(speed, 1, 1_600_000, &[(4_096, 200_000)]), (80, Some(200_000)));
        assert_eq!(run(speed, 2, 0, &[(4_096, 100)]), (0, Some(100)));
    }
}
