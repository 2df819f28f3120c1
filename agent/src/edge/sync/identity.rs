//! The agent's private key and certificates on disk.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use client::clock::Validity;
use manifests::wire::JoinResponse;
use rcgen::{CertificateParams, KeyPair};
use runtime::edge::files::write_atomic;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};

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
    /// Start of the certificate's validity, in Unix seconds.
    pub(crate) not_before_s: i64,
    /// End of the certificate's validity, in Unix seconds.
    pub(crate) expires_s: i64,
}

impl AgentIdentity {
    /// Returns true if less than a third of the certificate's lifetime remains. This margin gives
    /// an operator time to act, however long the lifetime is.
    pub(crate) const fn needs_renewal(&self, now_s: i64) -> bool {
        self.expires_s - now_s < (self.expires_s - self.not_before_s) / 3
    }

    /// Returns true if the cluster's CAs have changed since the certificate was issued. `current`
    /// is the servers' current CA fingerprint.
    pub(crate) fn is_outdated(&self, current: &str) -> bool {
        !current.is_empty() && self.ca_version != current
    }

    /// Returns the interval between renewal checks: 1% of the certificate's lifetime, at most an
    /// hour.
    pub(crate) fn check_interval(&self) -> Duration {
        let hundredth_s = (self.expires_s - self.not_before_s) / 100;
        Duration::from_secs(hundredth_s.clamp(1, 3_600).unsigned_abs())
    }

    /// Returns an error message if the certificate is not valid at `now_s`. The cause may also be a
    /// wrong clock.
    pub(crate) fn validity_error(&self, now_s: i64) -> Option<String> {
        let validity = Validity {
            not_before_s: self.not_before_s,
            not_after_s: self.expires_s,
        };
        validity.error_at("the agent's", now_s)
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
    let issuer = CertificateDer::pem_slice_iter(&certificate).nth(1);
    let issuer = issuer.and_then(Result::ok).map(Sha256::digest);
    let certificate = CertificateDer::from_pem_slice(&certificate).map_err(|e| invalid_pem(&e))?;
    let validity = Validity::from_certificate(&certificate);
    let validity =
        validity.ok_or_else(|| io::Error::other("agent.crt is not a valid certificate"))?;
    let ca_version = read(&pki.join("authority"))?.unwrap_or_default();
    Ok(Some(AgentIdentity {
        certificate,
        issuer: issuer.map(|hash| format!("{hash:x}")).unwrap_or_default(),
        ca_version: String::from_utf8_lossy(&ca_version).into_owned(),
        key: PrivateKeyDer::from_pem_slice(&key?).map_err(|e| invalid_pem(&e))?,
        ca: parse_ca_bundle(&ca?)?,
        not_before_s: validity.not_before_s,
        expires_s: validity.not_after_s,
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
    let key = KeyPair::generate().map_err(io::Error::other)?;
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
    write_atomic(&pki.join("agent.crt"), issued.certificate.as_bytes())?;
    // Write the CA fingerprint last. Once the stored fingerprint is current, the agent no longer
    // renews for the CA rotation.
    write_atomic(&pki.join("authority"), issued.ca_set_id.as_bytes())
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

    #[test]
    fn certificate_needs_renewal_in_its_last_third_or_after_ca_rotation() {
        let certificate = vec![0].into();
        let key = vec![0];
        let identity = AgentIdentity {
            certificate,
            key: PrivateKeyDer::Pkcs8(key.into()),
            ca: Vec::new(),
            issuer: String::new(),
            ca_version: "first".to_owned(),
            not_before_s: 1_000,
            expires_s: 1_300,
        };
        for (now_s, due) in [(1_000, false), (1_200, false), (1_201, true), (1_400, true)] {
            assert_eq!(identity.needs_renewal(now_s), due, "{now_s}");
        }
        for (now, outdated) in [("", false), ("first", false), ("second", true)] {
            assert_eq!(identity.is_outdated(now), outdated, "{now}");
        }
    }
}
