//! Root keys (key encryption keys), which wrap the data keys. They are kept in files on the
//! replicas, never in the store.

use std::fmt;

use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::seal::{DataKey, SECRET_BYTES};

/// The context string for deriving a root key from the CA's key.
const PURPOSE: &[u8] = b"stoa secrets at rest";

/// All root keys of a replica. The first one wraps.
#[derive(Default)]
pub struct RootKeys {
    all: Vec<RootKey>,
    /// All keys in the file's format, for servers that join and for use after a CA rotation.
    text: String,
}

impl fmt::Debug for RootKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.all.iter().map(|root| &root.name);
        f.debug_list().entries(names).finish()
    }
}

struct RootKey {
    name: String,
    key: DataKey,
}

impl RootKey {
    fn new(secret: &[u8]) -> Self {
        let hash = digest::digest(&digest::SHA256, &[PURPOSE, secret].concat());
        let name = base16ct::lower::encode_string(&hash.as_ref()[..8]);
        let key = DataKey::new(0, secret);
        Self { name, key }
    }
}

impl RootKeys {
    /// Loads the root keys from the file, if there is one, followed by the key derived from the
    /// CA's key. Without a file the derived key wraps; with a file it still unwraps older data
    /// keys.
    ///
    /// # Errors
    /// The number of a line that is not a key.
    pub fn new(file: Option<&str>, ca_key: &[u8]) -> Result<Self, usize> {
        let mut all = Vec::new();
        for (n, line) in (1_usize..).zip(file.unwrap_or_default().lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let secret = STANDARD.decode(line).ok();
            let secret = secret
                .filter(|bytes| bytes.len() == SECRET_BYTES)
                .ok_or(n)?;
            all.push(RootKey::new(&secret));
        }
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, ca_key), PURPOSE);
        all.push(RootKey::new(derived.as_ref()));
        let text = with_lines(file.unwrap_or_default(), &STANDARD.encode(derived.as_ref()));
        Ok(Self { all, text })
    }

    /// Returns the root keys in the file's format. The key derived from the CA's is last, unless
    /// the file already had it. A server with these lines can decrypt everything, whichever CA it
    /// has.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Wraps a data key's secret. Returns the root key's name and the wrapped bytes.
    #[must_use]
    pub fn wrap(&self, associated_data: &[u8], secret: &[u8]) -> Option<(String, Vec<u8>)> {
        let root = self.all.first()?;
        Some((
            root.name.clone(),
            root.key.seal(associated_data, secret).to_vec(),
        ))
    }

    /// Unwraps a secret; none if the root key is missing, or the bytes are damaged.
    #[must_use]
    pub fn unwrap(&self, name: &str, associated_data: &[u8], wrapped: &[u8]) -> Option<Vec<u8>> {
        let root = self.all.iter().find(|root| root.name == name)?;
        Some(root.key.open(associated_data, wrapped)?.to_vec())
    }
}

/// Merges these lines into the text of a root key file. Missing ones are appended, because the
/// first line is the key that wraps.
#[must_use]
pub fn with_lines(file: &str, lines: &str) -> String {
    let mut text = file.to_owned();
    for line in lines.lines().map(str::trim) {
        let is_key = !line.is_empty() && !line.starts_with('#');
        if is_key && !file.lines().any(|known| known.trim() == line) {
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            text += line;
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files() {
        let line = STANDARD.encode([5; SECRET_BYTES]);
        let file = format!("# newest first\n{line}\n\n");
        let with = RootKeys::new(Some(&file), b"ca").unwrap();
        let without = RootKeys::new(None, b"ca").unwrap();
        let (name, wrapped) = without.wrap(b"1", b"secret").unwrap();
        assert_eq!(with.unwrap(&name, b"1", &wrapped).unwrap(), b"secret");
        let (name, wrapped) = with.wrap(b"1", b"secret").unwrap();
        assert_eq!(with.unwrap(&name, b"1", &wrapped).unwrap(), b"secret");
        assert_eq!(
            without.unwrap(&name, b"1", &wrapped),
            None,
            "the file's root is not here"
        );
        assert_eq!(with.unwrap(&name, b"2", &wrapped), None);
        let heir = RootKeys::new(Some(with.text()), b"the next CA").unwrap();
        let (by_old, wrapped_by_old) = without.wrap(b"1", b"secret").unwrap();
        assert_eq!(
            heir.unwrap(&by_old, b"1", &wrapped_by_old).unwrap(),
            b"secret",
            "the root keys outlive the CA"
        );
        assert_eq!(with_lines(with.text(), without.text()), with.text());
        for (text, line) in [("x", 1), ("\nAAAA", 2)] {
            assert_eq!(RootKeys::new(Some(text), b"ca").unwrap_err(), line);
        }
    }
}
