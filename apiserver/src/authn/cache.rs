//! Caches verified tokens. Each use only compares the revisions of the objects that the token
//! depends on, so a deleted account is refused at once, and no signature is verified twice.

use std::collections::HashMap;

use aws_lc_rs::digest;
use bytes::Bytes;

use super::VerifiedToken;

/// Maximum number of cached tokens. Beyond that, the older half is dropped.
const TOKENS_MAX: usize = 8192;

/// The hash of a token. The cache never stores the token itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TokenHash([u8; 32]);

impl TokenHash {
    /// The hash of a token.
    #[must_use]
    pub(crate) fn from_token(token: &str) -> Self {
        let hash = digest::digest(&digest::SHA256, token.as_bytes());
        Self(hash.as_ref().try_into().expect("a SHA-256 has 32 bytes"))
    }
}

/// A two-generation cache. A hit moves the token to the young generation; when that is full, the
/// old one is dropped.
#[derive(Debug, Default)]
pub(crate) struct TokenCache {
    young: HashMap<TokenHash, VerifiedToken>,
    old: HashMap<TokenHash, VerifiedToken>,
}

impl TokenCache {
    /// Returns a cached token if it is still valid. `revision` returns the current revision of an
    /// object.
    pub(crate) fn get(
        &mut self,
        hash: TokenHash,
        now_s: u64,
        mut revision: impl FnMut(&Bytes) -> Option<u64>,
    ) -> Option<VerifiedToken> {
        if let Some(cached) = self.old.remove(&hash) {
            self.put(hash, cached);
        }
        let cached = self.young.get(&hash)?;
        let is_valid = cached.expires_s.is_none_or(|end_s| end_s > now_s)
            && cached
                .dependencies
                .iter()
                .all(|(key, seen)| revision(key) == Some(*seen));
        if is_valid {
            return Some(cached.clone());
        }
        self.young.remove(&hash);
        None
    }

    /// Caches a verified token.
    pub(crate) fn put(&mut self, hash: TokenHash, verified: VerifiedToken) {
        if self.young.len() >= TOKENS_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(hash, verified);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_objects::user::User;

    fn verified(expires_s: u64) -> VerifiedToken {
        VerifiedToken {
            user: User::new("u", "g"),
            expires_s: Some(expires_s),
            dependencies: vec![(Bytes::from_static(b"/k"), 7)],
            ..VerifiedToken::default()
        }
    }

    #[test]
    fn entries_expire_with_the_token_or_its_dependencies() {
        let hash = TokenHash::from_token("t");
        for (now_s, revision, holds) in [
            (9, Some(7), true),
            (10, Some(7), false),
            (9, Some(8), false),
            (9, None, false),
        ] {
            let mut cache = TokenCache::default();
            cache.put(hash, verified(10));
            assert_eq!(
                cache.get(hash, now_s, |_| revision).is_some(),
                holds,
                "{now_s} {revision:?}"
            );
            assert_eq!(
                cache.get(hash, 9, |_| Some(7)).is_some(),
                holds,
                "evicted permanently"
            );
        }
    }

    #[test]
    fn cache_size_is_bounded() {
        let mut cache = TokenCache::default();
        for n in 0..TOKENS_MAX * 2 {
            cache.put(TokenHash::from_token(&n.to_string()), verified(10));
            assert!(
                cache
                    .get(TokenHash::from_token("0"), 9, |_| Some(7))
                    .is_some(),
                "in use, so kept"
            );
        }
        assert!(cache.young.len() + cache.old.len() <= TOKENS_MAX);
    }
}
