//! Which certificates of outside servers are accepted.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::edge::dialler::AcceptAnyCertificate;

/// The trust anchors of a client. As in Go and OpenSSL, a server may present an anchor itself, even one that
/// is marked as a CA, which `openssl req -x509` does.
#[derive(Debug)]
pub struct ServerTrust(Arc<dyn ServerCertVerifier>);

#[derive(Debug)]
struct AnchorVerifier {
    given: Vec<CertificateDer<'static>>,
    includes_host: bool,
    /// Read at the first handshake, which plain HTTP never has.
    anchors: OnceLock<(Vec<CertificateDer<'static>>, RootCertStore)>,
}

impl ServerTrust {
    /// Trusts these certificates, and the host's.
    #[must_use]
    pub fn host_and(given: Vec<CertificateDer<'static>>) -> Self {
        Self::new(given, true)
    }

    /// Trusts only the certificates of a PEM bundle, or the host's if it is empty.
    ///
    /// # Errors
    /// It has text, but no certificate.
    pub fn from_bundle(pem: &[u8]) -> io::Result<Self> {
        let given = Vec::from_iter(CertificateDer::pem_slice_iter(pem).flatten());
        if given.is_empty() && !pem.is_empty() {
            return Err(io::Error::other("caBundle contains no usable certificate"));
        }
        Ok(Self::new(given, pem.is_empty()))
    }

    /// Accepts every certificate.
    #[must_use]
    pub fn unverified() -> Self {
        Self(Arc::new(AcceptAnyCertificate))
    }

    fn new(given: Vec<CertificateDer<'static>>, includes_host: bool) -> Self {
        Self(Arc::new(AnchorVerifier {
            given,
            includes_host,
            anchors: OnceLock::new(),
        }))
    }

    /// Starts a client's configuration.
    ///
    /// # Panics
    /// Never: aws-lc-rs supports the default versions of TLS.
    #[must_use]
    pub fn into_builder(self) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(self.0)
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms
}

fn is_ca(der: &CertificateDer<'_>) -> bool {
    x509_parser::parse_x509_certificate(der).is_ok_and(|(_, parsed)| parsed.is_ca())
}

/// Checks the dates and the purpose of an anchor that a server presents.
fn check_anchor(der: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(der).or(Err(CertificateError::BadEncoding))?;
    let now_s = now.as_secs().cast_signed();
    let usage = parsed
        .extended_key_usage()
        .or(Err(CertificateError::BadEncoding))?;
    if now_s < parsed.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now_s > parsed.validity().not_after.timestamp() {
        Err(CertificateError::Expired)
    } else if usage.is_some_and(|it| !it.value.server_auth && !it.value.any) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

impl ServerCertVerifier for AnchorVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (anchors, roots) = self.anchors.get_or_init(|| {
            let mut anchors = self.given.clone();
            let mut roots = RootCertStore::empty();
            if self.includes_host {
                anchors.extend(rustls_native_certs::load_native_certs().certs);
            }
            roots.add_parsable_certificates(anchors.clone());
            (anchors, roots)
        });
        let parsed = ParsedCertificate::try_from(end_entity)?;
        if anchors.is_empty() {
            let text = "this host has no CA certificates; install the ca-certificates package";
            return Err(Error::General(text.to_owned()));
        } else if anchors.iter().any(|it| **it == **end_entity) {
            check_anchor(end_entity, now)?;
        } else if is_ca(end_entity) {
            // The library would object to its use, where only the trust is missing.
            return Err(CertificateError::UnknownIssuer.into());
        } else {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms().all,
            )?;
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn an_anchor_is_trusted_only_for_its_name_and_its_dates() {
        let mut params = CertificateParams::new(["a.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(2010, 1, 1);
        let [own, other] =
            [(); 2].map(|()| params.self_signed(&KeyPair::generate().unwrap()).unwrap());
        let trust = ServerTrust::from_bundle(own.pem().as_bytes()).unwrap();
        for (shown, name, year, is_trusted) in [
            (&own, "a.test", 2005, true),
            (&own, "b.test", 2005, false),
            (&own, "a.test", 1999, false),
            (&own, "a.test", 2011, false),
            (&other, "a.test", 2005, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            let verdict =
                trust
                    .0
                    .verify_server_cert(shown.der(), &[], &name.try_into().unwrap(), &[], now);
            assert_eq!(verdict.is_ok(), is_trusted, "{name} {year}");
        }
    }
}
