//! The agent's two TLS configurations: one for connecting to the servers, and one for its own HTTPS
//! endpoint.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, Error, ServerConfig};
use stoa_client::pin;
use tokio::sync::watch;

use super::identity::AgentIdentity;

/// The agent's current TLS configurations. Every new connection reads them, so it uses the most
/// recently renewed certificate.
#[derive(Debug)]
pub(crate) struct AgentTlsConfigs {
    client_config: watch::Sender<Arc<ClientConfig>>,
    server_config: watch::Sender<Arc<ServerConfig>>,
}

impl AgentTlsConfigs {
    pub(crate) fn new(identity: &AgentIdentity) -> Result<Self, Error> {
        Ok(Self {
            client_config: watch::Sender::new(Arc::new(client_config(identity)?)),
            server_config: watch::Sender::new(Arc::new(server_config(identity)?)),
        })
    }

    /// Switches to a new certificate. Keeps the current one if the new one is invalid.
    pub(crate) fn reload(&self, identity: &AgentIdentity) -> Result<(), Error> {
        let calling = client_config(identity)?;
        let serving = server_config(identity)?;
        self.client_config.send_replace(Arc::new(calling));
        self.server_config.send_replace(Arc::new(serving));
        Ok(())
    }

    /// Subscribes to the configuration for connecting to the servers.
    pub(crate) fn client_config(&self) -> watch::Receiver<Arc<ClientConfig>> {
        self.client_config.subscribe()
    }

    /// Subscribes to the configuration of the agent's HTTPS endpoint.
    pub(crate) fn server_config(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.server_config.subscribe()
    }
}

fn client_config(identity: &AgentIdentity) -> Result<ClientConfig, Error> {
    let key = identity.key.clone_key();
    pin::config_with_client_cert(&identity.ca, identity.certificate.clone(), key)
}

/// Builds the server configuration, which accepts no certificate, or one from the cluster's CA.
fn server_config(identity: &AgentIdentity) -> Result<ServerConfig, Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let roots = Arc::new(pin::root_store(&identity.ca)?);
    let clients = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
    let clients = clients
        .allow_unauthenticated()
        .build()
        .map_err(|e| Error::General(e.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![identity.certificate.clone()], identity.key.clone_key())?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
