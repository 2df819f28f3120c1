//! Host utilities for tests: locating binaries, finding free ports, and the lock that lets a
//! test or benchmark run alone.

use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::{TestError, TestResult};

/// Ports are allocated below the ephemeral range, so that no outgoing connection takes a killed
/// server's port before it restarts.
const PORTS: Range<u16> = 16_000..30_000;

/// How many ports a process reserves at a time.
const BLOCK_SIZE: u16 = 64;

/// The blocks of ports that this process has reserved, and the unused ports of the last one. A UDP
/// socket on the first port of a block keeps other test processes from reserving it.
static RESERVED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// Returns a free loopback port that no other test gets, in this process or another.
///
/// # Errors
/// Fails if the whole range is in use.
pub fn free_port() -> TestResult<u16> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let (blocks, unused) = &mut *reserved;
    loop {
        if let Some(port) = unused.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return Ok(port);
        }
        let reserve = |first| Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?));
        let block = PORTS.step_by(BLOCK_SIZE.into()).find_map(reserve);
        let (first, socket) =
            block.ok_or_else(|| TestError::new(format!("no free port in {PORTS:?}")))?;
        blocks.push(socket);
        *unused = first..first + BLOCK_SIZE;
    }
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
    find_sibling_binary("stoa")?.ok_or_else(|| {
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
pub fn e2e_binary() -> TestResult<PathBuf> {
    let here = std::env::current_exe()?;
    if here.file_name().is_some_and(|name| name == "stoa-e2e") {
        return Ok(here);
    }
    find_sibling_binary("stoa-e2e")?.ok_or_else(|| {
        TestError::new("cannot find the `stoa-e2e` binary: run `cargo build -p stoa-e2e` first")
    })
}

/// Looks for a program in the running executable's directory and its parent.
fn find_sibling_binary(name: &str) -> TestResult<Option<PathBuf>> {
    let here = std::env::current_exe()?;
    let dirs = here.ancestors().skip(1).take(2);
    let mut candidates = dirs.map(|dir| dir.join(name));
    Ok(candidates.find(|path| path.is_file()))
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
pub fn repository_root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_path_buf()
}

/// A lock on the host, until dropped. Benchmarks and tests that measure time hold it exclusively,
/// so that no other test cluster disturbs them. It is a file lock because a test runner may run
/// each test in its own process.
#[derive(Debug)]
pub struct HostLock(#[expect(dead_code, reason = "held for its lock")] File);

impl HostLock {
    /// Blocks until nothing else runs.
    ///
    /// # Errors
    /// Fails if the lock file cannot be opened.
    pub fn exclusive() -> TestResult<Self> {
        Self::acquire(File::lock)
    }

    /// Blocks while the lock is held exclusively.
    ///
    /// # Errors
    /// Fails if the lock file cannot be opened.
    pub fn shared() -> TestResult<Self> {
        Self::acquire(File::lock_shared)
    }

    fn acquire(lock: fn(&File) -> std::io::Result<()>) -> TestResult<Self> {
        let path = std::env::temp_dir().join("stoa-e2e.lock");
        // Another user's file cannot be written, but it can be locked.
        let file = File::open(&path).or_else(|_missing| File::create(&path))?;
        lock(&file)?;
        Ok(Self(file))
    }
}

/// Runs a test, in parallel with others.
///
/// # Panics
/// Panics with the error message if the test fails.
pub fn run_test(test: impl AsyncFnOnce() -> TestResult<()>) {
    run_with(HostLock::shared(), test);
}

/// Runs a test alone, because it measures time, or needs fixed ports or other host-wide state.
///
/// # Panics
/// Panics with the error message if the test fails.
pub fn run_exclusive(test: impl AsyncFnOnce() -> TestResult<()>) {
    run_with(HostLock::exclusive(), test);
}

fn run_with(lock: TestResult<HostLock>, test: impl AsyncFnOnce() -> TestResult<()>) {
    let lock = lock.expect("the host lock file can be opened");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be made");
    let outcome = runtime.block_on(Box::pin(test()));
    drop(lock);
    if let Err(error) = outcome {
        panic!("{error}");
    }
}
