//! Passes the requests of one connection to the API.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use tower::Service;

use super::request_origin::RequestOrigin;
use crate::edge::pipeline::ApiHandler;

/// The origin of a connection's requests, and the API that handles them.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionHandler {
    pub(crate) api: ApiHandler,
    pub(crate) origin: Arc<RequestOrigin>,
}

impl ConnectionHandler {
    pub(crate) fn handle(&self, mut request: Request) -> impl Future<Output = Response> + use<> {
        request.extensions_mut().insert(Arc::clone(&self.origin));
        let response = self.api.clone().call(request);
        response.map(|Ok(response)| response)
    }
}
