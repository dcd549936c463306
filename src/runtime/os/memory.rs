//! Memory: how much this process may use, and how stores allocate memory for their counters.
//!
//! The process may use the machine's memory, or less if a cgroup or a container limits it. Counters have a limit of their own
//! (`--memory-max`). Caches, requests and replies come on top of that, so room for them is subtracted before the
//! counters get their share.
//!
//! **Huge pages.** Lookups of counters are spread over all of their memory, so with pages of 4 KiB nearly every lookup
//! misses the TLB, too. Therefore a store's pool maps its own memory, aligned to huge pages of 2 MiB, and asks for
//! those (`MADV_HUGEPAGE`). That works where the kernel's setting is "madvise", which is the usual default. If the
//! kernel has no huge page left, it gives small ones. To make one it may have to move other pages, on the thread that
//! first touches it, unless `defrag` is set to `defer`. That is rarely a store's thread (`prefault.rs`).
//! The first 2 MiB are on small pages. Otherwise the first key of each store would wait until a whole huge page is
//! zeroed.
//!
//! Arm kernels with pages of 64 KiB have huge pages of 512 MiB. Linux merges adjacent mappings, so one such page could
//! hold the tables of several stores, on one NUMA node, and block them all while it is assembled. There, the pool asks
//! for small pages.
//!
//! Addresses are mapped `RESERVE_BYTES` at a time, which costs nothing until they are touched. They are never unmapped.
//! When the pool shrinks, the kernel gets the memory behind them back (`MADV_DONTNEED`).

pub mod budget;
pub(in crate::runtime) mod trim;

use std::path::{Path, PathBuf};

use memmap2::{Advice, MmapMut};
use rustix::mm;

use crate::counters::{FRAME_BYTES, Frame, FrameSource, Pool};
use crate::runtime::os::memory::budget::counter_bytes_max;
use crate::runtime::os::prefault::{Chunk, Prefaulter};
use crate::types::limits::{STORE_CACHE_BYTES_MAX, STORE_REPLY_BYTES_MAX, STORE_REQUEST_BYTES_MAX};

/// Size of a huge page on common machines.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// How many bytes of addresses to map at a time.
const RESERVE_BYTES: usize = 64 << 20;
/// The size of this kernel's huge pages, in bytes.
const HUGE_PAGE_SIZE_FILE: &str = "/sys/kernel/mm/transparent_hugepage/hpage_pmd_size";

/// A memory pool for the counters of one store, on huge pages if wanted and possible.
#[must_use]
pub fn pool(huge_pages: bool) -> Pool {
    let huge_pages = huge_pages && oversized_huge_page_bytes().is_none();
    Pool::new(MappedFrames { huge_pages, ..MappedFrames::default() })
}

/// The size of the kernel's huge pages, if they are too large to be used.
#[must_use]
pub fn oversized_huge_page_bytes() -> Option<u64> {
    read_oversized(Path::new(HUGE_PAGE_SIZE_FILE))
}

fn read_oversized(size_file: &Path) -> Option<u64> {
    read_bytes(size_file).filter(|bytes| *bytes > RESERVE_BYTES as u64)
}

/// The frames of one store's pool.
#[derive(Default)]
struct MappedFrames {
    huge_pages: bool,
    /// The rest of the last mapping.
    reserve: Chunk,
    /// The rest of the last huge page.
    chunk: Chunk,
    chunks_taken: usize,
    prefaulter: Option<Prefaulter>,
    /// Frames that the pool gave back. They have no memory until they are touched again.
    returned: Vec<Frame>,
}

impl MappedFrames {
    fn next_chunk(&mut self) -> Chunk {
        // A store with few counters needs neither the thread nor memory ahead.
        if self.chunks_taken == 1 {
            self.prefaulter = Prefaulter::start();
        }
        self.chunks_taken += 1;
        let mut fresh = || {
            if self.reserve.is_empty() {
                self.reserve = map(self.huge_pages, self.chunks_taken == 1);
            }
            self.reserve.split_off_mut(..HUGE_PAGE_BYTES / FRAME_BYTES).expect("a reserve has whole huge pages")
        };
        match &mut self.prefaulter {
            Some(prefaulter) => prefaulter.next(fresh),
            None => fresh(),
        }
    }
}

impl FrameSource for MappedFrames {
    fn take(&mut self) -> Frame {
        loop {
            if let Some(frame) = self.returned.pop().or_else(|| self.chunk.split_off_first_mut()) {
                return frame;
            }
            self.chunk = self.next_chunk();
        }
    }

    fn give_back(&mut self, frame: Frame) {
        if FRAME_BYTES.is_multiple_of(super::c_library::page_bytes()) {
            // SAFETY: the frame is private, anonymous memory, and this is the only reference to it. The call fails
            // unless the frame begins with a page. Then it consists of whole pages, and the call acts like filling it
            // with zeros.
            let result = unsafe { mm::madvise(frame.as_mut_ptr().cast(), FRAME_BYTES, mm::Advice::LinuxDontNeed) };
            result.unwrap_or_else(|error| tracing::debug!(%error, "cannot return free memory to the kernel"));
        }
        self.returned.push(frame);
    }
}

/// Maps a reserve. Uses the heap if the kernel refuses, because of a limit on addresses or strict overcommit
/// accounting.
fn map(huge_pages: bool, is_first: bool) -> Chunk {
    match MmapMut::map_anon(RESERVE_BYTES + HUGE_PAGE_BYTES) {
        Ok(map) => {
            // Small pages are asked for, too, because the kernel's setting may be "always".
            if let Err(error) = map.advise(if huge_pages { Advice::HugePage } else { Advice::NoHugePage }) {
                tracing::debug!(%error, "the kernel has no huge pages");
            }
            let skipped = map.as_ptr().align_offset(HUGE_PAGE_BYTES);
            if is_first && let Err(error) = map.advise_range(Advice::NoHugePage, skipped, HUGE_PAGE_BYTES) {
                tracing::debug!(%error, "cannot ask for small pages for the first counters");
            }
            // Never unmapped, as the pool requires.
            let map: &'static mut MmapMut = Box::leak(Box::new(map));
            let bytes: &'static mut [u8] = map;
            bytes[skipped..skipped + RESERVE_BYTES].as_chunks_mut().0
        }
        Err(error) => {
            tracing::debug!(%error, "cannot map memory for counters; using the heap");
            vec![0; HUGE_PAGE_BYTES].leak().as_chunks_mut().0
        }
    }
}

/// With cgroup v1, this file also has the limits of enclosing cgroups that a container cannot see, as in Amazon ECS.
const CGROUP_STATISTICS: &str = "memory.stat";
/// Share of the remaining memory that counters get, in percent. The rest is for what no limit covers.
const COUNTERS_PERCENT: u64 = 80;

/// Default memory for the counters of a node with this many stores. What the stores may use for caches and requests
/// under load is subtracted first, and so are the unread replies of one store. On a small machine that reserve is
/// half of the memory, and the budget shrinks to fit it. If even the smallest one does not fit, the limit is lowered,
/// but not below a quarter of the memory.
#[must_use]
pub fn default_for_counters(process_limit: u64, stores: u16) -> u64 {
    let a_store = (STORE_CACHE_BYTES_MAX + STORE_REQUEST_BYTES_MAX) as u64;
    let beside = u64::from(stores) * a_store + STORE_REPLY_BYTES_MAX as u64;
    let share = (process_limit - beside.min(process_limit / 2)) / 100 * COUNTERS_PERCENT;
    share.min(counter_bytes_max(process_limit, stores)).max(process_limit / 4)
}

/// Maximum memory that this process may use. A limit that cannot be read is ignored.
#[must_use]
pub fn process_limit() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
    // LXC shows the limit of a container only here: `sysinfo` reports the host, and the limiting cgroup is hidden.
    let shown = mem_total(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default());
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    lowest_limit(machine.min(shown.unwrap_or(u64::MAX)), Path::new("/sys/fs/cgroup"), &groups)
}

/// `MemTotal` in the text of `/proc/meminfo`, in bytes.
fn mem_total(meminfo: &str) -> Option<u64> {
    let kibibytes = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    kibibytes.trim().parse::<u64>().ok()?.checked_mul(1 << 10).filter(|bytes| *bytes > 0)
}

fn lowest_limit(machine: u64, cgroups: &Path, groups: &str) -> u64 {
    limit_files(cgroups, groups).iter().filter_map(|file| read_limit(file)).fold(machine, u64::min)
}

fn read_limit(file: &Path) -> Option<u64> {
    if !file.ends_with(CGROUP_STATISTICS) {
        return read_bytes(file);
    }
    let text = std::fs::read_to_string(file).ok()?;
    let limit = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?;
    limit.parse().ok().filter(|bytes| *bytes > 0)
}

/// The files that may contain a memory limit for a process with this `/proc/self/cgroup`: those of its cgroup and of
/// all cgroups above it, because all of them apply. Above `memory.max` a process is killed; above `memory.high` it is
/// slowed down until it is as good as dead.
fn limit_files(cgroups: &Path, groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let (root, names): (_, &[&str]) = match controllers {
            "" => (cgroups.to_owned(), &["memory.max", "memory.high"]),
            "memory" => (cgroups.join("memory"), &["memory.limit_in_bytes", CGROUP_STATISTICS]),
            _ => continue,
        };
        let group = Path::new(path.trim_start_matches('/'));
        for group in group.ancestors() {
            files.extend(names.iter().map(|name| root.join(group).join(name)));
        }
    }
    files
}

/// The size or limit in a file of the kernel. `max`, 0 and anything else mean none.
fn read_bytes(file: &Path) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok().filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use crate::counters::{Counters, CountersConfig, Increment};
    use crate::runtime::os::memory::*;
    use crate::types::ids::{HashRange, KeyHash};
    use crate::types::update::Update;

    #[test]
    fn the_lowest_limit_of_all_enclosing_cgroups_applies() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let write = |file: &str, text: &str| {
            let file = folder.path().join(file);
            std::fs::create_dir_all(file.parent().expect("a folder")).expect("made");
            std::fs::write(file, text).expect("written");
        };
        let process_limit = |groups| lowest_limit(64 << 30, folder.path(), groups);
        let service = "0::/system.slice/dkc.service\n";
        assert_eq!(process_limit(service), 64 << 30, "nobody limits it");
        write("memory.max", "max\n");
        write("system.slice/memory.max", &format!("{}\n", 16u64 << 30));
        write("system.slice/dkc.service/memory.max", "max\n");
        assert_eq!(process_limit(service), 16 << 30);
        // systemd writes MemoryHigh= here, which it recommends as the main way to limit a unit's memory.
        write("system.slice/dkc.service/memory.high", &format!("{}\n", 4u64 << 30));
        assert_eq!(process_limit(service), 4 << 30);
        write("system.slice/dkc.service/memory.high", "max\n");
        write("system.slice/memory.high", &format!("{}\n", 8u64 << 30));
        assert_eq!(process_limit(service), 8 << 30);
        // cgroup v1 has a folder for each controller.
        write("memory/memory.limit_in_bytes", &format!("{}\n", 2u64 << 30));
        write("memory/a/memory.limit_in_bytes", &format!("{}\n", i64::MAX));
        assert_eq!(process_limit("12:cpu:/a\n3:memory:/a\n"), 2 << 30);
        write("memory/memory.stat", &format!("cache 7\nhierarchical_memory_limit {}\nrss 9\n", 1u64 << 30));
        assert_eq!(process_limit("3:memory:/hidden/task\n"), 1 << 30);
        assert_eq!(process_limit("nonsense"), 64 << 30);
    }

    #[test]
    fn the_memory_that_a_container_shows_is_read_from_meminfo() {
        assert_eq!(mem_total("MemTotal:        1048576 kB\nMemFree:  7 kB\n"), Some(1 << 30));
        assert_eq!(["", "MemTotal: 0 kB", "MemTotal: many kB"].map(mem_total), [None; 3]);
    }

    #[test]
    fn counters_leave_room_for_what_else_a_store_keeps() {
        const MIB: u64 = 1 << 20;
        let share = |process_limit: u64, stores| default_for_counters(process_limit * MIB, stores).div_ceil(MIB);
        assert_eq!(share(8_192, 4), (8_192 - 4 * 320 - 512) * 80 / 100);
        assert_eq!(share(131_072, 64), (131_072 - 64 * 320 - 512) * 80 / 100);
        assert_eq!((share(512, 1), share(1_024, 4)), (205, 410), "a small one has some keys, too");
        assert_eq!([share(256, 1), share(256, 2), share(256, 4)], [103, 85, 64]);
        assert_eq!(default_for_counters(0, 1), 0);
    }

    #[test]
    fn reserves_are_aligned_to_huge_pages_and_begin_as_zeros() {
        for huge_pages in [false, true] {
            let reserve = map(huge_pages, false);
            assert_eq!(reserve.as_ptr().align_offset(HUGE_PAGE_BYTES), 0);
            assert_eq!(size_of_val(reserve), RESERVE_BYTES);
            assert!(reserve.iter().step_by(16).all(|frame| frame[0] == 0));
        }
    }

    #[test]
    fn only_huge_pages_that_exceed_a_reserve_are_oversized() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join("hpage_pmd_size");
        assert_eq!(read_oversized(&file), None);
        // Arm kernels with pages of 4, 16 and 64 KiB.
        for (bytes, is_oversized) in [(2 << 20, false), (32 << 20, false), (512 << 20, true)] {
            std::fs::write(&file, format!("{bytes}\n")).expect("written");
            assert_eq!(read_oversized(&file), is_oversized.then_some(bytes));
        }
    }

    /// The kernel's flags for the mapping of a frame.
    fn mapping_flags(frame: Frame) -> Vec<String> {
        let has_frame = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            let addresses = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
            Some(addresses.contains(&frame.as_ptr().addr()))
        };
        let mappings = std::fs::read_to_string("/proc/self/smaps").expect("Linux has it");
        let mut lines = mappings.lines().skip_while(|line| has_frame(line) != Some(true));
        let flags = lines.find_map(|line| line.strip_prefix("VmFlags:")).expect("the frame is mapped");
        flags.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn only_the_first_counters_of_a_store_are_on_small_pages() {
        let has_huge_pages = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        let mut frames = MappedFrames { huge_pages: true, ..MappedFrames::default() };
        let first_frames = std::iter::repeat_with(|| frames.take()).step_by(HUGE_PAGE_BYTES / FRAME_BYTES);
        for (advice, frame) in ["nh", "hg", "hg"].into_iter().zip(first_frames) {
            assert_eq!(mapping_flags(frame).contains(&advice.to_owned()), has_huge_pages, "{advice}");
        }
    }

    #[test]
    fn without_huge_pages_all_counters_ask_for_small_ones() {
        let has_huge_pages = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        let mut frames = MappedFrames::default();
        for frame in std::iter::repeat_with(|| frames.take()).step_by(HUGE_PAGE_BYTES / FRAME_BYTES).take(3) {
            assert_eq!(mapping_flags(frame).contains(&"nh".to_owned()), has_huge_pages);
        }
    }

    #[test]
    fn the_kernel_takes_the_memory_of_a_returned_frame_and_no_other() {
        let mut frames = MappedFrames { huge_pages: true, ..MappedFrames::default() };
        let mut taken = [(); 3].map(|()| frames.take());
        taken.iter_mut().for_each(|frame| frame.fill(1));
        let [before, returned, after] = taken;
        let address = returned.as_ptr();
        frames.give_back(returned);
        let again = frames.take();
        assert!(again.as_ptr() == address && !again.contains(&1));
        assert!(!before.contains(&0) && !after.contains(&0));
    }

    #[test]
    fn a_pool_holds_little_more_than_its_counters_use() {
        let pool = pool(true);
        let hashes = HashRange::ALL;
        let config = CountersConfig { pool: pool.clone(), compression: None, ..CountersConfig::new(hashes, 0, 100) };
        let mut counters = Counters::new(config);
        for number in 0..300_000u64 {
            let key = number.to_le_bytes();
            counters.apply_batch(&[Increment { hash: KeyHash::of(0, &key), key: &key, delta: 1 }], &mut Vec::new());
            if number % 10_000 == 0 {
                // Padding, the last frame, and what is left after a page was split.
                let free_max = pool.bytes() / 32 + 2 * FRAME_BYTES;
                assert!(pool.free_bytes() <= free_max, "{} of {} bytes", pool.free_bytes(), pool.bytes());
            }
        }
        counters.invariants();
        assert!(pool.bytes() > 4 << 20);
        drop(counters);
        assert!(pool.free_bytes() >= pool.bytes(), "all of it came back");
    }

    #[test]
    fn deletes_do_not_grow_a_pool_and_new_keys_use_what_they_free() {
        const KEYS: u64 = 400_000;
        let pool = pool(false);
        let config = CountersConfig::new(HashRange::ALL, 0, 100);
        let mut counters = Counters::new(CountersConfig { pool: pool.clone(), ..config });
        let mut change = |update, numbers: &mut dyn Iterator<Item = u64>| {
            for key in numbers.map(|number| u128::from(number).to_le_bytes()) {
                let increment = Increment { hash: KeyHash::of(0, &key), key: &key, delta: 0 };
                counters.update(update, &[increment], &mut Vec::new());
            }
        };
        change(Update::Add, &mut (0..KEYS));
        let full = pool.bytes();
        change(Update::Delete, &mut (0..KEYS).step_by(2));
        assert!(pool.bytes() <= full + full / 32, "{} bytes, {full} before", pool.bytes());
        let used = pool.bytes() - pool.reusable_bytes();
        assert!(used as u64 <= 30 * KEYS / 2, "{used} bytes");
        change(Update::Add, &mut (KEYS..KEYS + KEYS / 2));
        assert!(pool.bytes() <= full + full / 4, "{} bytes, {full} before", pool.bytes());
    }

    #[test]
    fn a_cgroup_file_sets_a_limit_only_if_it_contains_a_number() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join("memory.max");
        assert_eq!(read_bytes(&file), None);
        for (text, limit) in [("max\n", None), ("1073741824\n", Some(1 << 30)), ("", None)] {
            std::fs::write(&file, text).expect("written");
            assert_eq!(read_bytes(&file), limit, "{text:?}");
        }
        assert!(process_limit() > 0);
    }
}
