//! Serves discovery and OpenAPI documents, with content negotiation and ETags.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use objects::discovery;
use objects::status::StatusError;
use serde_json::json;

use crate::edge::context::ApiContext;
use crate::edge::transport::negotiate::{self, Representation, ResponseKind};
use crate::edge::transport::response::{self, JSON};

/// `GET /`.
pub(crate) fn root(context: &ApiContext) -> Response {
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

/// `GET /api`, and `/apis` when `core` is false.
pub(crate) fn groups(
    context: &ApiContext,
    core: bool,
    headers: &HeaderMap,
) -> Result<Response, StatusError> {
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    let (_, shape) = negotiate::accept(accept, ResponseKind::Discovery)?;
    let mut response = if shape == Representation::Discovery {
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
        response::value(200, &discovery::core_versions(&context.address))
    } else {
        response::value(200, &discovery::group_list(&context.engine.registry()))
    };
    response
        .headers_mut()
        .insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// `GET /apis/GROUP`.
pub(crate) fn group(context: &ApiContext, name: &str) -> Response {
    let found = discovery::group(&context.engine.registry(), name);
    found.map_or_else(response::unknown_path, |value| response::value(200, &value))
}

/// `GET /api/v1`, `/apis/GROUP/VERSION`.
pub(crate) fn resources(context: &ApiContext, group: &str, version: &str) -> Response {
    let found = discovery::resources(&context.engine.registry(), group, version);
    found.map_or_else(response::unknown_path, |value| response::value(200, &value))
}

/// `GET /openapi/v2`: the definitions in JSON, or an empty document in protobuf. kubectl reads the
/// latter for kinds that version 3 does not contain, and without it would not say "no matches for
/// kind".
pub(crate) fn openapi_v2(context: &ApiContext, headers: &HeaderMap) -> Response {
    /// Clients request a media type that contains `@`, which is invalid. They also accept this one,
    /// with a dot.
    const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    /// Fields of `openapi.v2.Document`: 1 `swagger` "2.0", 2 `info` (1 `title`, 2 `version`), and
    /// an empty 8 `paths`, each as tag, length and bytes.
    const DOCUMENT: &[u8] = b"\x0a\x032.0\x12\x0a\x0a\x04Stoa\x12\x02v1\x42\x00";
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("proto-openapi.spec.v2")) {
        return response::bytes(200, PROTOBUF, DOCUMENT);
    }
    let documents = context.documents();
    let build = || {
        objects::openapi::v2_document(&context.engine.registry())
            .to_string()
            .into()
    };
    let text = documents.openapi_v2.get_or_init(build).clone();
    with_etag(JSON, text, &documents.etag(), headers)
}

/// `GET /openapi/v3`.
pub(crate) fn openapi_index(context: &ApiContext, headers: &HeaderMap) -> Response {
    let documents = context.documents();
    with_etag(
        JSON,
        objects::openapi::index(documents.openapi())
            .to_string()
            .into(),
        &documents.etag(),
        headers,
    )
}

/// `GET /openapi/v3/...?hash=H`. With the current hash the response is immutable; any other hash is
/// redirected to the current one.
pub(crate) fn openapi(context: &ApiContext, group: &str, version: &str, query: &str) -> Response {
    let path = match group {
        "" => format!("api/{version}"),
        group => format!("apis/{group}/{version}"),
    };
    let documents = context.documents();
    let Some(document) = documents.openapi().iter().find(|one| one.path == path) else {
        return response::unknown_path();
    };
    let hash = query.split('&').find_map(|pair| pair.strip_prefix("hash="));
    if hash.is_some_and(|hash| hash != document.hash) {
        let mut response = response::text(301, Body::empty());
        let url = format!("/openapi/v3/{path}?hash={}", document.hash);
        if let Ok(url) = HeaderValue::from_str(&url) {
            response.headers_mut().insert(header::LOCATION, url);
        }
        return response;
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
    response
}

/// The bytes with an ETag, or 304 if the client already has them.
fn with_etag(media: &'static str, bytes: Bytes, tag: &str, headers: &HeaderMap) -> Response {
    let known = headers
        .get(header::IF_NONE_MATCH)
        .and_then(|value| value.to_str().ok());
    let same = known.is_some_and(|known| known.split(',').any(|one| one.trim() == tag));
    let mut response = match same {
        true => response::bytes(304, media, Body::empty()),
        false => response::bytes(200, media, bytes),
    };
    if let Ok(tag) = HeaderValue::from_str(tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}
