//! Why the agent cannot start, or cannot go on.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use stoa_client::JoinError;

use crate::edge::migrations::AgentMigrationError;

/// An error that prevents an agent from starting.
#[derive(Debug, thiserror::Error)]
pub enum AgentStartError {
    /// An option is invalid.
    #[error("{0}")]
    Option(String),
    /// The data directory cannot be used.
    #[error("cannot use the data directory {}", path.display())]
    DataDir {
        /// The data directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The data directory cannot be brought to this release's version.
    #[error("cannot use the data directory {}", path.display())]
    Migration {
        /// The data directory.
        path: PathBuf,
        /// Why not.
        source: AgentMigrationError,
    },
    /// Another agent has locked the data directory.
    #[error("another agent is running with the data directory {}", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// A listening socket cannot be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// An error that stops a running agent.
#[derive(Debug, thiserror::Error)]
pub enum AgentRunError {
    /// The agent has neither a certificate nor a join token.
    #[error("this agent has not joined yet: start it with a join token")]
    NoToken,
    /// Joining the cluster failed.
    #[error("cannot join the cluster")]
    Join(#[source] JoinError),
    /// The agent's key or certificate is unusable.
    #[error("cannot use the key and certificates in {}", path.display())]
    Identity {
        /// The directory that contains the key and the certificates.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Revocable tasks would slow down the others.
    #[error(
        "--oversubscribe needs the cgroup controller cpu, to run revocable tasks at idle priority; run the agent as root"
    )]
    NoIdlePriority,
    /// TLS cannot be set up.
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
    /// The runs on disk cannot be recovered.
    #[error("cannot recover the runs on disk")]
    Recover(#[source] io::Error),
    /// A background task of the agent exited unexpectedly.
    #[error("an agent component exited unexpectedly: {0}")]
    Component(String),
}
