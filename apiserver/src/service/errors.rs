//! Why a server cannot start, or stops by itself.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::edge::transport::join_client::ServerJoinError;
use crate::migrations::directory::DataVersionError;
use crate::pki::PkiError;

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServerStartError {
    /// Several replicas start together without a shared CA.
    #[error(
        "{0} holds no CA: several replicas that start together need the same one. Give all of them one \
         --pki-dir that holds ca.crt and ca.key, or start one server alone and let the others --join it"
    )]
    NoCa(PathBuf),
    /// The options are invalid or inconsistent.
    #[error("{0}")]
    Invalid(String),
    /// A later release has used the data directory.
    #[error(transparent)]
    DataVersion(#[from] DataVersionError),
    /// A certificate cannot be made, read or written.
    #[error("the server's certificates cannot be prepared")]
    Pki(#[from] PkiError),
    /// Joining a running cluster failed.
    #[error("the server cannot join the cluster")]
    Join(#[from] ServerJoinError),
    /// The keys that encrypt the stored Secrets are missing.
    #[error(
        "{problem}. Secrets would be unreadable: restore the ca.key or encryption.keys of the \
         cluster that stored them to {dir}"
    )]
    MissingKeys {
        /// Where the keys are looked for.
        dir: PathBuf,
        /// What is missing.
        problem: String,
    },
    /// An address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// A file of the data directory cannot be used.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The store cannot start.
    #[error("the store cannot start")]
    Store(#[from] stoa_store::StartError),
}

impl ServerStartError {
    /// Returns true if this server is no longer a member of its cluster. Starting again on the same
    /// data fails in the same way.
    #[must_use]
    pub fn has_left(&self) -> bool {
        matches!(self, Self::Store(stoa_store::StartError::Left { .. }))
    }

    /// Returns the API `host:port` of the existing cluster that this server must join instead of
    /// creating a new one.
    #[must_use]
    pub fn existing_cluster(&self) -> Option<&str> {
        if let Self::Store(stoa_store::StartError::ClusterExists { api, .. }) = self {
            Some(api)
        } else {
            None
        }
    }
}

/// Why a server stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum ServerRunError {
    /// The store failed; its error says why and what to do.
    #[error("the store failed")]
    Store(#[source] stoa_store::TxnError),
    /// A background task panicked or was cancelled.
    #[error("a background task of the server failed: {0}")]
    TaskFailed(String),
}

impl ServerRunError {
    /// True if this server no longer belongs to its cluster.
    #[must_use]
    pub fn has_left(&self) -> bool {
        matches!(self, Self::Store(stoa_store::TxnError::Left(_)))
    }
}
