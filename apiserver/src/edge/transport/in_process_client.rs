//! An in-process Kubernetes client. Its requests go straight to the API handler, without a socket
//! or TLS.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Request;
use stoa_objects::user::User;
use tower::Service;

use crate::edge::pipeline::{ApiHandler, RequestOrigin};

/// The extension that marks a request of an [`InProcessClient`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct InProcessRequest;

/// The extension that marks a request to which the user's request rate limit does not apply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateLimitExemption;

/// A transport that calls the API handler as one user.
#[derive(Clone, Debug)]
pub(crate) struct InProcessClient {
    api: ApiHandler,
    origin: Arc<RequestOrigin>,
    /// The number of further requests that count towards the user's rate limit.
    limited_requests: u64,
}

impl InProcessClient {
    /// A client that acts as this user.
    pub(crate) fn client(api: ApiHandler, user: User) -> kube::Client {
        Self::exempt_after(api, user, u64::MAX)
    }

    /// Like [`Self::client`], but only its first requests count towards the user's rate limit.
    pub(crate) fn exempt_after(api: ApiHandler, user: User, limited_requests: u64) -> kube::Client {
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
        let api = self.api.clone();
        let response = api.handle(Arc::clone(&self.origin), request.map(Body::new));
        Box::pin(response.map(Ok))
    }
}
