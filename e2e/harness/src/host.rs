//! Host utilities for tests: locating binaries, reserving ports, and the lock that lets a
//! test or benchmark run alone.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

use crate::multi_host::namespaces;
use crate::{TestError, TestResult};

/// Below the node ports of Services and the ports that agents offer by default.
const PORTS: Range<u16> = 16_000..30_000;

/// The sockets that hold this process's ports, and the ports that it has not tried yet.
static RESERVED: Mutex<(Vec<TcpSocket>, Range<u16>)> = Mutex::new((Vec::new(), PORTS));

/// Returns a loopback port that stays bound until this process ends, so that no other test gets it
/// while its server starts or restarts. The server must listen with `SO_REUSEADDR`, as those in
/// Rust, Go and Java do.
///
/// # Errors
/// Fails if the whole range is in use.
pub fn free_port() -> TestResult<u16> {
    raise_open_file_limit();
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let (sockets, untried) = &mut *reserved;
    let socket = TcpSocket::new_v4()?;
    // Without `SO_REUSEADDR`, binding fails on another process's reservation.
    let port = untried.find(|port| socket.bind(([127, 0, 0, 1], *port).into()).is_ok());
    let port = port.ok_or_else(|| TestError::new(format!("no free port in {PORTS:?}")))?;
    socket.set_reuseaddr(true)?;
    sockets.push(socket);
    Ok(port)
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

/// Returns the `stoa-e2e` binary, which also runs the bare store nodes. In a test, it is in
/// the same profile's directory.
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

/// Looks for a program in the running executable's directory, and up to Cargo's directory of the profile.
/// A test is in `PROFILE/build/PACKAGE/HASH/out`.
fn find_sibling_binary(name: &str) -> TestResult<Option<PathBuf>> {
    let here = std::env::current_exe()?;
    let dirs = here.ancestors().skip(1).take(5);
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

/// Runs a test that needs fixed ports, links or mounts, in network and mount namespaces of its own.
/// Where those cannot be made, it runs alone.
///
/// # Panics
/// Panics with the error message if the test fails.
pub fn run_isolated(test: impl AsyncFnOnce() -> TestResult<()> + Send) {
    if namespaces::unavailable_reason().is_some() {
        return run_with(HostLock::exclusive(), test);
    }
    let inside = || {
        namespaces::isolate_thread().expect("root can make namespaces");
        run_test(test);
    };
    if let Err(panic) = std::thread::scope(|scope| scope.spawn(inside).join()) {
        std::panic::resume_unwind(panic);
    }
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

/// Runs a system tool and returns its stdout.
pub(crate) fn run_tool(line: &str) -> TestResult<String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default())
        .args(words)
        .output()
        .map_err(|e| TestError::new(format!("`{line}`: {e}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(TestError::new(format!("`{line}`: {}", stderr.trim())))
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener};

    use super::*;

    #[test]
    fn a_port_stays_reserved_after_its_server_has_stopped() -> TestResult<()> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()?));
        drop(TcpListener::bind(address)?);
        assert!(TcpSocket::new_v4()?.bind(address).is_err());
        Ok(())
    }
}
