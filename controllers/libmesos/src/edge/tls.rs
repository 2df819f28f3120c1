//! The TLS handshake with a master.

use std::io;
use std::path::Path;
use std::sync::{Arc, Once};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::system;
use crate::tls::MasterTlsSettings;

/// Returns the TLS configuration for a connection, or `None` for plain HTTP. The CA files are read
/// each time, so that a rotated CA takes effect without a restart.
pub(super) fn client_config(is_https: bool) -> Result<Option<ClientConfig>, String> {
    static WARNED: Once = Once::new();
    let variable = |name: &str| std::env::var(name).ok();
    let Some(settings) = MasterTlsSettings::from_variables(is_https, variable)? else {
        return Ok(None);
    };
    WARNED.call_once(|| settings.warnings.iter().for_each(|text| system::log(text)));
    let provider = crypto::aws_lc_rs::default_provider();
    let algorithms = provider.signature_verification_algorithms;
    let versions = [(&TLS13, settings.allows_1_3), (&TLS12, settings.allows_1_2)];
    let versions = versions.into_iter().filter(|(_, allowed)| *allowed);
    let versions: Vec<_> = versions.map(|(version, _)| version).collect();
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&versions)
        .map_err(|error| format!("LIBPROCESS_SSL_* must enable TLS 1.2 or 1.3: {error}"))?;
    let builder = if settings.verifies {
        builder.with_root_certificates(trusted_cas(&settings)?)
    } else {
        let verifier = Arc::new(UnverifiedMaster(algorithms));
        builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
    };
    Ok(Some(builder.with_no_client_auth()))
}

fn trusted_cas(settings: &MasterTlsSettings) -> Result<RootCertStore, String> {
    let file = settings.ca_file.as_deref().map(Path::new);
    let dir = settings.ca_dir.as_deref().map(Path::new);
    let found = match file.or(dir) {
        Some(_) => rustls_native_certs::load_certs_from_paths(file, dir),
        None => rustls_native_certs::load_native_certs(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let cause = found.errors.first().map(|error| format!(" ({error})"));
        return Err(format!(
            "found no CA certificate{}: set LIBPROCESS_SSL_CA_FILE to a server's pki/ca.crt",
            cause.unwrap_or_default()
        ));
    }
    Ok(roots)
}

/// Completes a handshake with the server at `host:port`.
pub(super) async fn handshake(
    config: ClientConfig,
    address: &str,
    socket: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await
}

/// Accepts any certificate, as Mesos does by default.
#[derive(Debug)]
struct UnverifiedMaster(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for UnverifiedMaster {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.supported_schemes()
    }
}
