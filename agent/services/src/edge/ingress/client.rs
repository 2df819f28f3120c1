//! The state of a client's connection, which its requests share.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::client_certificates::PresentedChain;
use super::interim::InterimQueue;
use super::send::OVER_SHARE;
use super::{BACKEND_IDLE_TIMEOUT, IngressContext};
use crate::edge::ambient::lock;
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::limiter::SharePermit;
use crate::fair_share::ShareHolder;
use crate::ingress::request::{ClientOrigin, IngressRefusal};
use crate::ingress::rules::IngressPathRule;

/// How much longer than its backend a client may be silent, so that it still gets the 504.
const CLIENT_IDLE_MARGIN: Duration = Duration::from_secs(10);

pub(super) type IngressClientStream = IdleLimitedStream<Arc<IngressConnection>>;

/// The connection of a client.
#[derive(Debug)]
pub(super) struct IngressConnection {
    pub(super) origin: ClientOrigin,
    /// That of the client's address, until a request shows which namespace the connection is for.
    permit: Mutex<SharePermit>,
    pub(super) closing: CancellationToken,
    pub(super) interim: InterimQueue,
    /// Set if the handshake has requested a certificate.
    pub(super) presented: OnceLock<PresentedChain>,
    pub(super) watch: Arc<PeerWatch>,
}

impl IngressConnection {
    pub(super) fn new(
        origin: ClientOrigin,
        permit: SharePermit,
        closing: CancellationToken,
    ) -> Self {
        Self {
            origin,
            permit: Mutex::new(permit),
            closing,
            interim: InterimQueue::default(),
            presented: OnceLock::new(),
            watch: PeerWatch::new(BACKEND_IDLE_TIMEOUT + CLIENT_IDLE_MARGIN, None),
        }
    }

    pub(super) fn has_namespace(&self) -> bool {
        matches!(lock(&self.permit).holder, ShareHolder::Namespace(_))
    }

    /// Counts the connection against the namespace of its first rule.
    pub(super) fn ensure_namespace(
        &self,
        context: &IngressContext,
        rule: &IngressPathRule,
    ) -> Result<(), IngressRefusal> {
        if !self.has_namespace() {
            *lock(&self.permit) = context
                .permit(&context.connections, rule)
                .ok_or(OVER_SHARE)?;
        }
        Ok(())
    }

    /// Keeps the connection open while a backend may be silent for this long.
    pub(super) fn allow_silence(&self, of_backend: Duration) {
        self.watch.allow(of_backend + CLIENT_IDLE_MARGIN);
    }
}
