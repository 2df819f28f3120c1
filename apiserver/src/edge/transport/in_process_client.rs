//! An in-process Kubernetes client. Its requests go to the same service as those of the network,
//! without a socket or TLS.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use futures::future::BoxFuture;
use http::Request;
use stoa_objects::user::User;
use tower::Service;
use tower::util::BoxCloneSyncService;

use super::request_origin::RequestOrigin;

/// The whole API, with its layers. It is always ready.
pub(crate) type ApiService = BoxCloneSyncService<Request<Body>, Response, Infallible>;

/// The extension that marks a request of an [`InProcessClient`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct InProcessRequest;

/// The extension that marks a request to which the user's request rate limit does not apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateLimitExemption;

/// A transport that calls the API as one user.
#[derive(Clone, Debug)]
pub(crate) struct InProcessClient {
    api: Arc<ApiService>,
    origin: Arc<RequestOrigin>,
    /// The number of further requests that count towards the user's rate limit.
    limited_requests: u64,
}

impl InProcessClient {
    /// A client that acts as this user.
    pub(crate) fn client(api: Arc<ApiService>, user: User) -> kube::Client {
        Self::exempt_after(api, user, u64::MAX)
    }

    /// Like [`Self::client`], but only its first requests count towards the user's rate limit.
    pub(crate) fn exempt_after(
        api: Arc<ApiService>,
        user: User,
        limited_requests: u64,
    ) -> kube::Client {
        let transport = Self {
            api,
            origin: Arc::new(RequestOrigin::Local(user)),
            limited_requests,
        };
        kube::Client::new(transport, "default")
    }
}

impl Service<Request<kube::client::Body>> for InProcessClient {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<kube::client::Body>) -> Self::Future {
        request.extensions_mut().insert(InProcessRequest);
        if self.limited_requests == 0 {
            request.extensions_mut().insert(RateLimitExemption);
        }
        self.limited_requests = self.limited_requests.saturating_sub(1);
        request.extensions_mut().insert(Arc::clone(&self.origin));
        ApiService::clone(&self.api).call(request.map(Body::new))
    }
}
