//! Reduces resident memory (RSS) by unmapping program text that only startup needs, and free pages
//! of the heap.
//!
//! The kernel's fault-around maps 16 pages for each one touched, so startup leaves most of the
//! binary mapped: two thirds of an idle agent's RSS. Dropping the mappings costs only a minor fault
//! for each window that is used again, because the file stays in the page cache.

use std::cell::Cell;
use std::ffi::c_void;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Delay before the first release. By then the process has registered, started its watches and sent
/// a heartbeat.
const FIRST_RELEASE_DELAY: Duration = Duration::from_secs(3);

/// Interval between releases, which drop the text that later work has touched.
const RELEASE_INTERVAL: Duration = Duration::from_secs(60);

/// The number of releases so far.
static RELEASES: AtomicU64 = AtomicU64::new(0);

/// Periodically releases unused program text. Never returns.
pub(crate) async fn release_text_periodically() {
    tokio::time::sleep(FIRST_RELEASE_DELAY).await;
    loop {
        release_heap();
        release_text();
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
}

/// Makes all workers release the free pages of their heaps.
pub(crate) fn release_heap() {
    RELEASES.fetch_add(1, Ordering::Relaxed);
    release_heap_if_due();
}

/// Releases the free pages of this thread's heap, once for each `release_heap`. Only the thread itself
/// can do that, so each worker calls this before it sleeps.
pub(crate) fn release_heap_if_due() {
    thread_local!(static SEEN: Cell<u64> = const { Cell::new(0) });
    let releases = RELEASES.load(Ordering::Relaxed);
    if SEEN.replace(releases) != releases {
        usage_history::release_free_pages();
    }
}

fn release_text() {
    let (Ok(program), Ok(maps)) = (
        std::fs::read_link("/proc/self/exe"),
        std::fs::read_to_string("/proc/self/smaps"),
    ) else {
        return;
    };
    for (start, length) in clean_mappings(&maps, &program) {
        if let Err(error) = madvise_dontneed(start, length) {
            tracing::debug!(%error, "cannot release the memory pages of the program's code");
        }
    }
}

/// Returns the start and length of the binary's read-only mappings that have no anonymous pages.
/// This excludes RELRO data, which the loader wrote before protecting it.
fn clean_mappings(smaps: &str, program: &Path) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        if let Some(anonymous) = line.strip_prefix("Anonymous:") {
            found.extend(current.take().filter(|_| anonymous.trim() == "0 kB"));
        } else if !line
            .split_whitespace()
            .next()
            .unwrap_or_default()
            .ends_with(':')
        {
            current = parse_mapping(line, program);
        }
    }
    found
}

/// Parses the header line of a mapping. Returns `None` if it is writable or maps another file.
fn parse_mapping(heading: &str, program: &Path) -> Option<(usize, usize)> {
    let mut words = heading.split_whitespace();
    let (range, permissions) = (words.next()?, words.next()?);
    let path = words.nth(3)?;
    if permissions.contains('w') || Path::new(path) != program {
        return None;
    }
    let (start, end) = range.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    Some((start, end.checked_sub(start)?))
}

#[expect(
    unsafe_code,
    reason = "madvise takes an address; there is no safe form of it"
)]
fn madvise_dontneed(start: usize, length: usize) -> rustix::io::Result<()> {
    let address = std::ptr::with_exposed_provenance_mut::<c_void>(start);
    // SAFETY: the range is a private, read-only mapping of this program's file with no modified
    // pages, so each page is read back from the file on its next use.
    unsafe { rustix::mm::madvise(address, length, rustix::mm::Advice::LinuxDontNeed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMAPS: &str = "\
55aa00000000-55aa00100000 r--p 00000000 fe:00 11 /usr/bin/stoa
Rss:                 400 kB
Anonymous:             0 kB
55aa00100000-55aa00300000 r-xp 00100000 fe:00 11 /usr/bin/stoa
Anonymous:             0 kB
VmFlags: rd ex mr mw me sd
55aa00300000-55aa00310000 r--p 00300000 fe:00 11 /usr/bin/stoa
Anonymous:            64 kB
55aa00310000-55aa00320000 rw-p 00310000 fe:00 11 /usr/bin/stoa
Anonymous:             0 kB
7f0000000000-7f0000100000 r-xp 00000000 fe:00 12 /usr/lib/libc.so.6
Anonymous:             0 kB
7f0000200000-7f0000300000 rw-p 00000000 00:00 0
Anonymous:             0 kB
";

    #[test]
    fn only_clean_mappings_of_this_binary_are_selected() {
        let found = clean_mappings(SMAPS, Path::new("/usr/bin/stoa"));
        let expected = [(0x55aa_0000_0000, 0x10_0000), (0x55aa_0010_0000, 0x20_0000)];
        assert_eq!(found, expected);
        assert!(clean_mappings(SMAPS, Path::new("/usr/bin/other")).is_empty());
        assert!(clean_mappings("nonsense\n\n- r-xp\nAnonymous: 0 kB", Path::new("/x")).is_empty());
    }

    #[test]
    fn released_text_is_still_executable() {
        release_text();
        assert_eq!(clean_mappings(SMAPS, Path::new("/usr/bin/stoa")).len(), 2);
    }
}
