//! The global allocator and its settings. It keeps sled's empty tables out of resident memory.
//!
//! sled allocates 22 MB of histograms that it never uses, and 6 MB of page tables of which it uses a
//! little. mimalloc zeroes them by writing, which makes them resident.
//!
//! It is a crate so that `stoa-e2e` measures with the allocator of `stoa`.
#![expect(unsafe_code, reason = "an allocator has no safe form")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};

use mimalloc::MiMalloc;
use rustix::mm::{Advice, madvise};
use rustix::thread::disable_transparent_huge_pages;

/// The size of one histogram. Smaller blocks are not worth a system call.
const LAZY_BYTES_MIN: usize = 512 << 10;

/// A multiple of the page size on all supported hosts.
const PAGE_BYTES_MAX: usize = 64 << 10;

/// `mi_option_purge_delay`: for how many milliseconds mimalloc keeps free pages.
const PURGE_DELAY_OPTION: c_int = 15;

// SAFETY: these are their signatures in `mimalloc.h`. Any thread may call them at any time. Setting
// an option stores one aligned word, of which other threads read the old or the new value.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Whether the heap saves memory or CPU time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeapMode {
    /// Small pages, which return to the kernel soon after they are freed.
    Compact,
    /// Transparent huge pages. Free memory is kept longer, because returning it splits them.
    Fast,
}

impl HeapMode {
    /// Sets the mode of this process. Its children inherit whether huge pages are disabled.
    pub fn apply(self) {
        mi_option_set(PURGE_DELAY_OPTION, self.purge_delay_ms());
        // This fails harmlessly on a kernel without huge pages.
        disable_transparent_huge_pages(self == Self::Compact).ok();
    }

    const fn purge_delay_ms(self) -> c_long {
        match self {
            Self::Compact => 10,
            Self::Fast => 1_000,
        }
    }
}

/// mimalloc, except that the kernel zeroes large blocks, page by page as they are used.
#[derive(Debug)]
pub struct LazyZeroing;

// SAFETY: every block is mimalloc's, with the caller's layout.
unsafe impl GlobalAlloc for LazyZeroing {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // Every block is aligned to a word, and this entry point skips the checks for more.
        if layout.align() <= align_of::<usize>() {
            return mi_malloc(layout.size());
        }
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() < LAZY_BYTES_MIN {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc(layout) };
        if block.is_null() {
            return block;
        }
        let before = block.addr().wrapping_neg() % PAGE_BYTES_MAX;
        let after = (layout.size() - before) % PAGE_BYTES_MAX;
        let whole = layout.size() - before - after;
        // SAFETY: the three ranges make up the new block. mimalloc's memory is private and anonymous,
        // so the whole pages read as zeros after MADV_DONTNEED. It fails for locked memory.
        unsafe {
            block.write_bytes(0, before);
            if madvise(block.add(before).cast(), whole, Advice::LinuxDontNeed).is_err() {
                block.add(before).write_bytes(0, whole);
            }
            block.add(before + whole).write_bytes(0, after);
        }
        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // SAFETY: this is its signature in `mimalloc.h`.
    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// Fails if a new release of mimalloc renumbers its options.
    #[test]
    fn the_compact_mode_has_the_default_purge_delay() {
        let default_ms = mi_option_get(PURGE_DELAY_OPTION);
        assert_eq!(default_ms, HeapMode::Compact.purge_delay_ms());
    }

    #[test]
    fn reused_blocks_are_zeroed() {
        for size in [100, LAZY_BYTES_MIN, LAZY_BYTES_MIN + 12_345].repeat(3) {
            let layout = Layout::from_size_align(size, 8).unwrap();
            // SAFETY: the block has this layout, and is freed once.
            unsafe {
                let block = LazyZeroing.alloc_zeroed(layout);
                assert!(std::slice::from_raw_parts(block, size) == vec![0; size]);
                block.write_bytes(0xff, size);
                LazyZeroing.dealloc(block, layout);
            }
        }
    }
}
