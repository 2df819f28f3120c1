//! Keys of other types than the CA's own.

use aws_lc_rs::hmac;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rsa::PrivateKey;
use rsa::pkcs8::EncodePrivateKey;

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
    let key = PrivateKey::new(&mut rsa::rand_core::UnwrapErr(getrandom::SysRng), 2_048).ok();
    let der = key
        .and_then(|key| key.to_pkcs8_der().ok())
        .ok_or(rcgen::Error::KeyGenerationUnavailable)?;
    KeyPair::try_from(der.as_bytes())
}

impl FrontProxyCerts {
    /// Derives them from the key of the cluster's CA. Ed25519 signs without randomness, so all replicas get the same
    /// certificates, and a rotation of the CA replaces them.
    pub(crate) fn derive(ca_key: &str) -> Result<Self, rcgen::Error> {
        let prepare = |name: &str| {
            let seed = hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, ca_key.trim().as_bytes()),
                name.as_bytes(),
            );
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            KeyPair::try_from([ED25519_PREFIX, seed.as_ref()].concat()).map(|key| (key, params))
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
