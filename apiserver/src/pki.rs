//! The cluster's CA, which is created at the first start, and the certificates that it signs.
//! `rotation.rs` describes CA rotation.
//!
//! `now_s` is always an argument. Only the modules named `*files.rs` use the disk, and only
//! the cryptography library draws random numbers, for new keys.

mod ca;
mod ca_set;
mod cert_files;
mod client;
mod credential_files;
mod dates;
mod error;
mod files;
mod key_move;
mod kubeconfig;

pub(crate) mod keys;
mod refusals;
mod reloadable_tls;
mod rotation;
pub(crate) mod tls;
mod verifier;

pub use self::client::user_request;
pub use ca::{CertAndKey, CertSubject, ClusterCa};
pub(crate) use ca_set::CaSet;
pub(crate) use cert_files::CertFiles;
pub use cert_files::CertPaths;
pub(crate) use credential_files::{
    CredentialFiles, ROOT_KEYS_FILE, ROTATION_FILE, token_lifetime_s,
};
pub use error::PkiError;
pub(crate) use files::{read, write_secret};
pub(crate) use key_move::move_shared_keys;
pub use kubeconfig::{KubeconfigParts, SERVERS_EXTENSION, kubeconfig, with_servers};
pub(crate) use refusals::{ClientRefusal, ClientRefusals, RefusedClient};
pub(crate) use reloadable_tls::ReloadableTls;
pub use rotation::{CaRotation, CaRotationStage};
pub(crate) use rotation::{CaRotationProgress, TrustState, lagging_servers};
pub(crate) use tls::{CertIdentity, user_of};
pub use tls::{
    api_server, cert_identity, normalize_serial, peer_client, peer_server, serial_of_pem,
    user_name_of_pem,
};
