//! The certificates of the Ingress: read from PEM, and chosen by SNI.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{default_provider, sign};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use stoa_manifests::wire::ConfigData;

use super::IngressContext;
use crate::edge::ambient::lock;
use crate::ingress::client_certificates::{pem_objects, pem_text};

/// The object identifier of the curve P-521, in DER.
const P521: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x23";

/// That of RSA.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";

/// Returns the configuration of all hosts that request no client certificate.
pub(super) fn shared_config(context: Arc<IngressContext>) -> Arc<ServerConfig> {
    Arc::new(config(context, Arc::new(NoClientAuth)))
}

pub(super) fn config(
    context: Arc<IngressContext>,
    clients: Arc<dyn ClientCertVerifier>,
) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_client_cert_verifier(clients)
        .with_cert_resolver(context);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config
}

impl ResolvesServerCert for IngressContext {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = lock(&self.table);
        let mut candidates = table.secrets_of(hello.server_name().unwrap_or_default());
        candidates.find_map(|name| self.secrets.certificate(name))
    }
}

/// Like nginx, it leaves the certificate's content to the client. The messages quote nothing, because
/// events are less protected than Secrets.
pub(super) fn certified_key(data: &ConfigData) -> Result<CertifiedKey, &'static str> {
    let chain = pem_objects::<CertificateDer<'static>>(data, "tls.crt");
    let chain = chain.ok_or("tls.crt must hold certificates in PEM, of at most 64 KiB")?;
    if pem_text(data, "tls.key").contains("ENCRYPTED") {
        return Err("tls.key is encrypted; remove its passphrase with `openssl pkey`");
    }
    let key = PrivateKeyDer::from_pem_slice(pem_text(data, "tls.key").as_bytes()).ok();
    let key = key.ok_or("tls.key must hold a private key in PEM")?;
    let signer = sign::any_supported_type(&key)
        .ok()
        .ok_or(match key.secret_der() {
            der if contains(der, P521) => {
                "tls.key is on the curve P-521, which Stoa does not support; use P-256 or P-384"
            }
            der if contains(der, RSA) || matches!(key, PrivateKeyDer::Pkcs1(_)) => {
                "tls.key is an RSA key, which must have 2048, 3072 or 4096 bits"
            }
            _ => {
                "tls.key must be a key for RSA, Ed25519, or ECDSA on the named curve P-256 or P-384"
            }
        })?;
    let public = signer.public_key();
    match chain
        .iter()
        .position(|one| public.as_ref().is_none_or(|public| contains(one, public)))
    {
        Some(0) => Ok(CertifiedKey::new(chain, Arc::clone(&signer))),
        Some(_) => Err(
            "the certificate of tls.key must come first in tls.crt, before those of its issuers",
        ),
        None => Err("tls.key is not the key of any certificate in tls.crt"),
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}
