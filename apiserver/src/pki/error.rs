//! The errors of certificates, keys and tokens.

/// Why a certificate, key or token cannot be made, read or trusted.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// Making or parsing a certificate failed.
    #[error("cannot {step}: {source}")]
    Certificate {
        /// The step that failed.
        step: &'static str,
        /// The cause.
        source: rcgen::Error,
    },
    /// rustls rejected a TLS configuration.
    #[error("cannot use the certificates for TLS")]
    Tls(#[from] rustls::Error),
    /// rustls rejected the client certificate verifier.
    #[error("cannot build the verifier of client certificates")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// A PEM text holds no certificate or key.
    #[error("{0} is not PEM of the expected kind")]
    Pem(&'static str),
    /// A certificate request cannot be signed.
    #[error("{0}")]
    Request(String),
    /// A file or directory cannot be read or written.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file or directory.
        path: std::path::PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The system clock is clearly wrong.
    #[error(
        "this host's clock says {0}: set it first, or the cluster's certificates will expire \
         before they are used"
    )]
    Clock(jiff::Timestamp),
    /// The clock is behind a time that it has reached before.
    #[error("{0}")]
    ClockBehind(String),
    /// Only one of the CA's two files exists.
    #[error("{0} holds only one of ca.crt and ca.key: restore the other from another server")]
    IncompleteCa(std::path::PathBuf),
    /// A certificate cannot contain this name.
    #[error("`{0}` is not a valid name: use at most 253 lower case letters, digits, `-` and `.`")]
    Name(String),
}

impl PkiError {
    /// Returns true if a file could not be written for lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}
