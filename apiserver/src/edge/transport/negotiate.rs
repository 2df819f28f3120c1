//! Content negotiation: `Accept` and `Content-Type`.

use http::{HeaderMap, HeaderName};
use stoa_objects::body::BodyMediaType;
use stoa_objects::status::StatusError;
use stoa_objects::strategic::three_way;

/// The encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NegotiatedEncoding {
    Json,
    Yaml,
}

/// The representation of the objects in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Representation {
    /// The objects themselves.
    Full,
    /// Rows and columns.
    Table,
    /// The same as `meta.k8s.io/v1beta1`, which older clients request.
    BetaTable,
    /// Metadata only.
    Partial,
    /// Aggregated discovery.
    Discovery,
}

/// The kind of response. Each supports only some representations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    /// One object.
    Object,
    /// A list of objects.
    List,
    /// A stream of objects.
    Watch,
    /// `/api` and `/apis`.
    Discovery,
    /// A value without object metadata.
    Plain,
}

const ACCEPTED: &[&str] = &["application/json", "application/yaml"];

struct AcceptClause<'a> {
    media: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    /// In thousandths.
    quality: u32,
}

/// Returns the client's most preferred format that this server supports.
///
/// # Errors
/// 406 if there is none.
pub(crate) fn accept(
    header: Option<&str>,
    kind: ResponseKind,
) -> Result<(NegotiatedEncoding, Representation), StatusError> {
    let header = header.map(str::trim).filter(|header| !header.is_empty());
    let Some(header) = header else {
        return Ok((NegotiatedEncoding::Json, Representation::Full));
    };
    let mut clauses: Vec<AcceptClause<'_>> = header.split(',').map(parse_clause).collect();
    clauses.sort_by_key(|clause| std::cmp::Reverse(clause.quality));
    let mut usable = clauses.iter().filter(|clause| clause.quality > 0);
    usable
        .find_map(|clause| Some((encoding(clause.media)?, representation(clause, kind)?)))
        .ok_or_else(|| StatusError::not_acceptable(ACCEPTED))
}

fn parse_clause(text: &str) -> AcceptClause<'_> {
    let mut parts = text.split(';').map(str::trim);
    let media = parts.next().unwrap_or_default();
    let parameters: Vec<_> = parts.filter_map(|part| part.split_once('=')).collect();
    let quality = parameters.iter().find(|(key, _)| *key == "q");
    let quality = quality
        .and_then(|(_, value)| value.parse::<f32>().ok())
        .unwrap_or(1.0);
    AcceptClause {
        media,
        parameters,
        quality: (quality.clamp(0.0, 1.0) * 1000.0) as u32,
    }
}

fn encoding(media: &str) -> Option<NegotiatedEncoding> {
    match media.to_ascii_lowercase().as_str() {
        "*/*" | "application/*" | "application/json" => Some(NegotiatedEncoding::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" => Some(NegotiatedEncoding::Yaml),
        _ => None,
    }
}

fn representation(clause: &AcceptClause<'_>, kind: ResponseKind) -> Option<Representation> {
    let parameter = |key: &str| {
        clause
            .parameters
            .iter()
            .find_map(|(own, value)| (*own == key).then_some(*value))
    };
    let as_ = parameter("as");
    let group = parameter("g");
    let version = parameter("v");
    let meta = group == Some("meta.k8s.io") && version == Some("v1");
    let discovery = group == Some("apidiscovery.k8s.io") && version == Some("v2");
    match (as_, kind) {
        (None, _) => Some(Representation::Full),
        (Some("Table"), ResponseKind::Object | ResponseKind::List | ResponseKind::Watch)
            if meta =>
        {
            Some(Representation::Table)
        }
        (Some("Table"), ResponseKind::Object | ResponseKind::List)
            if group == Some("meta.k8s.io") && version == Some("v1beta1") =>
        {
            Some(Representation::BetaTable)
        }
        (Some("PartialObjectMetadata"), ResponseKind::Object | ResponseKind::Watch) if meta => {
            Some(Representation::Partial)
        }
        (Some("PartialObjectMetadataList"), ResponseKind::List | ResponseKind::Watch) if meta => {
            Some(Representation::Partial)
        }
        (Some("APIGroupDiscoveryList"), ResponseKind::Discovery) if discovery => {
            Some(Representation::Discovery)
        }
        (Some(_), _) => None,
    }
}

/// The format of a POST, PUT or DELETE body. Without a header it is JSON, because several clients
/// send none.
///
/// # Errors
/// 415 for anything but JSON and YAML.
pub(crate) fn body_media(header: Option<&str>) -> Result<BodyMediaType, StatusError> {
    match media_type(header).as_str() {
        "" | "application/json" | "*/*" => Ok(BodyMediaType::Json),
        "application/yaml" | "application/x-yaml" | "text/yaml" => Ok(BodyMediaType::Yaml),
        _ => Err(StatusError::unsupported_media(ACCEPTED)),
    }
}

/// The format of a body that may also be protobuf.
///
/// # Errors
/// 415 for anything but JSON, YAML and protobuf.
pub(crate) fn typed_media(header: Option<&str>) -> Result<BodyMediaType, StatusError> {
    match media_type(header).as_str() {
        "application/vnd.kubernetes.protobuf" => Ok(BodyMediaType::Protobuf),
        _ => body_media(header),
    }
}

/// The format of a patch.
///
/// # Errors
/// 415, listing the `accepted` types, if the media type is not a patch type.
pub(crate) fn patch_media(
    header: Option<&str>,
    accepted: &[&str],
) -> Result<BodyMediaType, StatusError> {
    match media_type(header).as_str() {
        "application/json-patch+json" => Ok(BodyMediaType::JsonPatch),
        "application/merge-patch+json" => Ok(BodyMediaType::MergePatch),
        "application/strategic-merge-patch+json" => Ok(BodyMediaType::StrategicMerge),
        three_way::MEDIA_TYPE => Ok(BodyMediaType::ThreeWayMerge),
        "application/apply-patch+yaml" | "application/apply-patch+json" => Ok(BodyMediaType::Apply),
        _ => Err(StatusError::unsupported_media(accepted)),
    }
}

fn media_type(header: Option<&str>) -> String {
    let media = header
        .unwrap_or_default()
        .split(';')
        .next()
        .unwrap_or_default();
    media.trim().to_ascii_lowercase()
}

/// True if the client accepts gzip and does not rank it lower.
pub(crate) fn accepts_gzip(accept_encoding: Option<&str>) -> bool {
    let offers = accept_encoding.unwrap_or_default().split(',');
    let mut gzip = offers.filter_map(|offer| {
        let mut words = offer.split(';').map(str::trim);
        let named = words.next()?.eq_ignore_ascii_case("gzip");
        named.then(|| !words.any(|word| matches!(word, "q=0" | "q=0.0" | "q=0.00" | "q=0.000")))
    });
    gzip.next().unwrap_or(false)
}

/// Returns a header's value, if it is ASCII.
pub(crate) fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header() {
        use ResponseKind::{Discovery, List, Object, Plain, Watch};
        const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
        const PARTIAL: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        const V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        let json = |representation| Some((NegotiatedEncoding::Json, representation));
        for (header, kind, expected) in [
            ("", Object, json(Representation::Full)),
            ("*/*", List, json(Representation::Full)),
            (
                "application/yaml",
                Object,
                Some((NegotiatedEncoding::Yaml, Representation::Full)),
            ),
            (TABLE, List, json(Representation::Table)),
            (TABLE, Plain, json(Representation::Full)),
            ("application/json;as=Table;v=v1;g=meta.k8s.io", Plain, None),
            (
                "application/json;as=Table;v=v1beta1;g=meta.k8s.io",
                List,
                json(Representation::BetaTable),
            ),
            (PARTIAL, Object, json(Representation::Partial)),
            (PARTIAL, List, None),
            (PARTIAL, Watch, json(Representation::Partial)),
            (V2, Discovery, json(Representation::Discovery)),
            (
                "application/vnd.kubernetes.protobuf,application/json",
                Object,
                json(Representation::Full),
            ),
            ("application/vnd.kubernetes.protobuf", Object, None),
            (
                "text/html;q=0.9, application/json;q=0.1",
                Object,
                json(Representation::Full),
            ),
            ("application/json;q=0", Object, None),
            (
                "application/yaml;q=0.5,application/json",
                Object,
                json(Representation::Full),
            ),
        ] {
            assert_eq!(
                accept(Some(header), kind).ok(),
                expected,
                "{header} {kind:?}"
            );
        }
    }

    #[test]
    fn bodies() {
        assert_eq!(body_media(None), Ok(BodyMediaType::Json));
        assert_eq!(
            body_media(Some("application/json; charset=utf-8")),
            Ok(BodyMediaType::Json)
        );
        assert_eq!(
            body_media(Some("Application/YAML")),
            Ok(BodyMediaType::Yaml)
        );
        assert_eq!(body_media(Some("text/plain")).unwrap_err().code(), 415);
        const PROTOBUF: Option<&str> = Some("application/vnd.kubernetes.protobuf");
        assert_eq!(body_media(PROTOBUF).unwrap_err().code(), 415);
        assert_eq!(typed_media(PROTOBUF), Ok(BodyMediaType::Protobuf));
        assert_eq!(
            typed_media(Some("application/yaml")),
            Ok(BodyMediaType::Yaml)
        );
        assert_eq!(
            patch_media(Some("application/merge-patch+json"), &[]),
            Ok(BodyMediaType::MergePatch)
        );
        assert_eq!(
            patch_media(Some("application/json"), &["x"])
                .unwrap_err()
                .code(),
            415
        );
    }

    #[test]
    fn gzip_is_used_only_when_accepted() {
        for (header, taken) in [
            (None, false),
            (Some("identity"), false),
            (Some("gzip"), true),
            (Some("deflate, GZIP;q=0.5"), true),
            (Some("gzip;q=0"), false),
        ] {
            assert_eq!(accepts_gzip(header), taken, "{header:?}");
        }
    }
}
