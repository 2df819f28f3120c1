//! Serves discovery and OpenAPI documents, with content negotiation and ETags.

use std::collections::BTreeMap;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use serde::Deserialize;
use serde_json::json;
use stoa_objects::discovery;
use stoa_objects::discovery::extensions::ExtensionVersion;
use stoa_objects::status::StatusError;

use super::{aggregation, console};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, Caller};
use crate::edge::transport::negotiate::{self, Representation, ResponseKind, header_text};
use crate::edge::transport::response::{self, JSON};

/// The parameters of a path that names a version. The core group has no name.
#[derive(Debug, Deserialize)]
pub(crate) struct GroupVersionPath {
    #[serde(default)]
    group: String,
    version: String,
}

/// `GET /`.
pub(crate) async fn root(State(context): ApiState, method: Method, headers: HeaderMap) -> Response {
    if console::is_page_request(&method, &headers) {
        return console::redirect();
    }

    let registry = context.engine.registry();
    let mut paths = vec!["/api".to_owned(), "/apis".to_owned()];
    for (group, version) in discovery::group_versions(&registry) {
        paths.push(match group.as_str() {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        });
    }
    let fixed = [
        "/healthz",
        "/livez",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/stoa/v1/snapshot",
        "/version",
    ];
    paths.extend(fixed.map(String::from));
    response::value(200, &json!({ "paths": paths }))
}

/// `GET /api`.
pub(crate) async fn core_versions(
    State(context): ApiState,
    headers: HeaderMap,
) -> Result<Response, StatusError> {
    groups(&context, (true, &[]), &headers)
}

/// `GET /apis`.
pub(crate) async fn all_groups(
    State(context): ApiState,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, StatusError> {
    let extensions = aggregation::versions(&context, caller.user.as_ref()).await;
    groups(&context, (false, &extensions), &headers)
}

fn groups(
    context: &ApiContext,
    (core, extensions): (bool, &[ExtensionVersion]),
    headers: &HeaderMap,
) -> Result<Response, StatusError> {
    let accept = header_text(headers, header::ACCEPT);
    let (_, shape) = negotiate::accept(accept, ResponseKind::Discovery)?;
    let mut response = if shape == Representation::Discovery && !extensions.is_empty() {
        let mut document = discovery::aggregated(&context.engine.registry(), false);
        extensions
            .iter()
            .for_each(|it| it.add_to_aggregated(&mut document));
        response::bytes(
            200,
            discovery::AGGREGATED_MEDIA_TYPE,
            stoa_objects::order::to_json_line(&document),
        )
    } else if shape == Representation::Discovery {
        let documents = context.documents();
        let bytes = if core {
            documents.core.clone()
        } else {
            documents.groups.clone()
        };
        with_etag(
            discovery::AGGREGATED_MEDIA_TYPE,
            bytes,
            &documents.etag(),
            headers,
        )
    } else if core {
        response::value(200, &discovery::core_versions(&context.client_address()))
    } else {
        response::value(200, &group_list(context, extensions))
    };
    response
        .headers_mut()
        .insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

fn group_list(context: &ApiContext, extensions: &[ExtensionVersion]) -> serde_json::Value {
    let mut list = discovery::group_list(&context.engine.registry());
    extensions.iter().for_each(|it| it.add_to_list(&mut list));
    list
}

/// `GET /apis/GROUP`.
pub(crate) async fn group(
    State(context): ApiState,
    Path(name): Path<String>,
    Extension(caller): Extension<Caller>,
) -> Response {
    let extensions = aggregation::versions(&context, caller.user.as_ref()).await;
    let found = discovery::group(&group_list(&context, &extensions), &name);
    found.map_or_else(response::unknown_path, |value| response::value(200, &value))
}

/// `GET /api/v1`, `/apis/GROUP/VERSION`.
pub(crate) async fn resources(
    State(context): ApiState,
    Path(GroupVersionPath { group, version }): Path<GroupVersionPath>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, StatusError> {
    if let Some((server, user)) = context
        .engine
        .extension_server(&group, &version)
        .zip(caller.user)
    {
        let request = request.map(|_| Body::empty());
        return aggregation::forward(&context, &server, (&user, None), request).await;
    }
    let found = discovery::resources(&context.engine.registry(), &group, &version);
    Ok(found.map_or_else(response::unknown_path, |value| response::value(200, &value)))
}

/// `GET /openapi/v2`: the definitions, in JSON or in protobuf.
pub(crate) async fn openapi_v2(
    State(context): ApiState,
    headers: HeaderMap,
) -> Result<Response, StatusError> {
    /// Clients request a media type that contains `@`, which is invalid. They also accept this one,
    /// with a dot.
    const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    let accept = header_text(&headers, header::ACCEPT);
    let is_protobuf = accept.is_some_and(|accept| accept.contains("proto-openapi.spec.v2"));
    let documents = context.documents();
    let (media, document) = if is_protobuf {
        (PROTOBUF, documents.openapi_v2_protobuf.clone())
    } else {
        (JSON, documents.openapi_v2_json.clone())
    };
    let mut response = with_etag(media, document.await?, &documents.etag(), &headers);
    response
        .headers_mut()
        .insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// `GET /openapi/v3`.
pub(crate) async fn openapi_index(
    State(context): ApiState,
    headers: HeaderMap,
) -> Result<Response, StatusError> {
    let documents = context.documents();
    let all = documents.openapi_v3.clone().await?;
    let index = stoa_objects::openapi::index(&all).to_string();
    Ok(with_etag(JSON, index.into(), &documents.etag(), &headers))
}

/// `GET /openapi/v3/...?hash=H`. With the current hash the response is immutable; any other hash is
/// redirected to the current one.
pub(crate) async fn openapi(
    State(context): ApiState,
    Path(GroupVersionPath { group, version }): Path<GroupVersionPath>,
    Query(query): Query<BTreeMap<String, String>>,
) -> Result<Response, StatusError> {
    let path = match group.as_str() {
        "" => format!("api/{version}"),
        group => format!("apis/{group}/{version}"),
    };
    let documents = context.documents().openapi_v3.clone().await?;
    let Some(document) = documents.iter().find(|one| one.path == path) else {
        return Ok(response::unknown_path());
    };
    let hash = query.get("hash");
    if hash.is_some_and(|hash| *hash != document.hash) {
        let mut response = response::text(301, Body::empty());
        let url = format!("/openapi/v3/{path}?hash={}", document.hash);
        if let Ok(url) = HeaderValue::from_str(&url) {
            response.headers_mut().insert(header::LOCATION, url);
        }
        return Ok(response);
    }
    let mut response = response::bytes(200, JSON, document.text.clone());
    let etag = HeaderValue::from_str(&format!("\"{}\"", document.hash));
    if let Ok(etag) = etag {
        response.headers_mut().insert(header::ETAG, etag);
    }
    if hash.is_some() {
        let forever = HeaderValue::from_static("public, immutable, max-age=31536000");
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, forever);
    }
    Ok(response)
}

/// The bytes with an ETag, or 304 if the client already has them.
fn with_etag(media: &'static str, bytes: Bytes, tag: &str, headers: &HeaderMap) -> Response {
    let known = header_text(headers, header::IF_NONE_MATCH);
    let same = known.is_some_and(|known| known.split(',').any(|one| one.trim() == tag));
    let mut response = if same {
        response::bytes(304, media, Body::empty())
    } else {
        response::bytes(200, media, bytes)
    };
    if let Ok(tag) = HeaderValue::from_str(tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}
