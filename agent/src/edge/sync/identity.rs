//! The agent's private key and certificates on disk.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};
use stoa_client::clock::Validity;
use stoa_manifests::wire::JoinResponse;
use stoa_runtime::edge::files::write_atomic;

/// The agent's client certificate and key, and the CAs that it trusts.
#[derive(Debug)]
pub(crate) struct AgentIdentity {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) ca: Vec<CertificateDer<'static>>,
    /// Hash of the issuing CA, in the form used by join tokens. Empty if unknown.
    pub(crate) issuer: String,
    /// The fingerprint of the cluster's CAs that the servers sent with this certificate. Empty if
    /// they sent no fingerprint.
    pub(crate) ca_version: String,
    pub(crate) validity: Validity,
}

impl AgentIdentity {
    /// Returns true if the cluster's CAs have changed since the certificate was issued. `current`
    /// is the servers' current CA fingerprint.
    pub(crate) fn is_outdated(&self, current: &str) -> bool {
        !current.is_empty() && self.ca_version != current
    }

    /// Returns an error message if the certificate is not valid at `now_s`. The cause may also be a
    /// wrong clock.
    pub(crate) fn validity_error(&self, now_s: i64) -> Option<String> {
        self.validity.error_at("the agent's", now_s)
    }
}

/// Loads the identity. Returns `None` before the first join.
pub(crate) fn load(pki: &Path) -> io::Result<Option<AgentIdentity>> {
    // The certificate file is written after the key and CA files. If the certificate exists, the
    // other two files exist as well.
    let Some(certificate) = read(&pki.join("agent.crt"))? else {
        return Ok(None);
    };
    let [key, ca] = ["agent.key", "ca.crt"].map(|name| fs::read(pki.join(name)));
    let issuer = issuer_of(&certificate).map(Sha256::digest);
    let certificate = CertificateDer::from_pem_slice(&certificate).map_err(|e| invalid_pem(&e))?;
    let validity = Validity::from_certificate(&certificate);
    let validity =
        validity.ok_or_else(|| io::Error::other("agent.crt is not a valid certificate"))?;
    let ca_version = read(&pki.join("authority"))?.unwrap_or_default();
    Ok(Some(AgentIdentity {
        certificate,
        issuer: issuer
            .map(|hash| base16ct::lower::encode_string(&hash))
            .unwrap_or_default(),
        ca_version: String::from_utf8_lossy(&ca_version).into_owned(),
        key: PrivateKeyDer::from_pem_slice(&key?).map_err(|e| invalid_pem(&e))?,
        ca: parse_ca_bundle(&ca?)?,
        validity,
    }))
}

/// Returns the name under which the agent of this data directory has joined its cluster, if it has.
#[must_use]
pub fn joined_name(data_dir: &Path) -> Option<String> {
    let identity = load(&data_dir.join("pki")).ok()??;
    let (_, parsed) = x509_parser::parse_x509_certificate(&identity.certificate).ok()?;
    let user = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    user.strip_prefix("stoa:agent:").map(str::to_owned)
}

/// Parses all CA certificates in the file. There are two during a CA rotation.
fn parse_ca_bundle(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|e| invalid_pem(&e))?;
    if all.is_empty() {
        return Err(io::Error::other("ca.crt contains no certificate"));
    }
    Ok(all)
}

/// Returns the agent's private key. It is generated once and kept across renewals.
pub(crate) fn ensure_key(pki: &Path) -> io::Result<KeyPair> {
    let path = pki.join("agent.key");
    if let Some(pem) = read(&path)? {
        let text = String::from_utf8(pem).map_err(io::Error::other)?;
        return KeyPair::from_pem(&text).map_err(io::Error::other);
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    write_atomic(&path, key.serialize_pem().as_bytes())?;
    Ok(key)
}

/// Returns a PEM certificate signing request for this key.
pub(crate) fn signing_request(key: &KeyPair) -> io::Result<String> {
    let params = CertificateParams::new(["stoa-agent".to_owned()]);
    let request = params.and_then(|params| params.serialize_request(key)?.pem());
    request.map_err(io::Error::other)
}

/// Stores the certificates that the servers issued.
pub(crate) fn store(pki: &Path, issued: &JoinResponse) -> io::Result<()> {
    write_atomic(&pki.join("ca.crt"), issued.ca.as_bytes())?;
    let path = pki.join("agent.crt");
    let new = issued.certificate.as_bytes();
    // A server whose clock is behind issues a certificate that has expired once the clock is set.
    if read(&path)?.is_some_and(|present| outlasts(&present, new)) {
        tracing::warn!(
            "keeping {}: the certificate that the server has issued ends earlier",
            path.display()
        );
    } else {
        write_atomic(&path, new)?;
    }
    // Write the CA fingerprint last. Once the stored fingerprint is current, the agent no longer
    // renews for the CA rotation.
    write_atomic(&pki.join("authority"), issued.ca_set_id.as_bytes())
}

/// Whether one CA has signed both certificates, and the first ends later.
fn outlasts(first: &[u8], second: &[u8]) -> bool {
    let end = |pem| Validity::from_pem(pem).map(|validity| validity.not_after_s);
    issuer_of(first) == issuer_of(second) && end(first) > end(second)
}

/// Returns the CA's certificate, which follows the agent's own.
fn issuer_of(pem: &[u8]) -> Option<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).nth(1)?.ok()
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

fn invalid_pem(error: &rustls_pki_types::pem::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid PEM: {error:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(year: i32) -> String {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap()
            .pem()
    }

    #[test]
    fn only_another_ca_replaces_a_certificate_by_one_that_ends_earlier() {
        let pki = tempfile::tempdir().unwrap();
        ensure_key(pki.path()).unwrap();
        let old_ca = certificate(2040);
        let new_ca = certificate(2050);
        for (ca, year, kept) in [
            (&old_ca, 2030, 2030),
            (&old_ca, 2019, 2030),
            (&old_ca, 2031, 2031),
            (&new_ca, 2029, 2029),
        ] {
            let issued = JoinResponse {
                certificate: certificate(year) + ca,
                ca: ca.clone(),
                ca_set_id: year.to_string(),
                ..JoinResponse::default()
            };
            store(pki.path(), &issued).unwrap();
            let identity = load(pki.path()).unwrap().unwrap();
            let end_s = rcgen::date_time_ymd(kept, 1, 1).unix_timestamp();
            assert_eq!(identity.validity.not_after_s, end_s, "{year}");
            assert!(!identity.is_outdated(&issued.ca_set_id) && !identity.is_outdated(""));
            assert!(identity.is_outdated("another"));
        }
    }
}
