//! Keys of other types than the CA's own.

use aws_lc_rs::hmac;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_RSA_SHA256, RsaKeySize,
};

use super::CertAndKey;

/// The name with which the servers pass requests on to an extension server.
pub(crate) const FRONT_PROXY_NAME: &str = "front-proxy-client";

/// What precedes the seed of an Ed25519 key in PKCS#8 (RFC 8410, section 7).
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The certificates of the aggregation layer. Their CA is not the cluster's, so no user can obtain one, and they
/// give no access to the cluster.
#[derive(Debug)]
pub(crate) struct FrontProxyCerts {
    pub(crate) ca: String,
    pub(crate) client: CertAndKey,
}

/// Generates a key for a kubeconfig. Java's clients read no elliptic key without a further library.
pub(super) fn generate_rsa() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048)
}

/// Returns an Ed25519 key in PKCS#8. The same secret and purpose always yield the same key.
pub(crate) fn derive_ed25519(secret: &[u8], purpose: &str) -> Vec<u8> {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let seed = hmac::sign(&secret, purpose.as_bytes());
    [ED25519_PREFIX, seed.as_ref()].concat()
}

impl FrontProxyCerts {
    /// Derives them from the key of the cluster's CA. Ed25519 signs without randomness, so all replicas get the same
    /// certificates, and a rotation of the CA replaces them.
    pub(crate) fn derive(ca_key: &str) -> Result<Self, rcgen::Error> {
        let prepare = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            KeyPair::try_from(derive_ed25519(ca_key.trim().as_bytes(), name))
                .map(|key| (key, params))
        };
        let (ca_key, mut ca) = prepare("front-proxy-ca")?;
        let (key, mut client) = prepare(FRONT_PROXY_NAME)?;
        (ca.is_ca, ca.key_usages) = (
            IsCa::Ca(BasicConstraints::Constrained(0)),
            vec![KeyUsagePurpose::KeyCertSign],
        );
        client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(Self {
            ca: ca.self_signed(&ca_key)?.pem(),
            client: CertAndKey {
                certificate: client.signed_by(&key, &Issuer::new(ca, ca_key))?.pem(),
                key: key.serialize_pem(),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_derive_the_same_front_proxy_ca_and_other_clusters_another() {
        let [first, again, other] =
            ["a", "a", "b"].map(|key| FrontProxyCerts::derive(key).unwrap().ca);
        assert!(first == again && first != other);
    }
}
