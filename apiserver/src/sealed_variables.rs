//! Encrypts and decrypts a submitter's variables. The ciphertext is stored with her work, where others
//! can read it. It is bound to her name, and admission keeps them from using that.

use std::collections::BTreeMap;
use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use stoa_manifests::codec;
use stoa_manifests::kinds::submission::SealedVariables;
use stoa_manifests::wire::SealRequest;
use stoa_objects::status::StatusError;
use stoa_registry::vault::Vault;
use stoa_registry::vault::seal::DataKey;

/// The kernel's limit for one variable.
const VARIABLE_BYTES_MAX: usize = 128 << 10;

/// Half of what the annotations of a Job may have.
const SEALED_BYTES_MAX: usize = 128 << 10;

/// Half of what Linux allows for the arguments and variables of a process, by default.
const PLAIN_BYTES_MAX: usize = 1 << 20;

/// Encrypts the variables for the work of one user in one namespace.
///
/// # Errors
/// 400 if no process could have these variables, or they are too large.
pub(crate) fn seal(
    key: &DataKey,
    request: &SealRequest,
    user: &str,
    id: u128,
) -> Result<SealedVariables, StatusError> {
    let refuse = |problem: &str| {
        StatusError::bad_request(format!("{problem}; choose the variables with --export"))
    };
    for (name, value) in &request.variables {
        if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
            return Err(refuse("a variable has an invalid name, or a NUL character"));
        }
        if name.len() + value.len() + "=\0".len() > VARIABLE_BYTES_MAX {
            return Err(refuse("a variable is larger than 128 KiB"));
        }
    }
    let plain = serde_json::to_vec(&request.variables).map_err(StatusError::internal)?;
    if plain.len() > PLAIN_BYTES_MAX {
        return Err(refuse("the variables are larger than 1 MiB"));
    }

    // Every write of a task stores them again, and lists of paths shrink well.
    let mut packed = Vec::new();
    DeflateEncoder::new(&plain[..], Compression::default())
        .read_to_end(&mut packed)
        .map_err(StatusError::internal)?;
    let mut sealed = SealedVariables {
        user: user.to_owned(),
        id: format!("{id:032x}"),
        data: String::new(),
    };
    sealed.data = STANDARD.encode(key.seal(&binding(&request.namespace, &sealed), &packed));
    if sealed.data.len() > SEALED_BYTES_MAX {
        return Err(refuse(
            "the variables are larger than 128 KiB when compressed",
        ));
    }
    Ok(sealed)
}

/// Returns the variables, unless they were sealed for another namespace or user, or in another cluster.
pub(crate) fn open(
    vault: &Vault,
    namespace: &str,
    sealed: &SealedVariables,
) -> Option<BTreeMap<String, String>> {
    let data = STANDARD.decode(&sealed.data).ok()?;
    let packed = vault.open_value(&binding(namespace, sealed), &data)?;
    let mut plain = Vec::new();
    DeflateDecoder::new(&packed[..])
        .read_to_end(&mut plain)
        .ok()?;
    codec::from_slice(&plain).ok()
}

/// The associated data. It is no key of the store, because those start with a slash.
fn binding(namespace: &str, sealed: &SealedVariables) -> Vec<u8> {
    let parts = [SealedVariables::PLURAL, namespace, &sealed.user, &sealed.id];
    serde_json::json!(parts).to_string().into_bytes()
}
