//! The CA rotation record in the store. It is encrypted with a root key, which only servers have.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_store::{Txn, TxnGuard, TxnOp, TxnOutcome};

use crate::ambient;
use crate::edge::auth::authenticator::Authenticator;
use crate::pki::{CaRotation, CaRotationProgress};

/// The associated data that binds the ciphertext to its purpose.
const ASSOCIATED_DATA: &[u8] = b"succession of authorities";

/// The stored CA rotation and its revision.
#[derive(Debug)]
pub(crate) struct StoredRotation {
    pub(crate) revision: u64,
    /// The rotation, or a message if this server cannot decrypt it.
    pub(crate) content: Result<CaRotation, String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct EncryptedRotation {
    /// The name of the root key.
    root: String,
    /// Base64.
    bytes: String,
}

/// Returns the latest CA rotation, if there has been one. A finished rotation is kept for the
/// cross-signed certificates that link the old CA to the new one.
pub(crate) fn read_rotation(authenticator: &Authenticator) -> Option<StoredRotation> {
    let item = authenticator.store().view().get(&keys::ca_rotation())?;
    let opened = || {
        let sealed: EncryptedRotation = codec::from_slice(&item.value).ok()?;
        let bytes = STANDARD.decode(&sealed.bytes).ok()?;
        let roots = authenticator.engine.vault().roots();
        codec::from_slice(&roots.unwrap(&sealed.root, ASSOCIATED_DATA, &bytes)?).ok()
    };
    let missing_key =
        "the server does not have the root key for Secrets that the new CA's key is encrypted with";
    Some(StoredRotation {
        revision: item.mod_revision,
        content: opened().ok_or_else(|| missing_key.to_owned()),
    })
}

/// Stores a rotation if the stored one is still at revision `present`.
///
/// # Errors
/// 409 if it is not, 503 without a quorum.
pub(crate) async fn write_rotation(
    authenticator: &Authenticator,
    change: &CaRotation,
    present: Option<u64>,
) -> Result<(), StatusError> {
    let plain = serde_json::to_vec(change).map_err(StatusError::internal)?;
    let sealed = authenticator
        .engine
        .vault()
        .roots()
        .wrap(ASSOCIATED_DATA, &plain);
    let (root, bytes) = sealed.ok_or_else(|| StatusError::internal("there is no root key"))?;
    let sealed = EncryptedRotation {
        root,
        bytes: STANDARD.encode(bytes),
    };
    let value = serde_json::to_vec(&sealed).map_err(StatusError::internal)?;
    let key = keys::ca_rotation();
    let guard = match present {
        Some(revision) => TxnGuard::Revision {
            key: key.clone(),
            revision,
        },
        None => TxnGuard::Absent(key.clone()),
    };
    let txn = Txn {
        request_id: ambient::seed(),
        stamp_ms: ambient::now_s() * 1000,
        guards: vec![guard],
        ops: vec![TxnOp::Put {
            key,
            value: value.into(),
        }],
    };
    match authenticator.store().txn(txn).await? {
        TxnOutcome::Applied { .. } => Ok(()),
        TxnOutcome::Refused { .. } => Err(StatusError::conflict_text(
            "the CA rotation has advanced in the meantime; check its status and try again",
        )),
    }
}

/// Returns each server's rotation progress, by server name.
pub(crate) fn server_progress(
    authenticator: &Authenticator,
) -> BTreeMap<String, CaRotationProgress> {
    let view = authenticator.store().view();
    let name = |key: &[u8]| {
        let name = key.strip_prefix(keys::CA_ROTATION_SERVERS)?;
        String::from_utf8(name.to_vec()).ok()
    };
    let each = view.prefix(keys::CA_ROTATION_SERVERS);
    each.filter_map(|item| {
        let progress = codec::from_slice(&item.value).ok()?;
        Some((name(&item.key)?, progress))
    })
    .collect()
}
