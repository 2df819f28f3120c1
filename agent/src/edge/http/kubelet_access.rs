//! The kubelet's read-only pages, for monitoring systems that connect to the agent with a bearer token. The
//! agent sends that token to a server, which checks the permission as Kubernetes does for a kubelet.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use stoa_manifests::wire::{KUBELET_PAGES, PODS_PAGE};
use tower::ServiceExt;

use super::AgentRouters;

const REVIEW_PATH: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

struct KubeletAccess {
    pages: Router,
    client: kube::Client,
    node: String,
}

/// Returns `servers` for the servers, and the kubelet's pages among them for other clients.
pub(crate) fn routers(servers: Router, client: &kube::Client, node: &str) -> AgentRouters {
    let access = KubeletAccess {
        pages: servers.clone(),
        client: client.clone(),
        node: node.to_owned(),
    };
    AgentRouters {
        servers,
        others: Router::new().fallback(handle).with_state(Arc::new(access)),
    }
}

async fn handle(State(access): State<Arc<KubeletAccess>>, request: Request) -> Response {
    let page = if request.method() == Method::GET {
        KUBELET_PAGES
            .into_iter()
            .find(|(path, _)| *path == request.uri().path())
    } else {
        None
    };
    let Some((path, subresource)) = page else {
        return (
            StatusCode::FORBIDDEN,
            "only the cluster's servers may call the agent API\n",
        )
            .into_response();
    };
    // Without the header, the servers would go by the agent's own certificate.
    let token = request.headers().get(header::AUTHORIZATION);
    let Some(token) = token.filter(|it| it.as_bytes().starts_with(b"Bearer ")) else {
        return (StatusCode::UNAUTHORIZED, "this page needs a bearer token\n").into_response();
    };
    let served = match path {
        PODS_PAGE => access.pods(token).await,
        _ => access.page(token, (path, subresource)).await,
    };
    served.unwrap_or_else(|error| failure(&error).into_response())
}

/// Returns the status and the body for a request that the servers have refused or not answered.
fn failure(error: &kube::Error) -> (StatusCode, String) {
    let (code, cause) = if let kube::Error::Api(status) = error {
        (status.code, status.message.clone())
    } else {
        (503, stoa_client::error_chain(error))
    };
    let code = StatusCode::from_u16(code).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    if code != StatusCode::SERVICE_UNAVAILABLE {
        return (code, format!("{cause}\n"));
    }
    let text = format!(
        "this page needs a server to check the bearer token, and none is available to the agent: {cause}\n"
    );
    (code, text)
}

impl KubeletAccess {
    async fn allows(&self, token: &HeaderValue, subresource: &str) -> kube::Result<bool> {
        let attributes = ResourceAttributes {
            verb: Some("get".to_owned()),
            resource: Some("nodes".to_owned()),
            subresource: Some(subresource.to_owned()),
            name: Some(self.node.clone()),
            ..ResourceAttributes::default()
        };
        let spec = SelfSubjectAccessReviewSpec {
            resource_attributes: Some(attributes),
            ..Default::default()
        };
        let review = SelfSubjectAccessReview {
            spec,
            ..Default::default()
        };
        let body = serde_json::to_vec(&review).map_err(kube::Error::SerdeError)?;
        let text = self.send(Method::POST, REVIEW_PATH, token, body).await?;
        let review = stoa_manifests::codec::from_str::<SelfSubjectAccessReview>(&text).ok();
        Ok(review.and_then(|it| it.status).is_some_and(|it| it.allowed))
    }

    async fn page(
        &self,
        token: &HeaderValue,
        (path, subresource): (&str, &str),
    ) -> kube::Result<Response> {
        let is_allowed = self.allows(token, subresource).await?
            || path == "/healthz" && self.allows(token, "healthz").await?;
        if !is_allowed {
            let text = format!("this page needs the permission to get nodes/{subresource}\n");
            return Ok((StatusCode::FORBIDDEN, text).into_response());
        }
        let request = http::Request::get(path)
            .body(Body::empty())
            .map_err(kube::Error::HttpError)?;
        Ok(self.pages.clone().oneshot(request).await.into_response())
    }

    /// Only the servers have the Pods.
    async fn pods(&self, token: &HeaderValue) -> kube::Result<Response> {
        let path = format!("/api/v1/nodes/{}/proxy{PODS_PAGE}", self.node);
        let list = self.send(Method::GET, &path, token, Vec::new()).await?;
        Ok(([(header::CONTENT_TYPE, "application/json")], list).into_response())
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        token: &HeaderValue,
        body: Vec<u8>,
    ) -> kube::Result<String> {
        let request = http::Request::builder().method(method).uri(path);
        let request = request
            .header(header::AUTHORIZATION, token)
            .header(header::CONTENT_TYPE, "application/json");
        self.client
            .request_text(request.body(body).map_err(kube::Error::HttpError)?)
            .await
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_503_says_that_no_server_is_available() {
        let error = kube::Error::Service(Box::new(io::Error::other("connection refused")));
        let (code, text) = failure(&error);
        assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
        for part in ["needs a server", "connection refused"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
