//! Hot-reloadable TLS configurations: the serving certificate and the trusted CAs are looked up for
//! each handshake, so a renewed certificate or a new CA needs no restart and no new configuration.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use stoa_objects::user::SERVERS;
use tokio::sync::watch;

use super::tls::provider;
use super::verifier::GroupClientVerifier;
use super::{
    CertAndKey, ClientRefusal, ClientRefusals, PkiError, RefusedClient, TrustState, cert_identity,
};

/// The subject of the CAs that Stoa creates, in DER without the outermost tag and length.
const OWN_SUBJECT: &[u8] = b"\x31\x10\x30\x0e\x06\x03\x55\x04\x03\x0c\x07stoa-ca";

/// A server's certificate and trusted CAs, as its TLS configurations use them. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ReloadableTls {
    material: Arc<watch::Sender<Arc<TlsMaterial>>>,
    /// The CA subjects sent in the TLS certificate request. Browsers offer only certificates from
    /// these.
    subjects: Arc<[DistinguishedName]>,
    /// The certificates that the verifier of clients has refused.
    pub(crate) refusals: ClientRefusals,
}

/// The current certificate and verifiers.
#[derive(Debug)]
struct TlsMaterial {
    own: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl TlsMaterial {
    fn new(roots: RootCertStore, own: &CertAndKey) -> Result<Self, PkiError> {
        let roots = Arc::new(roots);
        let own = CertifiedKey::from_der(own.chain()?, own.private_key()?, &provider())?;
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider());
        Ok(Self {
            own: Arc::new(own),
            clients: clients.build()?,
            servers: servers.build()?,
        })
    }
}

fn roots(trust: &TrustState) -> Result<RootCertStore, PkiError> {
    let mut roots = RootCertStore::empty();
    for ca in &trust.trusted {
        roots.add(ca.certificate().clone())?;
    }
    Ok(roots)
}

impl ReloadableTls {
    /// Starts with this certificate and these trusted CAs.
    ///
    /// # Errors
    /// The certificate does not match the key.
    pub(crate) fn new(trust: &TrustState, own: &CertAndKey) -> Result<Self, PkiError> {
        let roots = roots(trust)?;
        let mut subjects = roots.subjects();
        let ours = DistinguishedName::in_sequence(OWN_SUBJECT);
        let bytes = |subject: &DistinguishedName| subject.as_ref().to_vec();
        if !subjects.iter().any(|one| bytes(one) == bytes(&ours)) {
            subjects.push(ours);
        }
        Ok(Self {
            subjects: subjects.into(),
            refusals: ClientRefusals::default(),
            material: Arc::new(watch::Sender::new(Arc::new(TlsMaterial::new(roots, own)?))),
        })
    }

    /// Replaces the certificate and the trusted CAs. Open connections are not affected.
    ///
    /// # Errors
    /// As for [`ReloadableTls::new`]; nothing is replaced then.
    pub(crate) fn replace(&self, trust: &TrustState, own: &CertAndKey) -> Result<(), PkiError> {
        let shown = TlsMaterial::new(roots(trust)?, own)?;
        self.material.send_replace(Arc::new(shown));
        Ok(())
    }

    /// For the API's listener, as [`super::api_server`].
    ///
    /// # Errors
    /// The TLS library refuses its own defaults.
    pub(crate) fn api_server(&self) -> Result<ServerConfig, PkiError> {
        let mut config = self.server(Arc::new(self.client_verifier(false)))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    /// For the listener of other replicas, as [`super::peer_server`].
    ///
    /// # Errors
    /// The TLS library refuses its own defaults.
    pub(crate) fn peer_server(&self) -> Result<ServerConfig, PkiError> {
        let mut config = self.server(Arc::new(GroupClientVerifier {
            inner: Arc::new(self.client_verifier(true)),
            group: SERVERS,
        }))?;
        // A resumed session is not verified again, so it would outlive its CA.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }

    /// For connecting to other replicas and to agents.
    ///
    /// # Errors
    /// The TLS library refuses its own defaults.
    pub(crate) fn client(&self) -> Result<ClientConfig, PkiError> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ReloadableServerVerifier(self.clone())))
            .with_client_cert_resolver(Arc::new(self.clone()));
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    fn server(&self, clients: Arc<dyn ClientCertVerifier>) -> Result<ServerConfig, PkiError> {
        Ok(ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(self.clone())))
    }

    fn client_verifier(&self, mandatory: bool) -> ReloadableClientVerifier {
        ReloadableClientVerifier {
            tls: self.clone(),
            mandatory,
        }
    }

    fn current(&self) -> Arc<TlsMaterial> {
        Arc::clone(&self.material.borrow())
    }
}

impl ResolvesServerCert for ReloadableTls {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().own))
    }
}

impl ResolvesClientCert for ReloadableTls {
    fn resolve(&self, _cas: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current().own))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifies clients against the currently trusted CAs.
#[derive(Debug)]
struct ReloadableClientVerifier {
    tls: ReloadableTls,
    /// A client without a certificate is refused.
    mandatory: bool,
}

impl ReloadableClientVerifier {
    fn record_refusal(
        &self,
        error: &Error,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) {
        let Some(certificate) = cert_identity(end_entity) else {
            return;
        };
        let client = RefusedClient::of(&certificate);
        // The dates are checked before the signature, so verify again at a time that they allow.
        let is_genuine_at = |time: &UnixTime| {
            let verifier = &self.tls.current().clients;
            verifier
                .verify_client_cert(end_entity, intermediates, *time)
                .is_ok()
        };
        let refusal =
            if let Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) =
                error
                && is_genuine_at(not_after)
            {
                ClientRefusal::Expired(Box::new(certificate))
            } else if let Error::InvalidCertificate(CertificateError::NotValidYetContext {
                not_before,
                ..
            }) = error
                && is_genuine_at(not_before)
            {
                ClientRefusal::NotYetValid(not_before.as_secs())
            } else {
                ClientRefusal::UnknownCa
            };
        self.tls.refusals.add(client, refusal);
    }
}

impl ClientCertVerifier for ReloadableClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.tls.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = &self.tls.current().clients;
        let verified = verifier.verify_client_cert(end_entity, intermediates, now);
        verified.inspect_err(|error| self.record_refusal(error, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = &self.tls.current().clients;
        verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = &self.tls.current().clients;
        verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.tls.current().clients.supported_verify_schemes()
    }
}

/// Verifies servers and agents against the currently trusted CAs.
#[derive(Debug)]
struct ReloadableServerVerifier(ReloadableTls);

impl ServerCertVerifier for ReloadableServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier = &self.0.current().servers;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = &self.0.current().servers;
        verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = &self.0.current().servers;
        verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.current().servers.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
