//! Encodes replies and failures as HTTP responses.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::order;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use super::negotiate::{NegotiatedEncoding, Representation};
use crate::call::EngineReply;
use crate::flow_control::current;
use crate::table::{self, IncludeObject};
use crate::{ambient, render};

pub(crate) const JSON: &str = "application/json";

pub(super) const YAML: &str = "application/yaml";

/// Builds a response from bytes of the given media type.
pub(crate) fn bytes(code: u16, media: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() =
        StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

/// Builds a JSON response from a value that is not a stored object.
pub(crate) fn value(code: u16, value: &Value) -> Response {
    bytes(
        code,
        JSON,
        current::charge_response(order::to_json_line(value)),
    )
}

/// Plain text. It may be a task's output, which a browser must not run as a page or a script.
pub(crate) fn text(code: u16, text: impl Into<Body>) -> Response {
    let mut response = bytes(code, "text/plain; charset=utf-8", text);
    response.headers_mut().extend([
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
        (
            header::CONTENT_SECURITY_POLICY,
            HeaderValue::from_static("sandbox"),
        ),
    ]);
    response
}

/// Marks a response that contains a secret, so that neither a cache nor the audit log keeps it.
pub(crate) fn confidential(mut response: Response) -> Response {
    let no_store = HeaderValue::from_static("no-store");
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, no_store);
    response.extensions_mut().insert(ConfidentialMarker);
    response
}

pub(crate) fn is_confidential(response: &Response) -> bool {
    response.extensions().get::<ConfidentialMarker>().is_some()
}

#[derive(Clone)]
struct ConfidentialMarker;

/// The response for an unknown path. As in Kubernetes, it is plain text, not a Status.
pub(crate) fn unknown_path() -> Response {
    text(404, "404 page not found\n")
}

/// The negotiated format of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseFormat<'a> {
    pub(crate) resource: &'a ResourceDescriptor,
    pub(crate) params: &'a Params,
    pub(crate) encoding: NegotiatedEncoding,
    pub(crate) representation: Representation,
}

/// Encodes the engine's reply in the format that the client requested.
pub(crate) fn reply(
    reply: EngineReply,
    format: ResponseFormat<'_>,
) -> Result<Response, StatusError> {
    let ResponseFormat {
        resource,
        params,
        representation,
        ..
    } = format;
    let include = IncludeObject::from_param(&params.include_object);
    let (code, json, warnings) = match (reply, representation) {
        (
            EngineReply::Object {
                code,
                object,
                warnings,
            },
            Representation::Table | Representation::BetaTable,
        ) => {
            let mut table =
                table::single(resource, object.to_value(), include, true, ambient::now());
            if representation == Representation::BetaTable {
                table["apiVersion"] = "meta.k8s.io/v1beta1".into();
            }
            (code, order::to_json_line(&table), warnings)
        }
        (
            EngineReply::Object {
                code,
                object,
                warnings,
            },
            Representation::Partial,
        ) => (code, render::partial(&object), warnings),
        (
            EngineReply::Object {
                code,
                object,
                warnings,
            },
            Representation::Full | Representation::Discovery,
        ) => (code, render::object(resource, &object), warnings),
        (EngineReply::List(_), _) => {
            return Err(StatusError::internal("a list needs a read scope"));
        }
        (EngineReply::Status { code, status }, _) => {
            (code, order::to_json_line(&status), Vec::new())
        }
        (
            EngineReply::Encoded {
                code,
                json,
                warnings,
            },
            _,
        ) => (code, json, warnings),
    };
    let mut response = encoded(code, json, format)?;
    add_warnings(&mut response, warnings.iter().chain(&resource.deprecation));
    Ok(response)
}

pub(super) fn encoded(
    code: u16,
    json: Bytes,
    format: ResponseFormat<'_>,
) -> Result<Response, StatusError> {
    let (media, body) = match format.encoding {
        NegotiatedEncoding::Json if format.params.pretty => (JSON, order::indented(&json).into()),
        NegotiatedEncoding::Json => (JSON, json),
        NegotiatedEncoding::Yaml => {
            let value: Value = codec::from_slice(&json).map_err(StatusError::internal)?;
            (YAML, stoa_manifests::decode::to_yaml(&value).into())
        }
    };
    Ok(bytes(code, media, current::charge_response(body)))
}

/// Adds `Warning` headers. Their number is limited, because clients limit the size of headers.
pub(crate) fn add_warnings<'a>(
    response: &mut Response,
    warnings: impl Iterator<Item = &'a String>,
) {
    const WARNINGS_MAX: usize = 32;
    for warning in warnings.take(WARNINGS_MAX) {
        if let Ok(value) = HeaderValue::from_str(&warning_text(warning)) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

/// RFC 7234 §5.5: code, agent, quoted text. Characters that a header cannot contain become question
/// marks.
fn warning_text(warning: &str) -> String {
    let quoted = warning.chars().flat_map(|c| match c {
        '"' | '\\' => ['\\', c].into_iter().take(2),
        ' '..='~' => [c, ' '].into_iter().take(1),
        _ => ['?', ' '].into_iter().take(1),
    });
    let quoted: String = quoted.take(1024).collect();
    format!("299 - \"{quoted}\"")
}

/// Builds a response from an object that is not a resource. It is always JSON.
pub(crate) fn object(code: u16, object: &impl serde::Serialize) -> Result<Response, StatusError> {
    let text = serde_json::to_string(object).map_err(StatusError::internal)?;
    Ok(bytes(
        code,
        JSON,
        current::charge_response((text + "\n").into()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_header_safe() {
        for (warning, header) in [
            (
                "unknown field \"spec.x\"",
                "299 - \"unknown field \\\"spec.x\\\"\"",
            ),
            ("é\nb", "299 - \"??b\""),
        ] {
            assert_eq!(warning_text(warning), header);
            assert!(HeaderValue::from_str(header).is_ok());
        }
    }
}
