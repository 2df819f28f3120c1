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
        Self::of_digits(digits)
            .ok_or_else(|| format!("{text:?} is not a digest; expected sha256: and 64 hex digits"))
    }

    /// Creates a digest from 64 hex digits.
    pub(crate) fn of_digits(digits: &str) -> Option<Self> {
        let is_digit = |b: u8| b.is_ascii_digit() || matches!(b, b'a'..=b'f');
        let fits = digits.len() == 64 && digits.bytes().all(is_digit);
        fits.then(|| Self(digits.to_owned()))
    }

    /// Computes the digest of these bytes.
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(format!("{:x}", Sha256::digest(bytes)))
    }

    /// Returns the 64 hex digits.
    pub(crate) fn digits(&self) -> &str {
        &self.0
    }
}

/// Computes the chain IDs of layers from their diff IDs, lowest layer first (OCI image spec,
/// `config.md`). A chain ID identifies a layer together with all layers below it.
pub(crate) fn chains(contents: &[Digest]) -> Vec<Digest> {
    let mut found: Vec<Digest> = Vec::with_capacity(contents.len());
    for content in contents {
        let next = match found.last() {
            Some(below) => Digest::of(format!("{below} {content}").as_bytes()),
            None => content.clone(),
        };
        found.push(next);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_digests_are_digests() {
        let digits = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let good = format!("sha256:{digits}");
        assert_eq!(Digest::parse(&good).unwrap(), Digest::of(b"abc"));
        assert_eq!(Digest::of(b"abc").to_string(), good);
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
    fn a_layer_is_named_by_all_below_it() {
        let [a, b] = [Digest::of(b"a"), Digest::of(b"b")];
        let found = chains(&[a.clone(), b.clone(), b.clone()]);
        assert_eq!(found[0], a);
        assert_eq!(found[1], Digest::of(format!("{a} {b}").as_bytes()));
        assert_eq!(found[2], Digest::of(format!("{} {b}", found[1]).as_bytes()));
        assert!(chains(&[]).is_empty());
    }
}
