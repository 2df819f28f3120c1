//! A child process of a test cluster, which can be killed and restarted with the same arguments.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::{TestError, TestResult, wait};

/// Timeout for a process to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// A program, its arguments and its log file.
#[derive(Clone, Debug)]
pub struct ProcessSpec {
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Standard output and error are appended here.
    pub log: PathBuf,
}

/// A process that may be running or stopped.
#[derive(Debug)]
pub struct TestProcess {
    spec: ProcessSpec,
    child: Option<Child>,
}

impl TestProcess {
    /// Starts the process in its own process group, so that signals to this one do not reach it.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(spec: ProcessSpec) -> TestResult<Self> {
        let mut process = Self { spec, child: None };
        process.launch()?;
        Ok(process)
    }

    fn launch(&mut self) -> TestResult<()> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.spec.log)?;
        let child = Command::new(&self.spec.program)
            .args(&self.spec.args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .env("RUST_BACKTRACE", "1")
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|e| TestError::new(format!("{}: {e}", self.spec.program.display())))?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns the PID while the process is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns the path of its log.
    #[must_use]
    pub fn log(&self) -> &Path {
        &self.spec.log
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub async fn kill(&mut self) -> TestResult<()> {
        let mut child = self
            .child
            .take()
            .ok_or_else(|| TestError::new("kill: the process is not running"))?;
        child.kill().await?;
        Ok(())
    }

    /// Sends SIGTERM, waits for the process to exit and returns its exit code.
    ///
    /// # Errors
    /// Fails if it is not running or does not exit in time.
    pub async fn stop(&mut self) -> TestResult<Option<i32>> {
        let mut child = self
            .child
            .take()
            .ok_or_else(|| TestError::new("stop: the process is not running"))?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        if let Some(pid) = pid {
            kill_process(pid, Signal::TERM)?;
        }
        let status = wait::timeout("exiting after SIGTERM", STOP_TIMEOUT, child.wait()).await?;
        Ok(status?.code())
    }

    /// Restarts the process, with new arguments if given.
    ///
    /// # Errors
    /// Fails if it is still running or cannot be started.
    pub fn restart(&mut self, args: Option<Vec<OsString>>) -> TestResult<()> {
        if self.child.is_some() {
            return Err(TestError::new("restart: the process is still running"));
        }
        if let Some(args) = args {
            self.spec.args = args;
        }
        self.launch()
    }

    /// Checks that the process has not exited unexpectedly.
    ///
    /// # Errors
    /// Fails with its exit status and the tail of its log.
    pub fn ensure_alive(&mut self) -> TestResult<()> {
        let Some(child) = self.child.as_mut() else {
            return Ok(());
        };
        match child.try_wait()? {
            None => Ok(()),
            Some(status) => Err(TestError::new(format!(
                "{} {:?} exited: {status}\n{}",
                self.spec.program.display(),
                self.spec.args.first(),
                tail(&self.spec.log, 15)
            ))),
        }
    }

    /// Returns true if it has exited by itself. It can then be restarted.
    pub(crate) fn reap(&mut self) -> bool {
        self.ensure_alive().is_err() && self.child.take().is_some()
    }

    /// Sends SIGKILL without waiting, for use in `drop`.
    pub fn start_kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have exited already.
            drop(child.start_kill());
        }
    }
}

/// Returns the last `lines` lines of a file, or the read error.
#[must_use]
pub fn tail(path: &Path, lines: usize) -> String {
    let text = match fs::read(path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(e) => return format!("{}: {e}", path.display()),
    };
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Kills every process whose command line or environment contains `root`. These are supervisors and
/// tasks, which outlive their agents by design. So do the agents' nftables tables, which it deletes.
pub fn kill_leftovers(root: &Path) {
    let needle = root.as_os_str().as_encoded_bytes();
    let Ok(entries) = fs::read_dir("/proc") else {
        return;
    };
    for entry in entries.flatten() {
        let Some(id) = entry
            .file_name()
            .to_str()
            .and_then(|n| n.parse::<i32>().ok())
        else {
            continue;
        };
        let names_root = ["cmdline", "environ"].iter().any(|file| {
            fs::read(entry.path().join(file)).is_ok_and(|text| contains(&text, needle))
        });
        if names_root
            && id.cast_unsigned() != std::process::id()
            && let Some(pid) = Pid::from_raw(id)
        {
            // It may have exited already.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    delete_nftables(root, 3);
}

/// Deletes the tables of the agents whose data is at most `depth` levels below `dir`. An agent names
/// its tables after the key in its data directory.
fn delete_nftables(dir: &Path, depth: u8) {
    let key = fs::read_to_string(dir.join("networks/key")).unwrap_or_default();
    if let Some(id) = key.get(..8) {
        for table in ["services", "policy", "firewall"].map(|kind| format!("stoa-{kind}-{id}")) {
            #[expect(clippy::disallowed_methods, reason = "a destructor cannot await")]
            let mut nft = std::process::Command::new("nft");
            // Most agents have no table, and only root's can have one.
            drop(nft.args(["delete", "table", "ip", &table]).output());
        }
    } else if depth > 0 {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            delete_nftables(&entry.path(), depth - 1);
        }
    }
}

fn contains(text: &[u8], needle: &[u8]) -> bool {
    text.windows(needle.len()).any(|window| window == needle)
}

/// Reads a field of `/proc/PID/status` in KiB, such as `VmRSS` (all resident memory) or `RssAnon`
/// (its anonymous part).
///
/// # Errors
/// Fails if there is no such process or field.
pub fn memory_kib(pid: u32, name: &str) -> TestResult<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = line.and_then(|rest| rest.split_whitespace().next());
    number
        .and_then(|n| n.parse().ok())
        .ok_or_else(|| TestError::new(format!("/proc/{pid}/status has no {name}")))
}

/// Creates an empty file and its parent directories.
///
/// # Errors
/// Fails on an I/O error.
pub fn touch(path: &Path) -> TestResult<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    File::create(path)?;
    Ok(())
}
