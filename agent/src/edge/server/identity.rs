//! The agent's key and certificates on disk.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use client::clock::Validity;
use manifests::wire::JoinResponse;
use rcgen::{CertificateParams, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};

use crate::edge::files::write_atomic;

/// Who the agent is, and whom it trusts.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) ca: Vec<CertificateDer<'static>>,
    /// The hash of the CA that signed the certificate, as join tokens name it; empty if unknown.
    pub(crate) issuer: String,
    /// The servers' word for the authorities at that time; empty if they said none.
    pub(crate) authority: String,
    /// Seconds since 1970 from which the certificate holds.
    pub(crate) begins_s: i64,
    /// Seconds since 1970 after which the certificate is void.
    pub(crate) expires_s: i64,
}

impl Identity {
    /// True when less than a third of the certificate's life is left: long enough for an operator
    /// to act, whatever that life is.
    pub(crate) const fn is_due(&self, now_s: i64) -> bool {
        self.expires_s - now_s < (self.expires_s - self.begins_s) / 3
    }

    /// True when the cluster has come to other authorities since this certificate was issued. `now` is the
    /// servers' word for them.
    pub(crate) fn is_outdated(&self, now: &str) -> bool {
        !now.is_empty() && self.authority != now
    }

    /// Pause between two looks at whether the certificate is due: a hundredth of its life, an hour at most.
    pub(crate) fn pause(&self) -> Duration {
        let hundredth_s = (self.expires_s - self.begins_s) / 100;
        Duration::from_secs(hundredth_s.clamp(1, 3_600).unsigned_abs())
    }

    /// What is wrong with the certificate at this time, or with the clock; none if nothing is.
    pub(crate) fn clock_problem(&self, now_s: i64) -> Option<String> {
        let validity = Validity {
            begins_s: self.begins_s,
            ends_s: self.expires_s,
        };
        validity.problem("the agent's", now_s)
    }
}

/// Reads the identity; `None` before the first join.
pub(crate) fn load(pki: &Path) -> io::Result<Option<Identity>> {
    // The certificate is written after key and authority, so where it is they are as well.
    let Some(certificate) = read(&pki.join("agent.crt"))? else {
        return Ok(None);
    };
    let [key, ca] = ["agent.key", "ca.crt"].map(|name| fs::read(pki.join(name)));
    let issuer = CertificateDer::pem_slice_iter(&certificate).nth(1);
    let issuer = issuer.and_then(Result::ok).map(Sha256::digest);
    let certificate = CertificateDer::from_pem_slice(&certificate).map_err(|e| damaged(&e))?;
    let validity = Validity::of(&certificate);
    let validity = validity.ok_or_else(|| io::Error::other("agent.crt is no certificate"))?;
    let authority = read(&pki.join("authority"))?.unwrap_or_default();
    Ok(Some(Identity {
        certificate,
        issuer: issuer.map(|hash| format!("{hash:x}")).unwrap_or_default(),
        authority: String::from_utf8_lossy(&authority).into_owned(),
        key: PrivateKeyDer::from_pem_slice(&key?).map_err(|e| damaged(&e))?,
        ca: trusted(&ca?)?,
        begins_s: validity.begins_s,
        expires_s: validity.ends_s,
    }))
}

/// Every authority in the file: while the cluster changes its own there are two.
fn trusted(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let all = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|e| damaged(&e))?;
    if all.is_empty() {
        return Err(io::Error::other("ca.crt holds no certificate"));
    }
    Ok(all)
}

/// The key to join with: made once, and kept through every renewal.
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

/// A request for a certificate of this key, as PEM.
pub(crate) fn request(key: &KeyPair) -> io::Result<String> {
    let params = CertificateParams::new(["stoa-agent".to_owned()]);
    let request = params.and_then(|params| params.serialize_request(key)?.pem());
    request.map_err(io::Error::other)
}

/// Keeps what the servers issued.
pub(crate) fn store(pki: &Path, issued: &JoinResponse) -> io::Result<()> {
    write_atomic(&pki.join("ca.crt"), issued.ca.as_bytes())?;
    write_atomic(&pki.join("agent.crt"), issued.certificate.as_bytes())?;
    // Only a certificate that is there may keep the agent from asking for another.
    write_atomic(&pki.join("authority"), issued.authority.as_bytes())
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

fn damaged(error: &rustls_pki_types::pem::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("damaged PEM: {error:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_due_in_its_last_third_and_under_another_authority() {
        let (certificate, key) = (vec![0].into(), vec![0]);
        let identity = Identity {
            certificate,
            key: PrivateKeyDer::Pkcs8(key.into()),
            ca: Vec::new(),
            issuer: String::new(),
            authority: "first".to_owned(),
            begins_s: 1_000,
            expires_s: 1_300,
        };
        for (now_s, due) in [(1_000, false), (1_200, false), (1_201, true), (1_400, true)] {
            assert_eq!(identity.is_due(now_s), due, "{now_s}");
        }
        for (now, outdated) in [("", false), ("first", false), ("second", true)] {
            assert_eq!(identity.is_outdated(now), outdated, "{now}");
        }
    }
}
