//! The stored key ring: the data keys, each wrapped by a root key. It is written before anything
//! that its keys encrypt, so every reader of encrypted data has it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;

use super::roots::RootKeys;
use super::seal::DataKey;

/// Maximum number of keys in the ring. A rotation re-encrypts all objects, so older keys are needed
/// only for older versions in the history.
const KEYS_MAX: usize = 16;

/// The data keys, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRing {
    keys: Vec<WrappedDataKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct WrappedDataKey {
    id: u32,
    root: String,
    secret: String,
}

impl KeyRing {
    /// Reads the stored form.
    #[must_use]
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        codec::from_slice(bytes).ok()
    }

    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("strings and numbers always serialize")
            .into()
    }

    /// The id of the key that encrypts; 0 if there is none.
    #[must_use]
    pub fn primary(&self) -> u32 {
        self.keys.first().map_or(0, |key| key.id)
    }

    /// Unwraps all keys.
    ///
    /// # Errors
    /// The name of the missing root key.
    pub(crate) fn unwrap(&self, roots: &RootKeys) -> Result<Vec<DataKey>, String> {
        let secrets = self.secrets(roots)?;
        Ok(secrets
            .iter()
            .map(|(id, secret)| DataKey::new(*id, secret))
            .collect())
    }

    /// Returns the ring with a new primary key, with all keys rewrapped by the first root key.
    ///
    /// # Errors
    /// The name of the missing root key.
    pub(crate) fn with_new_primary(&self, secret: &[u8], roots: &RootKeys) -> Result<Self, String> {
        let id = self.keys.iter().map(|key| key.id).max().unwrap_or(0) + 1;
        let mut secrets = vec![(id, secret.to_vec())];
        secrets.extend(self.secrets(roots)?);
        secrets.truncate(KEYS_MAX);
        let wrap = |(id, secret): (u32, Vec<u8>)| {
            let (root, wrapped) = roots.wrap(&associated_data(id), &secret)?;
            let secret = STANDARD.encode(wrapped);
            Some(WrappedDataKey { id, root, secret })
        };
        let keys: Option<Vec<WrappedDataKey>> = secrets.into_iter().map(wrap).collect();
        let keys = keys.ok_or_else(|| "(none)".to_owned())?;
        Ok(Self { keys })
    }

    fn secrets(&self, roots: &RootKeys) -> Result<Vec<(u32, Vec<u8>)>, String> {
        let one = |key: &WrappedDataKey| {
            let wrapped = STANDARD.decode(&key.secret).ok();
            let secret =
                wrapped.and_then(|bytes| roots.unwrap(&key.root, &associated_data(key.id), &bytes));
            secret
                .map(|secret| (key.id, secret))
                .ok_or_else(|| key.root.clone())
        };
        self.keys.iter().map(one).collect()
    }
}

/// The associated data that binds a wrapped key to its id, so that it cannot be swapped for
/// another.
fn associated_data(id: u32) -> Vec<u8> {
    format!("data key {id}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_what_is_needed_for_reading() {
        let roots = RootKeys::new(None, b"ca").unwrap();
        let mut ring = KeyRing::default();
        let mut sealed = Vec::new();
        for n in 1..=20_u8 {
            ring = ring.with_new_primary(&[n; 32], &roots).unwrap();
            let ring = KeyRing::parse(&ring.encode()).unwrap();
            let keys = ring.unwrap(&roots).unwrap();
            assert_eq!((ring.primary(), keys[0].id()), (u32::from(n), u32::from(n)));
            sealed.push(keys[0].seal(b"/a", b"x"));
            let opens = |bytes: &Bytes| keys.iter().any(|key| key.open(b"/a", bytes).is_some());
            let kept = sealed.iter().filter(|bytes| opens(bytes)).count();
            assert_eq!(kept, usize::from(n).min(KEYS_MAX));
        }
        let text = String::from_utf8(ring.encode().to_vec()).unwrap();
        assert!(!text.contains(&STANDARD.encode([20; 32])), "wrapped");
    }

    #[test]
    fn another_root_key_unwraps_nothing_until_the_ring_is_rewrapped() {
        let old = RootKeys::new(None, b"ca").unwrap();
        let ring = KeyRing::default().with_new_primary(&[1; 32], &old).unwrap();
        let stranger = RootKeys::new(None, b"other").unwrap();
        assert!(
            ring.unwrap(&stranger).is_err() && ring.with_new_primary(&[2; 32], &stranger).is_err()
        );
        let file = STANDARD.encode([9; 32]);
        let both = RootKeys::new(Some(&file), b"ca").unwrap();
        let moved = ring.with_new_primary(&[2; 32], &both).unwrap();
        assert!(
            moved.unwrap(&old).is_err(),
            "the file's root wraps all of it now"
        );
        let alone = RootKeys::new(Some(&file), b"other").unwrap();
        assert_eq!(moved.unwrap(&alone).unwrap().len(), 2);
    }
}
