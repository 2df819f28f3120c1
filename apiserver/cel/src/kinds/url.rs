//! The URL type, such as `url("https://a:1/b?c=d")`. Accepts absolute URIs and absolute paths.

use stoa_manifests::url;

/// A URL and its parsed components.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CelUrl {
    pub(crate) text: String,
    pub(crate) parts: url::GoUrl,
}

impl CelUrl {
    /// Parses a URL twice, as Kubernetes does: first as a request URI, then with its fragment.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parts = url::validate_request_uri(text).and_then(|()| url::GoUrl::parse(text));
        let parts = parts.map_err(|problem| {
            format!("URL parse error during conversion from string: {problem}")
        })?;
        let text = text.to_owned();
        Ok(Self { text, parts })
    }

    pub(crate) fn is_valid(text: &str) -> bool {
        url::validate_request_uri(text).is_ok()
    }
}
