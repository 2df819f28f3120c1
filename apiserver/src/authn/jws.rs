//! JSON Web Signatures in compact form (RFC 7515). A signer has one algorithm and one key; a token
//! that names another algorithm is rejected regardless of its signature.

use std::fmt;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ED25519, EcdsaKeyPair,
    Ed25519KeyPair, KeyPair, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, RsaKeyPair,
    RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stoa_manifests::codec;

use super::TOKEN_BYTES_MAX;

/// The context string for key derivation. A different string yields a different key.
const PURPOSE: &[u8] = b"stoa service account tokens";

/// Signs and verifies claims.
pub struct Signer {
    key: JwsKey,
    id: String,
}

/// A public key, as in RFC 7517.
#[derive(Serialize)]
struct JsonWebKey<'a> {
    r#use: &'a str,
    kid: &'a str,
    alg: &'a str,
    #[serde(flatten)]
    parameters: JwkParameters,
}

#[derive(Serialize)]
#[serde(tag = "kty", rename_all = "UPPERCASE")]
enum JwkParameters {
    Ec {
        crv: &'static str,
        x: String,
        y: String,
    },
    Okp {
        crv: &'static str,
        x: String,
    },
    Rsa {
        n: String,
        e: String,
    },
}

#[derive(Deserialize)]
struct JwsHeader {
    alg: String,
    kid: String,
    crit: Option<IgnoredAny>,
}

enum JwsKey {
    Es256(Box<EcdsaKeyPair>),
    EdDsa(Ed25519KeyPair),
    Rs256(Box<RsaKeyPair>),
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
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
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &random)
            .map_or_else(
                |_other| derive_ed25519(pkcs8),
                |key| JwsKey::Es256(Box::new(key)),
            );
        Self::new(key)
    }

    /// Returns `None` unless the text has a private RSA key of 2,048 to 4,096 bits.
    #[must_use]
    pub fn from_rsa_pem(pem: &[u8]) -> Option<Self> {
        let der = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let key = RsaKeyPair::from_pkcs8(der.secret_der())
            .or_else(|_| RsaKeyPair::from_der(der.secret_der()));
        Some(Self::new(JwsKey::Rs256(Box::new(key.ok()?))))
    }

    fn new(key: JwsKey) -> Self {
        let id = BASE64.encode(digest::digest(&digest::SHA256, key.public()));
        Self { key, id }
    }

    /// The algorithm's name in RFC 7518 and RFC 8037.
    #[must_use]
    pub(crate) fn algorithm(&self) -> &'static str {
        match self.key {
            JwsKey::Es256(_) => "ES256",
            JwsKey::EdDsa(_) => "EdDSA",
            JwsKey::Rs256(_) => "RS256",
        }
    }

    /// Signs claims. Returns `None` if the system's random source fails.
    #[must_use]
    pub fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let header = json!({"alg": self.algorithm(), "kid": self.id}).to_string();
        let claims = serde_json::to_vec(claims).ok()?;
        let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
        let signature = match &self.key {
            JwsKey::Es256(key) => {
                BASE64.encode(key.sign(&SystemRandom::new(), signed.as_bytes()).ok()?)
            }
            JwsKey::EdDsa(key) => BASE64.encode(key.sign(signed.as_bytes())),
            JwsKey::Rs256(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(
                    &RSA_PKCS1_SHA256,
                    &SystemRandom::new(),
                    signed.as_bytes(),
                    &mut signature,
                )
                .ok()?;
                BASE64.encode(signature)
            }
        };
        Some(format!("{signed}.{signature}"))
    }

    /// The claims of a token that this key has signed.
    #[must_use]
    pub fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        let algorithm: &dyn VerificationAlgorithm = match self.key {
            JwsKey::Es256(_) => &ECDSA_P256_SHA256_FIXED,
            JwsKey::EdDsa(_) => &ED25519,
            JwsKey::Rs256(_) => &RSA_PKCS1_2048_8192_SHA256,
        };
        let public = UnparsedPublicKey::new(algorithm, self.key.public());
        verify(token, (self.algorithm(), &self.id), &public)
    }

    /// The public key as a JSON Web Key Set.
    #[must_use]
    pub fn key_set(&self) -> Value {
        let public = self.key.public();
        let parameters = match &self.key {
            // An uncompressed point: 0x04, then both coordinates.
            JwsKey::Es256(_) => {
                let (x, y) = public[1..].split_at((public.len() - 1) / 2);
                JwkParameters::Ec {
                    crv: "P-256",
                    x: BASE64.encode(x),
                    y: BASE64.encode(y),
                }
            }
            JwsKey::EdDsa(_) => JwkParameters::Okp {
                crv: "Ed25519",
                x: BASE64.encode(public),
            },
            JwsKey::Rs256(key) => {
                let RsaPublicKeyComponents::<Vec<u8>> { n, e } = key.public().into();
                JwkParameters::Rsa {
                    n: BASE64.encode(n),
                    e: BASE64.encode(e),
                }
            }
        };
        let key = JsonWebKey {
            r#use: "sig",
            kid: &self.id,
            alg: self.algorithm(),
            parameters,
        };
        json!({ "keys": [key] })
    }
}

/// Verifies a token against a P-256 public key and returns its claims.
#[must_use]
pub(crate) fn verify_with_key<T: DeserializeOwned>(public: &[u8], token: &str) -> Option<T> {
    let id = BASE64.encode(digest::digest(&digest::SHA256, public));
    let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, public);
    verify(token, ("ES256", &id), &public)
}

fn verify<T: DeserializeOwned>(
    token: &str,
    (algorithm, id): (&str, &str),
    public: &UnparsedPublicKey<&[u8]>,
) -> Option<T> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;
    let header: JwsHeader = codec::from_slice(&BASE64.decode(header).ok()?).ok()?;
    let ours = header.alg == algorithm && header.kid == id && header.crit.is_none();
    if !ours {
        return None;
    }

    let signature = BASE64.decode(signature).ok()?;
    public.verify(signed.as_bytes(), &signature).ok()?;
    codec::from_slice(&BASE64.decode(claims).ok()?).ok()
}

impl JwsKey {
    fn public(&self) -> &[u8] {
        match self {
            Self::Es256(key) => key.public_key().as_ref(),
            Self::Rs256(key) => key.public_key().as_ref(),
            Self::EdDsa(key) => key.public_key().as_ref(),
        }
    }
}

fn derive_ed25519(pkcs8: &[u8]) -> JwsKey {
    let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, pkcs8), PURPOSE);
    JwsKey::EdDsa(
        Ed25519KeyPair::from_seed_unchecked(seed.as_ref())
            .expect("any 32 bytes are a valid Ed25519 seed"),
    )
}

#[cfg(test)]
mod tests {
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
            let kid = signer.id.as_str();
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
            let by_public = verify_with_key::<Value>(signer.key.public(), &token);
            assert_eq!(by_public.is_some(), signer.algorithm() == "ES256");
            assert_eq!(verify_with_key::<Value>(signer.key.public(), &theirs), None);
        }
    }

    #[test]
    fn the_key_set_names_the_key_of_the_header() {
        let one = p256();
        let other = Signer::from_pkcs8(b"seed");
        let keys = one.key_set();
        assert_eq!(keys["keys"][0]["kid"], one.id);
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
            other.id,
            Signer::from_pkcs8(b"seed").id,
            "every replica has the same"
        );
    }
}
