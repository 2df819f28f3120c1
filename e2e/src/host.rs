//! Host utilities for tests: locating binaries, finding free ports, and the lock that serialises
//! tests.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};

use crate::{TestError, TestResult};

/// Ports are allocated below the ephemeral range, so that no outgoing connection takes a killed
/// server's port before it restarts.
const PORTS: std::ops::Range<u16> = 16_000..30_000;

/// Counter for the next port to try, added to a per-process offset.
static NEXT: AtomicU16 = AtomicU16::new(0);

/// Returns a free loopback port.
///
/// # Errors
/// Fails if the whole range is in use.
pub fn free_port() -> TestResult<u16> {
    let width = PORTS.end - PORTS.start;
    let spread = u16::try_from(std::process::id() % 1_000).unwrap_or(0) * 13;
    for _ in 0..width {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + (spread.wrapping_add(step)) % width;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    Err(TestError::new(format!("no free port in {PORTS:?}")))
}

/// Returns the `stoa` binary: `STOA_BIN`, or the one next to the running executable.
///
/// # Errors
/// Fails if there is none. The message says how to build it.
pub fn stoa_binary() -> TestResult<PathBuf> {
    if let Some(path) = std::env::var_os("STOA_BIN") {
        let path = PathBuf::from(path);
        return if path.is_file() {
            Ok(path)
        } else {
            Err(TestError::new(format!(
                "STOA_BIN is set to {}, which is not a file",
                path.display()
            )))
        };
    }
    beside("stoa")?.ok_or_else(|| {
        TestError::new(
            "cannot find the `stoa` binary: run `cargo build -p stoa` first (or set STOA_BIN)",
        )
    })
}

/// Returns the `stoa-e2e` binary, which also runs the bare store nodes. In a test, it is next to
/// the test executable.
///
/// # Errors
/// Fails if there is none. The message says how to build it.
pub fn own_binary() -> TestResult<PathBuf> {
    let here = std::env::current_exe()?;
    if here.file_name().is_some_and(|name| name == "stoa-e2e") {
        return Ok(here);
    }
    beside("stoa-e2e")?.ok_or_else(|| {
        TestError::new("cannot find the `stoa-e2e` binary: run `cargo build -p stoa-e2e` first")
    })
}

/// Looks for a program in the running executable's directory and its parent.
fn beside(name: &str) -> TestResult<Option<PathBuf>> {
    let here = std::env::current_exe()?;
    let dirs = here.ancestors().skip(1).take(2);
    let mut candidates = dirs.map(|dir| dir.join(name));
    Ok(candidates.find(|path| path.is_file()))
}

/// Disables transparent huge pages, as `stoa` does. With them, an idle replica holds tens of
/// megabytes that it never touched.
pub fn disable_huge_pages() {
    // Fails harmlessly on a kernel without huge pages.
    rustix::thread::disable_transparent_huge_pages(true).ok();
}

/// Raises the open file limit of this process and its children to the hard limit, for thousands of
/// connections.
pub fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let widest = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // If this fails, a later operation fails with a more useful message.
    setrlimit(Resource::Nofile, widest).ok();
}

/// Returns the repository root, which has the examples and client scripts.
#[must_use]
pub fn repository() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_path_buf()
}

/// Exclusive use of the host, until dropped. Concurrent test clusters would disturb each other's
/// timing. It is a file lock because a test runner may run each test in its own process.
#[derive(Debug)]
pub struct HostLock(#[expect(dead_code, reason = "held for its lock")] File);

impl HostLock {
    /// Blocks until the lock is acquired.
    ///
    /// # Errors
    /// Fails if the lock file cannot be created.
    pub fn acquire() -> TestResult<Self> {
        let file = File::create(std::env::temp_dir().join("stoa-e2e.lock"))?;
        file.lock()?;
        Ok(Self(file))
    }
}

/// Runs a test while holding the host lock.
///
/// # Panics
/// Panics with the error message if the test fails.
pub fn run_exclusive(test: impl AsyncFnOnce() -> TestResult<()>) {
    let lock = HostLock::acquire().expect("the host lock file can be created");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be made");
    let outcome = runtime.block_on(Box::pin(test()));
    drop(lock);
    if let Err(fault) = outcome {
        panic!("{fault}");
    }
}
