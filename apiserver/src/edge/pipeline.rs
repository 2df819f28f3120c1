//! The API as one tower service: the layers that every request passes, around the router.

mod authenticate;
mod fairness;
mod observe;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::{OriginalUri, Request};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use futures::future::BoxFuture;
use http::Uri;
use rustls_pki_types::CertificateDer;
use stoa_objects::user::User;
use tower::{Service, ServiceBuilder};

use super::context::ApiContext;
use super::routes;
use super::transport::in_process_client::{ApiService, InProcessClient};
use super::transport::request_info::{self, UNROUTABLE};
use crate::ambient;
use crate::pki::CertIdentity;

/// The API. Each request needs the extension `Arc<RequestOrigin>`. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct ApiHandler {
    context: Arc<ApiContext>,
    service: Arc<ApiService>,
}

impl ApiHandler {
    /// Builds the layers, in the order in which a request meets them.
    ///
    /// Authorisation follows as a layer of each route, because the route says which permission it
    /// needs. Admission belongs to the verb, because it sees the object that the verb has planned.
    pub(crate) fn new(context: Arc<ApiContext>) -> Self {
        let state = || Arc::clone(&context);
        let service = ServiceBuilder::new()
            .layer(from_fn_with_state(state(), observe::layer))
            .layer(from_fn_with_state(state(), authenticate::layer))
            .layer(from_fn_with_state(state(), fairness::layer))
            .map_request(with_canonical_path)
            .service(routes::router(&context));

        let service = Arc::new(ApiService::new(service));
        context.api.get_or_init(|| Arc::downgrade(&service));
        Self { context, service }
    }

    pub(crate) fn context(&self) -> &ApiContext {
        &self.context
    }

    /// Returns a client inside the process that acts as this user.
    pub(crate) fn client(&self, user: User) -> kube::Client {
        InProcessClient::client(Arc::clone(&self.service), user)
    }

    /// Extracts the identity from a new connection's certificate chain.
    pub(crate) fn certificate_identity(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Option<CertIdentity> {
        self.context.cas.identify(chain, ambient::now_s())
    }
}

impl Service<Request> for ApiHandler {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        ApiService::clone(&self.service).call(request)
    }
}

/// Only the router sees this path. The route's layer restores the client's.
fn with_canonical_path(mut request: Request) -> Request {
    let path = request_info::canonical(request.uri().path());
    if path != request.uri().path() {
        let uri = Uri::try_from(&*path).unwrap_or_else(|_too_long| Uri::from_static(UNROUTABLE));
        let original = std::mem::replace(request.uri_mut(), uri);
        request.extensions_mut().insert(OriginalUri(original));
    }
    request
}
