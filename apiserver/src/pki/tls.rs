//! TLS configurations built from the CA and a certificate.

use std::sync::Arc;
use std::time::Duration;

use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use stoa_objects::user::{SERVERS, User};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use super::ca::key_hash;
use super::dates::issued_s;
use super::verifier::GroupClientVerifier;
use super::{CertAndKey, ClusterCa, PkiError};

/// For the API's listener. Clients may come without a certificate, but an invalid one is refused.
///
/// # Errors
/// The certificates do not fit together.
pub fn api_server(ca: &ClusterCa, server: &CertAndKey) -> Result<ServerConfig, PkiError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(ca)?.into(), provider())
        .allow_unauthenticated()
        .build()?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(server.chain()?, server.private_key()?)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// For the listener of other replicas. Only servers' certificates are accepted.
///
/// # Errors
/// The certificates do not fit together.
pub fn peer_server(ca: &ClusterCa, server: &CertAndKey) -> Result<ServerConfig, PkiError> {
    let inner =
        WebPkiClientVerifier::builder_with_provider(roots(ca)?.into(), provider()).build()?;
    Ok(ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(GroupClientVerifier {
            inner,
            group: SERVERS,
        }))
        .with_single_cert(server.chain()?, server.private_key()?)?)
}

/// For connecting to other replicas.
///
/// # Errors
/// The certificates do not fit together.
pub fn peer_client(ca: &ClusterCa, server: &CertAndKey) -> Result<ClientConfig, PkiError> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots(ca)?)
        .with_client_auth_cert(server.chain()?, server.private_key()?)?)
}

/// The user of a verified certificate: CN is the name, and every O a group.
#[must_use]
pub(crate) fn user_of(certificate: &CertificateDer<'_>) -> Option<User> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let subject = parsed.subject();
    let name = subject.iter_common_name().next()?.as_str().ok()?;
    let groups = subject.iter_organization().filter_map(|o| o.as_str().ok());
    let mut groups: Vec<String> = groups.map(str::to_owned).collect();
    if groups
        .iter()
        .any(|group| group == stoa_objects::user::PROVISIONED_AGENTS)
    {
        groups.push(stoa_objects::user::AGENTS.to_owned());
    }
    Some(User {
        name: name.to_owned(),
        groups,
        ..User::default()
    })
}

/// The name of the user of a certificate in PEM.
#[must_use]
pub fn user_name_of_pem(pem: &[u8]) -> Option<String> {
    Some(user_of(&CertificateDer::from_pem_slice(pem).ok()?)?.name)
}

/// The identity in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertIdentity {
    /// Its user.
    pub user: User,
    /// The hash of its public key, as `ClusterCa::key_of_request` returns it.
    pub key: String,
    /// Its serial number in the form of [`normalize_serial`].
    pub serial: String,
    /// The issue time in Unix seconds.
    pub issued_s: u64,
    /// The expiry time in Unix seconds.
    pub expires_s: u64,
    /// The hash of the CA that signed it. Empty unless [`super::CaSet::identify`] found a trusted
    /// one.
    pub ca_hash: String,
}

/// Reads a verified certificate.
#[must_use]
pub fn cert_identity(certificate: &CertificateDer<'_>) -> Option<CertIdentity> {
    let user = user_of(certificate)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).ok();
    let validity = parsed.validity();
    Some(CertIdentity {
        user,
        key: key_hash(&parsed.public_key().subject_public_key.data),
        serial: normalize_serial(&base16ct::lower::encode_string(parsed.raw_serial())),
        // Stoa's certificates are backdated, so `notBefore` is not the issue time.
        issued_s: issued_s(parsed.raw_serial(), seconds(validity.not_before)?),
        expires_s: seconds(validity.not_after)?,
        ca_hash: String::new(),
    })
}

/// Returns a CA's subject key identifier; empty if it has none.
pub(super) fn subject_key_id(ca: &ClusterCa) -> String {
    let parsed = x509_parser::parse_x509_certificate(ca.certificate());
    let id = parsed.ok().and_then(|(_, parsed)| key_id(&parsed));
    id.unwrap_or_default()
}

/// True if this CA has signed a client's chain, and the chain is valid at this time.
pub(super) fn is_issued_by(chain: &[CertificateDer<'_>], ca: &ClusterCa, now_s: u64) -> bool {
    let Some((leaf, intermediates)) = chain.split_first() else {
        return false;
    };
    let Ok(roots) = roots(ca) else {
        return false;
    };

    let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build();
    verifier.is_ok_and(|verifier| {
        verifier
            .verify_client_cert(leaf, intermediates, now)
            .is_ok()
    })
}

/// The public key of a certificate in PEM; none if it does not parse.
#[must_use]
pub(super) fn public_key(pem: &str) -> Option<Vec<u8>> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&certificate).ok()?;
    Some(parsed.public_key().subject_public_key.data.to_vec())
}

/// The id of a certificate's own key, if it names one.
fn key_id(certificate: &X509Certificate<'_>) -> Option<String> {
    certificate.iter_extensions().find_map(|extension| {
        let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() else {
            return None;
        };
        Some(base16ct::lower::encode_string(id.0))
    })
}

/// A serial number in comparable form: lower case, without colons and leading zeros.
#[must_use]
pub fn normalize_serial(text: &str) -> String {
    let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
    let digits = digits.to_ascii_lowercase();
    digits.trim_start_matches('0').to_owned()
}

/// The serial number of a certificate in PEM.
///
/// # Errors
/// The text is no certificate.
pub fn serial_of_pem(text: &str) -> Result<String, PkiError> {
    let wrong = PkiError::Pem("the certificate");
    let Ok(certificate) = CertificateDer::from_pem_slice(text.as_bytes()) else {
        return Err(wrong);
    };
    match x509_parser::parse_x509_certificate(&certificate) {
        Ok((_, parsed)) => Ok(normalize_serial(&base16ct::lower::encode_string(
            parsed.raw_serial(),
        ))),
        Err(_der) => Err(wrong),
    }
}

pub(super) fn roots(ca: &ClusterCa) -> Result<RootCertStore, PkiError> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate().clone())?;
    Ok(roots)
}

pub(super) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
