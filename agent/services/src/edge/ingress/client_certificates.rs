//! Requests a client's certificate in the handshake, and checks it for each request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, UnixTime};
use stoa_manifests::ingress::ClientCertificateAuth;
use x509_parser::parse_x509_certificate;

use super::client::IngressConnection;
use super::send::unavailable;
use super::{IngressContext, certificates};
use crate::edge::ambient::{lock, now};
use crate::ingress::client_certificates::{CertifiedClient, IngressClientCa, admit};
use crate::ingress::hosts::SecretUse;
use crate::ingress::policy::{IngressReply, expand};
use crate::ingress::request::{ClientRequest, IngressRefusal};
use crate::ingress::rules::IngressPathRule;

/// How long a connection reuses a verdict, and so how long it can outlast its certificate.
const VERDICT_LIFETIME: Duration = Duration::from_secs(10);

const NO_CA: IngressRefusal = unavailable("the Ingress's auth-tls-secret is not available");

/// A browser repeats the request on a new connection.
const OTHER_SERVER_NAME: IngressRefusal = IngressRefusal(
    StatusCode::MISDIRECTED_REQUEST,
    "this host verifies client certificates, and needs a new connection with its own server name",
);

/// The result is `None` for a client without a certificate.
type ChainVerdict = Result<Option<Arc<CertifiedClient>>, &'static str>;

/// What a client has sent in a handshake that requested its certificate. It is not trusted yet.
#[derive(Debug)]
pub(super) struct PresentedChain {
    /// Empty if the client has connected to an address.
    server_name: String,
    chain: Vec<CertificateDer<'static>>,
    /// By the Secret's name and the depth.
    verdicts: Mutex<BTreeMap<(String, u32), CachedChainVerdict>>,
}

#[derive(Debug)]
struct CachedChainVerdict {
    ca: Arc<IngressClientCa>,
    until: Instant,
    verdict: ChainVerdict,
}

/// Accepts any certificate whose key the client has, and also none.
#[derive(Debug)]
struct KeyPossessionVerifier {
    ca: Option<Arc<IngressClientCa>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Returns the configuration for one handshake that requests a certificate.
pub(super) fn requesting_config(
    context: Arc<IngressContext>,
    ca: Option<Arc<IngressClientCa>>,
) -> Arc<ServerConfig> {
    let algorithms = default_provider().signature_verification_algorithms;
    let mut config =
        certificates::config(context, Arc::new(KeyPossessionVerifier { ca, algorithms }));
    // A client that resumes a session does not prove that it has the key.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

/// Admits a request by its connection's certificate, and describes that in its headers.
pub(super) fn check(
    context: &IngressContext,
    auth: &ClientCertificateAuth,
    (rule, request): (&IngressPathRule, &ClientRequest),
    connection: &IngressConnection,
    headers: &mut HeaderMap,
) -> Result<(), IngressReply> {
    let key = SecretUse::client_ca(&rule.origin.namespace, auth);
    let ca = context.secrets.client_ca(&key).ok_or(NO_CA)?;
    let presented = connection.presented.get();
    let verdict = match presented.filter(|it| it.is_for(&request.host)) {
        Some(presented) => presented.verify(auth, ca),
        None if connection.origin.is_tls => return Err(OTHER_SERVER_NAME.into()),
        None => Ok(None),
    };
    let cause = match verdict {
        Ok(None) if !auth.is_optional => "this host requires HTTPS with a client certificate",
        Ok(client) => return Ok(admit(auth, client.as_deref(), headers)?),
        Err(cause) => cause,
    };
    Err(match &auth.error_page {
        Some(page) => IngressReply::redirect(302, &expand(page, rule, request)),
        None => IngressRefusal(StatusCode::BAD_REQUEST, cause).into(),
    })
}

impl PresentedChain {
    pub(super) fn new(server_name: String, chain: &[CertificateDer<'static>]) -> Self {
        Self {
            server_name,
            chain: chain.to_vec(),
            verdicts: Mutex::default(),
        }
    }

    fn is_for(&self, host: &str) -> bool {
        self.server_name.is_empty() || self.server_name == host
    }

    fn verify(&self, auth: &ClientCertificateAuth, ca: Arc<IngressClientCa>) -> ChainVerdict {
        let Some((own, issuers)) = self.chain.split_first() else {
            return Ok(None);
        };
        let key = (auth.secret.clone(), auth.depth);
        let mut verdicts = lock(&self.verdicts);
        if let Some(known) = verdicts.get(&key)
            && Arc::ptr_eq(&known.ca, &ca)
            && now() < known.until
        {
            return known.verdict.clone();
        }
        let issuers = issuers.get(..auth.depth as usize).unwrap_or(issuers);
        let verdict = ca
            .verify(own, issuers, UnixTime::now())
            .map(|it| Some(Arc::new(it)));
        let cached = CachedChainVerdict {
            ca,
            until: now() + VERDICT_LIFETIME,
            verdict: verdict.clone(),
        };
        verdicts.insert(key, cached);
        verdict
    }
}

impl ClientCertVerifier for KeyPossessionVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.ca
            .as_deref()
            .map(IngressClientCa::subjects)
            .unwrap_or_default()
    }

    fn verify_client_cert(
        &self,
        _own: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    /// rustls would end the handshake at a certificate of version 1, whose owner would not learn why.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let (_, parsed) = parse_x509_certificate(certificate)
            .ok()
            .ok_or(CertificateError::BadEncoding)?;
        let key = parsed.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
