//! CA pinning: TLS configurations that trust only the cluster CA.

use std::slice::from_ref;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use sha2::{Digest, Sha256};

/// Returns the DNS name in every server certificate. Clients verify this name instead of the
/// dialled address, so any server of the cluster is accepted on any network.
///
/// # Panics
/// Never: the name is valid.
#[must_use]
pub fn server_name() -> ServerName<'static> {
    ServerName::try_from("stoa-server").expect("a valid DNS name")
}

/// Trusts the CA whose certificate has this hex SHA-256, taken from a join token. Sends no client
/// certificate, because the client has none yet.
///
/// # Errors
/// rustls rejects its default protocol versions.
pub fn config_from_ca_hash(ca_hash: &str) -> Result<ClientConfig, Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = CaHashVerifier {
        ca_hash: ca_hash.to_owned(),
        provider: Arc::clone(&provider),
    };
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Trusts these CAs and authenticates with a client certificate. There are two CAs during CA
/// rotation.
///
/// # Errors
/// The certificates or the key are invalid or do not match.
pub fn config_with_client_cert(
    ca_certs: &[CertificateDer<'static>],
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(root_store(ca_certs)?)
        .with_client_auth_cert(vec![certificate], key)
}

/// Returns a root store with only these CAs.
///
/// # Errors
/// One of them is not a valid certificate.
pub fn root_store(ca_certs: &[CertificateDer<'_>]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for ca in ca_certs {
        roots.add(ca.clone().into_owned())?;
    }
    Ok(roots)
}

/// Trusts one CA, identified by its hash. The server must include the CA certificate in its chain.
#[derive(Debug)]
struct CaHashVerifier {
    ca_hash: String,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for CaHashVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_ours = |der: &&CertificateDer<'_>| {
            base16ct::lower::encode_string(&Sha256::digest(der)) == self.ca_hash
        };
        let ca = intermediates.iter().find(is_ours);
        let ca = ca.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let provider = Arc::clone(&self.provider);
        WebPkiServerVerifier::builder_with_provider(Arc::new(root_store(from_ref(ca))?), provider)
            .build()
            .map_err(|error| Error::General(error.to_string()))?
            .verify_server_cert(
                end_entity,
                intermediates,
                &server_name(),
                ocsp_response,
                now,
            )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
