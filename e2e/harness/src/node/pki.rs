//! Certificates for a cluster of store nodes: one CA, and one certificate that all nodes share.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use stoa_store::{PEER_SERVER_NAME, PeerTls};

use crate::{TestError, TestResult};

const CA: &str = "ca.der";
const CERTIFICATE: &str = "peer.der";
const KEY: &str = "peer.key";

/// Creates the CA and the certificate in the directory.
///
/// # Errors
/// Fails if they cannot be generated or written.
pub(crate) fn create(dir: &Path) -> TestResult<()> {
    let mut ca = CertificateParams::new(Vec::new())?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate()?;
    let root = ca.self_signed(&ca_key)?;
    let issuer = Issuer::new(ca, ca_key);
    let key = KeyPair::generate()?;
    let peer = CertificateParams::new(vec![PEER_SERVER_NAME.to_owned()])?;
    let peer = peer.signed_by(&key, &issuer)?;
    fs::create_dir_all(dir)?;
    fs::write(dir.join(CA), root.der())?;
    fs::write(dir.join(CERTIFICATE), peer.der())?;
    fs::write(dir.join(KEY), key.serialize_der())?;
    Ok(())
}

/// Loads the mutual TLS server and client configuration from the files that `create` wrote.
///
/// # Errors
/// Fails if they cannot be read.
pub(crate) fn load(dir: &Path) -> TestResult<PeerTls> {
    let read = |name: &str| {
        let path = dir.join(name);
        fs::read(&path).map_err(|e| TestError::new(format!("{}: {e}", path.display())))
    };
    let chain = vec![CertificateDer::from(read(CERTIFICATE)?)];
    let key = PrivateKeyDer::try_from(read(KEY)?).map_err(TestError::new)?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from(read(CA)?))?;
    let roots = Arc::new(roots);
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()?;
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())?;
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    Ok(PeerTls {
        server: Arc::new(server),
        client: Arc::new(client),
    })
}
