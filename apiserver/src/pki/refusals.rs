//! `ClientRefusals`: the clients that a server has refused since it last reported them.
//!
//! A failed TLS handshake tells the client little, and is no request, so nothing else would show it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use stoa_client::clock::format_time;
use stoa_objects::status::StatusError;
use stoa_registry::authorize::agent_name;

use super::CertIdentity;

/// Anybody can cause a refusal, so further ones are dropped until the next report.
const REFUSALS_MAX: usize = 1_000;

const REJOIN: &str = "restart the agent with a new token from `stoa token create`; it keeps its \
    name and its tasks";

/// Clones share the refusals.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientRefusals(Arc<Mutex<BTreeMap<RefusedClient, ClientRefusal>>>);

/// Who was refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RefusedClient {
    Agent(String),
    User(String),
    /// It has ended the handshake before it showed a certificate.
    Address(IpAddr),
}

/// Why a client was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientRefusal {
    /// The cluster has signed the certificate, and it has expired.
    Expired(Box<CertIdentity>),
    /// The cluster has signed the certificate, and it is valid from this Unix second.
    NotYetValid(u64),
    /// No trusted CA has signed the certificate, so its name proves nothing.
    UnknownCa,
    /// The message of the 401 that followed the handshake.
    Unauthorized(String),
    /// By the client's clock, the server's certificate is not valid.
    ServerCertificateRejected,
}

impl ClientRefusals {
    pub(crate) fn add(&self, client: RefusedClient, refusal: ClientRefusal) {
        let mut refusals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.len() < REFUSALS_MAX {
            refusals.insert(client, refusal);
        }
    }

    /// Adds the failure of a request that came with this certificate.
    pub(crate) fn add_response(&self, certificate: &CertIdentity, failure: &StatusError) {
        if failure.code() == 401 {
            let refusal = ClientRefusal::Unauthorized(failure.message().to_owned());
            self.add(RefusedClient::of(certificate), refusal);
        }
    }

    pub(crate) fn take(&self) -> BTreeMap<RefusedClient, ClientRefusal> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl RefusedClient {
    pub(crate) fn of(certificate: &CertIdentity) -> Self {
        match agent_name(&certificate.user) {
            Some(name) => Self::Agent(name.to_owned()),
            None => Self::User(certificate.user.name.clone()),
        }
    }
}

impl ClientRefusal {
    /// Returns the reason and the message of an agent's condition.
    pub(crate) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Expired(certificate) => {
                let end = format_time(certificate.expires_s.cast_signed());
                let message = format!("its certificate expired at {end}; {REJOIN}");
                ("CertificateExpired", message)
            }
            Self::NotYetValid(start_s) => {
                let start = format_time(start_s.cast_signed());
                let message = format!(
                    "its certificate is not valid until {start}; if the servers' clocks are right, \
                     delete pki/agent.crt in its data directory, and {REJOIN}"
                );
                ("CertificateNotYetValid", message)
            }
            Self::UnknownCa => {
                let message = format!(
                    "its certificate is from a CA that this cluster has replaced or never had; {REJOIN}"
                );
                ("UnknownCA", message)
            }
            Self::Unauthorized(message) => {
                ("Unauthorized", format!("the servers refuse it: {message}"))
            }
            Self::ServerCertificateRejected => (
                "ClockSkewed",
                "its host takes the servers' certificates for expired or not yet valid; set its \
                 clock, as with `timedatectl set-ntp true`"
                    .to_owned(),
            ),
        }
    }
}
