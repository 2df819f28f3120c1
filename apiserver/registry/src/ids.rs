//! Ids and names derived from one random seed. A request that is planned twice gets the same ones,
//! so a retry after a conflict or a lost response cannot create a second object.

use serde_json::Value;
use sha2::{Digest, Sha256};

/// The alphabet of names that Kubernetes generates: no vowels and no easily confused characters.
const NAME_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// A sequence of ids.
#[derive(Clone, Debug)]
pub struct IdSequence {
    seed: u128,
    drawn: u32,
}

impl IdSequence {
    /// The sequence for a seed.
    #[must_use]
    pub fn new(seed: u128) -> Self {
        Self { seed, drawn: 0 }
    }

    /// The sequence for a text that is random already, such as a uid.
    #[must_use]
    pub(crate) fn from_text(text: &str) -> Self {
        Self::new(u128::from_be_bytes(digest(0, text.as_bytes(), 0)))
    }

    /// An evenly distributed number.
    pub(crate) fn number(&mut self) -> u32 {
        let [a, b, c, d, ..] = self.draw(b"number");
        u32::from_be_bytes([a, b, c, d])
    }

    /// A `metadata.uid`.
    pub fn uid(&mut self) -> String {
        let bytes = self.draw(b"uid");
        uuid::Builder::from_random_bytes(bytes)
            .into_uuid()
            .to_string()
    }

    /// A generated name: at most 58 bytes of `generateName` and five characters.
    pub fn name(&mut self, base: &str) -> String {
        let mut end = base.len().min(58);
        while !base.is_char_boundary(end) {
            end -= 1;
        }
        let bytes = self.draw(b"name");
        let letter = |byte: &u8| NAME_ALPHABET[usize::from(*byte) % NAME_ALPHABET.len()] as char;
        let suffix: String = bytes.iter().take(5).map(letter).collect();
        format!("{}{suffix}", &base[..end])
    }

    /// The request id for the store's n-th attempt at this request.
    #[must_use]
    pub fn request_id(&self, attempt: u32) -> u128 {
        // 0 means "no id" to the store.
        u128::from_be_bytes(digest(self.seed, b"request", attempt)).max(1)
    }

    fn draw(&mut self, purpose: &[u8]) -> [u8; 16] {
        self.drawn += 1;
        digest(self.seed, purpose, self.drawn)
    }
}

/// The seed for a transaction with a `requestId`. It depends on the user and on the whole body, id included, so
/// that a repeated id only ever returns the outcome of the same operations of the same user.
#[must_use]
pub fn transaction_seed(user: &str, body: &Value) -> u128 {
    let hash = Sha256::new()
        .chain_update(user.len().to_be_bytes())
        .chain_update(user)
        // Keys are sorted, so the client's formatting does not count.
        .chain_update(body.to_string())
        .finalize();
    u128::from_be_bytes(hash[..16].try_into().expect("a SHA-256 has 32 bytes"))
}

fn digest(seed: u128, purpose: &[u8], n: u32) -> [u8; 16] {
    let hash = Sha256::new()
        .chain_update(seed.to_be_bytes())
        .chain_update(purpose)
        .chain_update(n.to_be_bytes())
        .finalize();
    hash[..16].try_into().expect("a SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_deterministic() {
        let mut one = IdSequence::new(7);
        let mut two = IdSequence::new(7);
        assert_eq!(one.uid(), two.uid());
        assert_ne!(one.uid(), one.uid());
        assert_ne!(one.request_id(0), one.request_id(1));
        let name = one.name(&"é".repeat(40));
        assert!(name.len() <= 63 && name.starts_with('é'));
        assert_eq!(one.name("a-").len(), 7);
    }
}
