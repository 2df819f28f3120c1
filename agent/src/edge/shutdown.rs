//! `stoa agent shutdown`, and the Unix socket through which it reaches the agent.
//!
//! The client sends the longest grace period in milliseconds, as eight big-endian bytes. The agent
//! confirms with one byte, and closes the connection when it has finished.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use stoa_runtime::edge::process::stop_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::migrations;
use super::standby::{self, socket_path};

const SOCKET_NAME: &str = "shutdown.sock";

/// The longest grace period when a host shuts down. `stoa-shutdown.service` allows for it.
pub const GRACE_MAX_DEFAULT: Duration = Duration::from_secs(300);

/// A peer that has not sent its request or its confirmation by then is hung.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the agent may need beyond the grace period, for the Pods that stop last, and for its
/// notices, reports and unmounts.
const AGENT_MARGIN: Duration = Duration::from_secs(90);

/// Delay after a failed request, whose cause may be EMFILE.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Stops all tasks of the agent that has this data directory, and blocks until none is left. Each
/// gets its grace period, but at most `grace_max`. A running agent stays idle until it is restarted.
///
/// # Errors
/// The caller is neither root nor the agent's user, the directory has a later version, or a task
/// does not stop.
pub fn stop_tasks(data_dir: &Path, grace_max: Duration) -> io::Result<()> {
    let grace_max_ms = u64::try_from(grace_max.as_millis()).unwrap_or(u64::MAX);
    match request(data_dir, grace_max_ms) {
        Ok(()) => {}
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {}
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            let message = format!("{e}; run the command as root or as the agent's user");
            return Err(io::Error::new(e.kind(), message));
        }
        Err(error) => warn!(%error, "the agent does not respond; stopping its tasks without it"),
    }
    migrations::read_version(data_dir).map_err(io::Error::other)?;
    // The connection also closes if the agent dies.
    let stopped = stop_all::stop_runs(data_dir, grace_max_ms);
    standby::dismiss(data_dir);
    stopped
}

fn request(data_dir: &Path, grace_max_ms: u64) -> io::Result<()> {
    let dir = File::open(data_dir)?;
    let mut stream = std::os::unix::net::UnixStream::connect(socket_path(&dir, SOCKET_NAME))?;
    stream.write_all(&grace_max_ms.to_be_bytes())?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.read_exact(&mut [0])?;
    stream.set_read_timeout(Some(Duration::from_millis(grace_max_ms) + AGENT_MARGIN))?;
    stream.read_to_end(&mut Vec::new()).map(drop)
}

/// The agent's end of the socket. Dropping it completes the request.
#[derive(Debug)]
pub(crate) struct ShutdownSocket {
    listener: Option<UnixListener>,
    requester: OnceLock<UnixStream>,
}

impl ShutdownSocket {
    /// Call it with the data directory locked. A failure is only logged, so that the agent can start
    /// on a disk without free inodes.
    pub(crate) fn bind(data_dir: &Path) -> Self {
        let listener = File::open(data_dir).and_then(|dir| {
            let path = socket_path(&dir, SOCKET_NAME);
            let _absent = fs::remove_file(&path);
            let listener = UnixListener::bind(&path)?;
            fs::set_permissions(&path, Permissions::from_mode(0o600)).map(|()| listener)
        });
        if let Err(error) = &listener {
            warn!(%error, "cannot create shutdown.sock in {}; stop this agent before `stoa agent shutdown`", data_dir.display());
        }
        Self {
            listener: listener.ok(),
            requester: OnceLock::new(),
        }
    }

    /// Waits for a request, and returns its longest grace period in milliseconds.
    pub(crate) async fn accept(&self) -> u64 {
        let Some(listener) = &self.listener else {
            return std::future::pending().await;
        };
        loop {
            match self.read_request(listener).await {
                Ok(grace_max_ms) => return grace_max_ms,
                Err(error) => warn!(%error, "cannot accept a shutdown request"),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub(crate) fn has_request(&self) -> bool {
        self.requester.get().is_some()
    }

    async fn read_request(&self, listener: &UnixListener) -> io::Result<u64> {
        let (mut stream, _address) = listener.accept().await?;
        // Another user may have connected before the socket got its mode.
        if ![0, rustix::process::geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let grace_max_ms = timeout(HANDSHAKE_TIMEOUT, stream.read_u64()).await??;
        // A client that has given up stops the tasks itself, and they must not restart.
        let _has_left = stream.write_u8(0).await;
        self.requester.get_or_init(|| stream);
        Ok(grace_max_ms)
    }
}
