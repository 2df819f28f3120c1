//! The extractors with which handlers get what the layers have found out, and their bodies.

use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::response::Response;
use http::header;
use http::request::Parts;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use stoa_manifests::codec;
use stoa_manifests::value_budget::BATCH_VALUES_MAX;
use stoa_objects::body::{self, BodyMediaType};
use stoa_objects::params::Params;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::User;

use super::audit::AuditRecord;
use super::auth::access_grant::{AccessGrant, Authentication};
use super::context::ApiContext;
use super::transport::negotiate::{self, header_text};
use super::transport::request_info::ResourcePath;
use super::transport::response;

/// The state that all handlers share.
pub(crate) type ApiState = State<Arc<ApiContext>>;

/// Who sends a request. Handlers of other paths than resources take it as an `Extension`.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The effective user; none for an anonymous client.
    pub(crate) user: Option<User>,
    pub(crate) authentication: Authentication,
    pub(crate) is_tls: bool,
}

/// A parsed and authorized resource request.
#[derive(Clone, Debug)]
pub(crate) struct RequestInfo {
    pub(crate) user: User,
    pub(crate) path: ResourcePath,
    pub(crate) params: Params,
    pub(crate) verb: &'static str,
    /// Used to re-authorize long-running requests.
    pub(crate) grant: AccessGrant,
    /// None if the server has no audit log.
    pub(crate) audit: Option<AuditRecord>,
}

/// A JSON body, read within the limits of the server and of the user's share.
///
/// A handler that must first check or record something takes `Result<JsonBody<T>, StatusError>`.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl RequestInfo {
    /// The 405 for this request's verb.
    pub(crate) fn not_allowed(&self) -> StatusError {
        let resource = GroupResource::new(&self.path.group, &self.path.resource);
        StatusError::method_not_allowed(&resource, self.verb)
    }

    /// The subresource; empty if the path has none.
    pub(crate) fn subresource(&self) -> &str {
        self.path.subresource.as_deref().unwrap_or_default()
    }

    /// Keeps the bodies of the request and of its response out of the audit log.
    pub(crate) fn omit_audited_bodies(&self) {
        if let Some(record) = &self.audit {
            record.omit_bodies();
        }
    }
}

impl<S: Sync> FromRequestParts<S> for RequestInfo {
    /// The path names no resource.
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        parts.extensions.remove().ok_or_else(response::unknown_path)
    }
}

impl<T: DeserializeOwned> FromRequest<Arc<ApiContext>> for JsonBody<T> {
    type Rejection = StatusError;

    async fn from_request(
        request: Request,
        context: &Arc<ApiContext>,
    ) -> Result<Self, StatusError> {
        let media = negotiate::body_media(header_text(request.headers(), header::CONTENT_TYPE))?;
        let limit = context.limits.body_bytes;
        let bytes = context.body_reader.read(request.into_body(), limit).await?;
        if media != BodyMediaType::Json {
            return Err(StatusError::unsupported_media(&["application/json"]));
        }

        body::check_values(&bytes, BATCH_VALUES_MAX)?;
        let wrong =
            |error| StatusError::bad_request(format!("cannot parse the request body: {error}"));
        codec::from_slice(&bytes).map(Self).map_err(wrong)
    }
}
