//! Reports to systemd: the state of the service, as in `sd_notify(3)`, and the priorities of log
//! records, as in `sd-daemon(3)`.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The environment variable with the address of systemd's socket.
pub(crate) const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// How long a start may block the boot or a package upgrade. It covers several elections. After
/// that the service probably waits for another host, which may only be started after this one.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A send blocks only while systemd's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns true if systemd expects notifications.
pub(crate) fn is_listening() -> bool {
    std::env::var_os(NOTIFY_SOCKET).is_some()
}

/// Completes the start after [`START_TIMEOUT`] at the latest, and reports the shutdown.
pub(crate) async fn report_start_and_stop(shutdown: CancellationToken) {
    if timeout(START_TIMEOUT, shutdown.cancelled()).await.is_err() {
        notify("READY=1");
        shutdown.cancelled().await;
    }
    notify("STOPPING=1");
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn report_status(status: &str) {
    notify(&format!("STATUS={}", status.replace('\n', " ")));
}

/// Sets the status, and completes the start.
pub(crate) fn report_ready(status: &str) {
    report_status(status);
    notify("READY=1");
}

fn notify(message: &str) {
    if let Some(address) = std::env::var_os(NOTIFY_SOCKET)
        && let Err(error) = send(&address, message)
    {
        tracing::warn!(%error, ?address, "cannot notify systemd");
    }
}

fn send(address: &OsStr, message: &str) -> io::Result<usize> {
    let address = match address.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(address)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(message.as_bytes(), &address)
}

/// Writes log records to standard error, with a syslog priority before each line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalWriter {
    priority: u8,
}

impl JournalWriter {
    /// Returns a writer if standard error is the journal. The variable alone does not show that,
    /// because a process whose output is redirected inherits it too.
    pub(crate) fn detect() -> Option<Self> {
        let journal = std::env::var("JOURNAL_STREAM").ok()?;
        let stderr = rustix::fs::fstat(io::stderr()).ok()?;
        let is_journal = journal == format!("{}:{}", stderr.st_dev, stderr.st_ino);
        is_journal.then(|| Self::for_level(Level::INFO))
    }

    fn for_level(level: Level) -> Self {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        Self { priority }
    }
}

impl MakeWriter<'_> for JournalWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, record: &Metadata<'_>) -> Self {
        Self::for_level(*record.level())
    }
}

impl Write for JournalWriter {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let mut lines = Vec::new();
        for line in record.split_inclusive(|byte| *byte == b'\n') {
            write!(lines, "<{}>", self.priority)?;
            lines.extend_from_slice(line);
        }
        io::stderr().write_all(&lines).map(|()| record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
