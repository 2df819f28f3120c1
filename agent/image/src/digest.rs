//! OCI content digests and chain IDs.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A SHA-256 digest, displayed as `sha256:` and 64 hex digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Digest(String);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl Digest {
    /// Parses `sha256:` followed by 64 lower-case hex digits. Parsing is strict because the digits
    /// are used as file names.
    ///
    /// # Errors
    /// A description of the expected format.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let digits = text.strip_prefix("sha256:").unwrap_or_default();
        Self::from_hex(digits)
            .ok_or_else(|| format!("{text:?} is not a digest; expected sha256: and 64 hex digits"))
    }

    /// Creates a digest from 64 hex digits.
    pub(crate) fn from_hex(digits: &str) -> Option<Self> {
        let is_digit = |b: u8| b.is_ascii_digit() || matches!(b, b'a'..=b'f');
        let fits = digits.len() == 64 && digits.bytes().all(is_digit);
        fits.then(|| Self(digits.to_owned()))
    }

    /// Computes the digest of these bytes.
    pub(crate) fn compute(bytes: &[u8]) -> Self {
        Self(base16ct::lower::encode_string(&Sha256::digest(bytes)))
    }

    /// Returns the 64 hex digits.
    pub(crate) fn hex(&self) -> &str {
        &self.0
    }
}

/// Computes the chain IDs of layers from their diff IDs, lowest layer first (OCI image spec,
/// `config.md`). A chain ID identifies a layer together with all layers below it.
pub(crate) fn chain_ids(diff_ids: &[Digest]) -> Vec<Digest> {
    let mut found: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        let next = match found.last() {
            Some(below) => Digest::compute(format!("{below} {diff_id}").as_bytes()),
            None => diff_id.clone(),
        };
        found.push(next);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_digests_are_rejected() {
        let digits = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let good = format!("sha256:{digits}");
        assert_eq!(Digest::parse(&good).unwrap(), Digest::compute(b"abc"));
        assert_eq!(Digest::compute(b"abc").to_string(), good);
        for wrong in [
            digits.to_owned(),
            good.to_uppercase(),
            format!("sha512:{digits}"),
            good[..70].to_owned(),
            format!("sha256:../{}", &digits[3..]),
        ] {
            assert!(Digest::parse(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_chain_id_covers_all_lower_layers() {
        let [a, b] = [Digest::compute(b"a"), Digest::compute(b"b")];
        let found = chain_ids(&[a.clone(), b.clone(), b.clone()]);
        assert_eq!(found[0], a);
        assert_eq!(found[1], Digest::compute(format!("{a} {b}").as_bytes()));
        assert_eq!(
            found[2],
            Digest::compute(format!("{} {b}", found[1]).as_bytes())
        );
        assert!(chain_ids(&[]).is_empty());
    }
}
