//! The keys that sign tokens. A signer has one algorithm and one key; a token that names another
//! algorithm is rejected regardless of its signature.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use x509_parser::der_parser::parse_der;

use super::TOKEN_BYTES_MAX;
use crate::pki::keys::derive_ed25519;

/// The context string for key derivation. A different string yields a different key.
const PURPOSE: &str = "stoa service account tokens";

/// Signs and verifies claims.
#[derive(Debug)]
pub struct Signer {
    private: EncodingKey,
    public: PublicKey,
}

#[derive(Debug)]
struct PublicKey {
    algorithm: Algorithm,
    key: DecodingKey,
    id: String,
}

impl Signer {
    /// Creates the signer for a PKCS#8 key. A P-256 key, which is what Stoa generates, is used
    /// directly; for any other key an Ed25519 key is derived from it. The same key always yields
    /// the same signer.
    ///
    /// A certificate signature cannot be mistaken for a token signature: the signed part of a
    /// certificate is DER and starts with byte 0x30, while that of a token is base64-encoded JSON
    /// and starts with `eyJ`.
    #[must_use]
    pub fn from_pkcs8(pkcs8: &[u8]) -> Self {
        if let Ok(pair) = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8) {
            return Self {
                private: EncodingKey::from_ec_der(pkcs8),
                public: PublicKey::p256(pair.public_key().as_ref()),
            };
        }

        let derived = derive_ed25519(pkcs8, PURPOSE);
        let pair = Ed25519KeyPair::from_pkcs8(&derived).expect("any seed is a valid Ed25519 key");
        let public = pair.public_key().as_ref();
        Self {
            private: EncodingKey::from_ed_der(&derived),
            public: PublicKey::new(Algorithm::EdDSA, DecodingKey::from_ed_der, public),
        }
    }

    /// Returns `None` unless the text has a private RSA key of 2,048 to 8,192 bits.
    #[must_use]
    pub fn from_rsa_pem(pem: &[u8]) -> Option<Self> {
        let der = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let mut pkcs1 = der.secret_der();
        if matches!(der, PrivateKeyDer::Pkcs8(_)) {
            // The key follows a version and an algorithm (RFC 5208, section 5).
            let (_, info) = parse_der(pkcs1).ok()?;
            pkcs1 = info.as_sequence().ok()?.get(2)?.as_slice().ok()?;
        }

        let pair = RsaKeyPair::from_der(pkcs1).ok()?;
        let public = pair.public_key().as_ref();
        Some(Self {
            private: EncodingKey::from_rsa_der(pkcs1),
            public: PublicKey::new(Algorithm::RS256, DecodingKey::from_rsa_der, public),
        })
    }

    pub(crate) const fn algorithm(&self) -> Algorithm {
        self.public.algorithm
    }

    /// Signs claims. Returns `None` if the system's random source fails.
    #[must_use]
    pub fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let mut header = Header::new(self.algorithm());
        header.typ = None;
        header.kid = Some(self.public.id.clone());
        jsonwebtoken::encode(&header, claims, &self.private).ok()
    }

    /// The claims of a token that this key has signed.
    #[must_use]
    pub fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        self.public.verify(token)
    }

    /// The public key as a JSON Web Key Set.
    #[must_use]
    pub fn key_set(&self) -> Value {
        let mut key = Jwk::from_decoding_key(&self.public.key, Some(self.algorithm()))
            .expect("the key was checked when the signer was made");
        key.common.public_key_use = Some(PublicKeyUse::Signature);
        key.common.key_id = Some(self.public.id.clone());
        json!({ "keys": [key] })
    }
}

/// Verifies a token against a P-256 public key and returns its claims.
#[must_use]
pub(crate) fn verify_with_key<T: DeserializeOwned>(public: &[u8], token: &str) -> Option<T> {
    PublicKey::p256(public).verify(token)
}

impl PublicKey {
    fn new(algorithm: Algorithm, decode: fn(&[u8]) -> DecodingKey, bytes: &[u8]) -> Self {
        Self {
            algorithm,
            key: decode(bytes),
            id: BASE64.encode(digest(&SHA256, bytes)),
        }
    }

    fn p256(point: &[u8]) -> Self {
        Self::new(Algorithm::ES256, DecodingKey::from_ec_der, point)
    }

    fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        // A token is tried with each key, and only one should spend time on its signature.
        if token.len() > TOKEN_BYTES_MAX || jsonwebtoken::decode_header(token).ok()?.kid? != self.id
        {
            return None;
        }

        // The caller checks the claims, against a clock of its own.
        let mut validation = Validation::new(self.algorithm);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let verified = jsonwebtoken::decode(token, &self.key, &validation).ok()?;
        Some(verified.claims)
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;

    use super::*;

    fn p256() -> Signer {
        let random = SystemRandom::new();
        let pkcs8 =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        Signer::from_pkcs8(pkcs8.as_ref())
    }

    fn part(value: &Value) -> String {
        BASE64.encode(value.to_string())
    }

    #[test]
    fn only_this_signers_signature_is_accepted() {
        let claims = json!({"sub": "x"});
        for signer in [p256(), Signer::from_pkcs8(b"no P-256 key")] {
            let token = signer.sign(&claims).unwrap();
            assert_eq!(signer.verify::<Value>(&token), Some(claims.clone()));
            let [header, body, signature] = token.split('.').collect::<Vec<_>>()[..] else {
                panic!("three parts")
            };
            let alg = signer.algorithm();
            let kid = signer.public.id.as_str();
            let other = part(&json!({"sub": "y"}));
            let none = part(&json!({"alg": "none", "kid": kid}));
            let hmac = part(&json!({"alg": "HS256", "kid": kid}));
            let foreign = part(&json!({"alg": alg, "kid": "other"}));
            let critical = part(&json!({"alg": alg, "kid": kid, "crit": ["exp"]}));
            for forged in [
                format!("{header}.{other}.{signature}"),
                format!("{none}.{body}."),
                format!("{none}.{body}.{signature}"),
                format!("{hmac}.{body}.{signature}"),
                format!("{foreign}.{body}.{signature}"),
                format!("{critical}.{body}.{signature}"),
                format!("{header}.{body}"),
                format!("{header}.{body}.{signature}A"),
                format!("{header}.{body}.{signature}."),
                format!("..{signature}"),
                "x".repeat(TOKEN_BYTES_MAX + 1),
                String::new(),
            ] {
                assert_eq!(signer.verify::<Value>(&forged), None, "{forged}");
            }
            let theirs = p256().sign(&claims).unwrap();
            assert_eq!(signer.verify::<Value>(&theirs), None);
            let public = signer.public.key.try_get_as_bytes().unwrap();
            let by_public = verify_with_key::<Value>(public, &token);
            assert_eq!(by_public.is_some(), alg == Algorithm::ES256);
            assert_eq!(verify_with_key::<Value>(public, &theirs), None);
        }
    }

    /// Tokens outlive upgrades, and servers of two releases verify each other's.
    #[test]
    fn the_form_of_a_token_is_fixed() {
        let token = "eyJhbGciOiJFZERTQSIsImtpZCI6IlFhVjNDVEFiQmVzaDQ2cVIxeGYwQ0xHT0ZYbXAzLWxNTmJvekdzZkpJU1UifQ\
            .eyJzdWIiOiJ4In0\
            .oDqJwtW0pg3pgOOLWPwh8Lb-iKrb9Qop_IUlE_nBwjWIbKrK0zk125fusvwqBroewxHn1FxGf52QJ50dc_IeBg";
        let claims = json!({"sub": "x"});
        let signer = Signer::from_pkcs8(b"seed");
        assert_eq!(signer.sign(&claims).unwrap(), token);
        assert_eq!(signer.verify(token), Some(claims));
    }

    #[test]
    fn the_key_set_names_the_key_of_the_header() {
        let one = p256();
        let other = Signer::from_pkcs8(b"seed");
        let keys = one.key_set();
        assert_eq!(keys["keys"][0]["kid"], one.public.id);
        assert_eq!(keys["keys"][0]["kty"], "EC");
        assert_eq!(
            BASE64
                .decode(keys["keys"][0]["y"].as_str().unwrap())
                .unwrap()
                .len(),
            32
        );
        assert_eq!(other.key_set()["keys"][0]["crv"], "Ed25519");
        assert_eq!(
            other.public.id,
            Signer::from_pkcs8(b"seed").public.id,
            "every replica has the same"
        );
    }
}
