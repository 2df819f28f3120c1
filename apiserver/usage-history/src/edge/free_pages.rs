//! Returns the memory of a scan to the kernel, if mimalloc is the global allocator.
#![expect(unsafe_code, reason = "the mimalloc crate does not wrap this call")]

// Links the C library.
use mimalloc as _;

// SAFETY: this is its signature in `mimalloc.h`. Any thread may call it at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns the pages that this thread has freed to the kernel. mimalloc otherwise does that only when
/// the thread allocates again, so a thread that sleeps would keep 6 MB after a scan.
pub fn release_free_pages() {
    mi_collect(true);
}
