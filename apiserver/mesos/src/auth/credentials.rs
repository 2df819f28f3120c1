//! Parses the `Authorization` header (RFC 7617, RFC 6750).

use base64::Engine as _;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};

/// A base64 decoder that does not require padding, because some clients omit it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Unverified credentials from a request.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Credentials {
    /// A principal and its secret, or a user and their token.
    Basic { name: String, secret: String },
    /// A token.
    Bearer(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// Parses the header. Returns `None` if it is missing, malformed or empty.
    pub(super) fn from_header(header: Option<&str>) -> Option<Self> {
        let (scheme, value) = header?.trim().split_once(' ')?;
        let value = value.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return (!value.is_empty()).then(|| Self::Bearer(value.to_owned()));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text = String::from_utf8(BASE64.decode(value).ok()?).ok()?;
        // pymesos sends this if it has neither principal nor secret.
        if matches!(text.as_str(), "None:None" | ":") {
            return None;
        }
        let (name, secret) = text.split_once(':')?;
        Some(Self::Basic {
            name: name.to_owned(),
            secret: secret.to_owned(),
        })
    }

    /// Returns the bearer token, or a Basic password that looks like a JWT.
    pub(super) fn token(&self) -> Option<&str> {
        match self {
            Self::Bearer(token) => Some(token),
            Self::Basic { secret, .. } => {
                let is_token = secret.starts_with("ey") && secret.matches('.').count() == 2;
                is_token.then_some(secret.as_str())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_and_bearer_headers_are_parsed() {
        let basic = |name: &str, secret: &str| {
            Some(Credentials::Basic {
                name: name.to_owned(),
                secret: secret.to_owned(),
            })
        };
        let table = [
            (None, None),
            (Some(""), None),
            (Some("Basic"), None),
            (Some("Basic !"), None),
            // "a:b", with padding and without, and "a:b:c".
            (Some("Basic YTpi"), basic("a", "b")),
            (Some("basic  YTpiYg=="), basic("a", "bb")),
            (Some("BASIC YTpiYg"), basic("a", "bb")),
            (Some("Basic YTpiOmM="), basic("a", "b:c")),
            // "None:None", ":" and "a".
            (Some("Basic Tm9uZTpOb25l"), None),
            (Some("Basic Og=="), None),
            (Some("Basic YQ=="), None),
            (Some("Basic /w=="), None),
            (Some("Digest YTpi"), None),
            (Some("Bearer "), None),
            (
                Some("bearer abc"),
                Some(Credentials::Bearer("abc".to_owned())),
            ),
        ];
        for (header, credentials) in table {
            assert!(
                Credentials::from_header(header) == credentials,
                "{header:?}"
            );
        }
    }

    #[test]
    fn only_a_jwt_password_counts_as_a_token() {
        for (secret, is_token) in [("eyJh.eyJz.c2ln", true), ("secret", false), ("ey.a", false)] {
            let shown = Credentials::Basic {
                name: "a".to_owned(),
                secret: secret.to_owned(),
            };
            assert_eq!(shown.token().is_some(), is_token, "{secret}");
        }
    }
}
