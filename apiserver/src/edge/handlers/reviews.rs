//! Handles review resources, which are never stored: access reviews, TokenReview and
//! SelfSubjectReview.
//!
//! The body of a POST to a row of `TABLE` is decoded as the row's kind and validated against its
//! schema. The row's handler returns the `status`, and the client gets its own object back with
//! that status and 201. To add a kind, write a descriptor whose only verb is `create` in
//! `apiserver/objects/src/registry/builtin/review.rs`, which also adds discovery and OpenAPI, and
//! add a row here. A row for a subresource (`serviceaccounts/token`) names the kind of its body.
//! The request has already been authorized, like every resource request.

use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header;
use serde_json::Value;
use stoa_objects::body::{self, RawBody};
use stoa_objects::metadata;
use stoa_objects::object::ResponseObject;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::registry::builtin::review::{AUTHENTICATION_GROUP, AUTHORIZATION_GROUP};
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_registry::verbs::validation;

use crate::call::EngineReply;
use crate::edge::auth::token_auth;
use crate::edge::context::ApiContext;
use crate::edge::extract::RequestInfo;
use crate::edge::transport::negotiate::{self, ResponseKind, header_text};
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response::{self, ResponseFormat};
use crate::review;

/// A decoded review request.
#[derive(Debug)]
pub(crate) struct ReviewRequest<'a> {
    pub(crate) context: &'a ApiContext,
    /// The user.
    pub(crate) user: &'a User,
    /// The review's resource.
    pub(crate) resource: &'a ResourceDescriptor,
    /// The object: decoded, pruned, with defaults, and valid by its schema. Its namespace is
    /// that of the URL.
    pub(crate) object: &'a Value,
}

type ReviewHandler = for<'a> fn(&'a ReviewRequest<'a>) -> BoxFuture<'a, Result<Value, StatusError>>;

/// The route of one kind of review.
#[derive(Debug)]
pub(crate) struct ReviewRoute {
    group: &'static str,
    resource: &'static str,
    /// Empty if the review is a top-level resource.
    subresource: &'static str,
    /// The kind of the body; none: the resource's own.
    kind: Option<fn() -> &'static ResourceDescriptor>,
    handler: ReviewHandler,
}

const TABLE: [ReviewRoute; 6] = [
    route("localsubjectaccessreviews", |review| {
        access(review, review::local_access)
    }),
    route("selfsubjectaccessreviews", |review| {
        access(review, review::self_access)
    }),
    route("selfsubjectrulesreviews", |review| {
        access(review, review::self_rules)
    }),
    route("subjectaccessreviews", |review| {
        access(review, review::access)
    }),
    ReviewRoute {
        group: AUTHENTICATION_GROUP,
        ..route("selfsubjectreviews", |review| {
            std::future::ready(Ok(token_auth::self_review(review.user))).boxed()
        })
    },
    ReviewRoute {
        group: AUTHENTICATION_GROUP,
        ..route("tokenreviews", |review| {
            token_auth::review(&review.context.authenticator, review.object).boxed()
        })
    },
];

const fn route(resource: &'static str, handler: ReviewHandler) -> ReviewRoute {
    ReviewRoute {
        group: AUTHORIZATION_GROUP,
        resource,
        subresource: "",
        kind: None,
        handler,
    }
}

fn access<'a>(
    review: &'a ReviewRequest<'a>,
    evaluate: fn(&review::AccessReview<'_>) -> Result<Value, StatusError>,
) -> BoxFuture<'a, Result<Value, StatusError>> {
    let access_review = review::AccessReview {
        authorizer: &review.context.engine.authorizer(),
        user: review.user,
        resource: review.resource,
        object: review.object,
    };
    std::future::ready(evaluate(&access_review)).boxed()
}

/// Returns the route for a path, if there is one.
pub(crate) fn find(verb: &str, path: &ResourcePath) -> Option<&'static ReviewRoute> {
    let subresource = path.subresource.as_deref().unwrap_or_default();
    let fits = |row: &&ReviewRoute| {
        row.resource == path.resource && row.group == path.group && row.subresource == subresource
    };
    (verb == "create").then(|| TABLE.iter().find(fits))?
}

/// Handles a review request.
pub(crate) async fn handle(
    context: &ApiContext,
    info: &RequestInfo,
    resource: &ResourceDescriptor,
    row: &ReviewRoute,
    request: Request,
) -> Result<Response, StatusError> {
    let resource = row.kind.map_or(resource, |kind| kind());
    let accept = header_text(request.headers(), header::ACCEPT);
    let (encoding, representation) = negotiate::accept(accept, ResponseKind::Plain)?;
    let (mut object, warnings) = decode_review(context, info, resource, request).await?;
    let review = ReviewRequest {
        context,
        user: &info.user,
        resource,
        object: &object,
    };
    object["status"] = (row.handler)(&review).await?;
    let reply = EngineReply::Object {
        code: 201,
        object: ResponseObject::Value(object),
        warnings,
    };
    let format = ResponseFormat {
        resource,
        params: &info.params,
        encoding,
        representation,
    };
    response::reply(reply, format)
}

async fn decode_review(
    context: &ApiContext,
    info: &RequestInfo,
    resource: &ResourceDescriptor,
    request: Request,
) -> Result<(Value, Vec<String>), StatusError> {
    let media = negotiate::typed_media(header_text(request.headers(), header::CONTENT_TYPE))?;
    let limit = context.limits.body_bytes;
    let bytes = context.body_reader.read(request.into_body(), limit).await?;
    let input = body::parse(&RawBody { bytes, media })?;
    let (mut object, warnings) = validation::decode(resource, input, info.params.field_validation)?;
    set_namespace(info.path.namespace.as_deref(), &mut object)?;
    if let Some(map) = object.as_object_mut() {
        map.remove("status");
    }
    validation::check_review(resource, &object)?;
    Ok((object, warnings))
}

fn set_namespace(namespace: Option<&str>, object: &mut Value) -> Result<(), StatusError> {
    const TEXT: &str =
        "the namespace of the provided object does not match the namespace sent on the request";
    let own = metadata::text(object, "namespace");
    match namespace {
        Some(namespace) if own.is_empty() => {
            metadata::map_mut(object).insert("namespace".into(), namespace.into());
        }
        Some(namespace) if own != namespace => return Err(StatusError::bad_request(TEXT)),
        Some(_) | None => {}
    }
    Ok(())
}
