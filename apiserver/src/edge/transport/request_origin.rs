//! Where a request comes from.

use std::net::SocketAddr;
use std::sync::Arc;

use stoa_objects::user::User;

use super::connection_limits::UnauthenticatedSlot;
use crate::pki::CertIdentity;

/// The origin of a request. Each request carries it as the extension `Arc<RequestOrigin>`.
#[derive(Debug)]
pub(crate) enum RequestOrigin {
    /// A network connection.
    Network(ClientConnection),
    /// A caller inside this process.
    Local(User),
}

/// What is known about a client connection.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    address: SocketAddr,
    /// The identity in its verified client certificate.
    pub(crate) certificate: Option<Arc<CertIdentity>>,
    /// Without a certificate, the connection counts as unauthenticated until it presents a token.
    pub(crate) slot: UnauthenticatedSlot,
    /// False on the console's loopback listener.
    pub(crate) is_tls: bool,
}

impl RequestOrigin {
    /// A connection with the certificate that its handshake verified.
    pub(crate) fn network(
        address: SocketAddr,
        certificate: Option<CertIdentity>,
        slot: UnauthenticatedSlot,
    ) -> Self {
        if certificate.is_some() {
            slot.release();
        }
        let known = certificate.map(|known| CertIdentity {
            user: known.user.authenticated(),
            ..known
        });
        Self::Network(ClientConnection {
            address,
            certificate: known.map(Arc::new),
            slot,
            is_tls: true,
        })
    }

    /// A connection to the console's loopback listener.
    pub(crate) fn plain_http(address: SocketAddr, slot: UnauthenticatedSlot) -> Self {
        Self::Network(ClientConnection {
            address,
            certificate: None,
            slot,
            is_tls: false,
        })
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::Network(network) if network.is_tls)
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Network(network) => Some(network.address),
            Self::Local(_) => None,
        }
    }
}
