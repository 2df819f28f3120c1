//! Keeps DNS and the Ingress running while the agent restarts.
//!
//! The agent starts a *standby* process, which holds copies of their sockets and sleeps. When the agent
//! stops or dies, the standby serves. The next agent gets the sockets from it, waits until it can serve
//! too, starts a standby of its own, and dismisses the old one. No socket is closed in between, so the
//! kernel queues whatever arrives while neither reads. This file is the agent's side, and
//! `standby_process.rs` the other.

pub(super) mod channel;

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tracing::warn;

use self::channel::{DISMISS, SERVE};
pub(crate) use self::channel::{StandbyConfig, TrafficSockets};

/// The socket in the data directory on which a standby waits for the next agent.
pub(super) const SOCKET_NAME: &str = "standby.sock";

/// How long a standby may take to respond. It may first have to list the Services.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a standby process.
#[derive(Debug)]
pub(crate) struct StandbyLink(UnixStream);

impl StandbyLink {
    /// Connects to the standby of the previous agent process, if there is one, and gets its sockets.
    pub(crate) fn inherit(data_dir: &Path) -> Option<(Self, TrafficSockets)> {
        let link = Self::connect(data_dir)?;
        let (_, sockets, _) = channel::receive::<()>(&link.0).ok()?;
        Some((link, sockets))
    }

    fn connect(data_dir: &Path) -> Option<Self> {
        let stream =
            UnixStream::connect(socket_path(&File::open(data_dir).ok()?, SOCKET_NAME)).ok()?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).ok()?;
        Some(Self(stream))
    }

    /// Starts a standby with this command line.
    pub(crate) fn spawn(
        words: &[String],
        config: &StandbyConfig,
        sockets: &TrafficSockets,
    ) -> io::Result<Self> {
        let (program, args) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let dir = File::open(&config.data_dir)?;
        let draft = socket_path(&dir, "standby.new");
        let _absent = fs::remove_file(&draft);
        let listener = UnixListener::bind(&draft)?;
        fs::set_permissions(&draft, Permissions::from_mode(0o600))?;
        let (own, theirs) = UnixStream::pair()?;
        own.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut command = Command::new(program);
        // The directory shows in `ps` whose standby this is. A group of its own keeps Ctrl-C from it.
        command
            .args(args)
            .arg(&config.data_dir)
            .process_group(0)
            .current_dir("/");
        let mut child = command
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        drop(command);
        std::thread::Builder::new().spawn(move || child.wait())?;
        channel::send(&own, config, sockets, Some(listener.as_fd()))?;
        fs::rename(draft, socket_path(&dir, SOCKET_NAME))?;
        Ok(Self(own))
    }

    /// Makes the standby serve. Returns true once it does, and false if it has nothing to serve.
    pub(crate) async fn activate(mut self) -> bool {
        let response = spawn_blocking(move || {
            self.0
                .write_all(&[SERVE])
                .and_then(|()| self.0.read(&mut [0]))
        });
        let response = response.await.map_err(io::Error::other).flatten();
        response
            .inspect_err(
                |error| warn!(%error, "the standby for DNS and the Ingress does not respond"),
            )
            .is_ok_and(|count| count > 0)
    }

    /// Makes the standby finish its requests and exit. Blocks until it has closed its sockets.
    pub(crate) fn dismiss(mut self) {
        let _has_exited = self
            .0
            .write_all(&[DISMISS])
            .and_then(|()| self.0.read_to_end(&mut Vec::new()));
    }
}

/// Ends the standby of a stopped agent, if there is one.
pub(crate) fn dismiss(data_dir: &Path) {
    StandbyLink::connect(data_dir)
        .into_iter()
        .for_each(StandbyLink::dismiss);
}

impl TrafficSockets {
    /// Drops the Ingress's listeners that do not have these addresses. Returns true if one of them had a
    /// port that is still needed, which is free only when the standby has closed it too.
    pub(crate) fn keep_only(&mut self, addresses: [Option<SocketAddr>; 2]) -> bool {
        let mut is_in_the_way = false;
        for (own, wanted) in self.ingress.iter_mut().zip(addresses) {
            let bound = own.as_ref().and_then(|own| own.local_addr().ok());
            if let Some(bound) = bound.filter(|bound| Some(*bound) != wanted) {
                is_in_the_way |= addresses
                    .iter()
                    .flatten()
                    .any(|it| it.port() == bound.port());
                *own = None;
            }
        }
        is_in_the_way
    }
}

/// The data directory's own path may be too long for a socket's address.
pub(super) fn socket_path(data_dir: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", data_dir.as_raw_fd())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_changed_address_with_the_same_port_needs_the_standby_to_exit_first() {
        let bind = || TcpListener::bind("127.0.0.1:0").ok();
        let mut sockets = TrafficSockets {
            ingress: [bind(), bind()],
            dns: None,
        };
        let http = sockets.ingress[0].as_ref().unwrap().local_addr().unwrap();
        assert!(!sockets.keep_only([Some(http), None]));
        assert_eq!(
            sockets.ingress.each_ref().map(Option::is_some),
            [true, false]
        );
        assert!(sockets.keep_only([Some(([0; 4], http.port()).into()), None]));
        assert!(!sockets.has_ingress());
    }
}
