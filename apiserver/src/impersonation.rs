//! Impersonation headers: the user to impersonate, and the permissions that this requires. Rules
//! follow `filters/impersonation.go` of k8s.io/apiserver.

use std::fmt;

use http::HeaderMap;
use serde::{Deserialize, Serialize};
use stoa_objects::status::StatusError;
use stoa_objects::user::{
    ANONYMOUS, AUTHENTICATED, RequestAttributes, SERVICE_ACCOUNTS, UNAUTHENTICATED, User,
};
use stoa_registry::rbac::as_service_account;

const PREFIX: &str = "impersonate-";
const EXTRA: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// A requested impersonation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Impersonation {
    /// The user to act as.
    pub user: User,
    /// The permissions that the caller needs, all of them.
    pub required_permissions: Vec<RequestAttributes>,
}

/// Returns the impersonation that the headers request, if any.
///
/// # Errors
/// 400 for a value that is not ASCII; 403 for an unknown header, because ignoring it would use the
/// caller's own, possibly greater, permissions; 500, as in Kubernetes, for groups or extras without
/// a user.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<Impersonation>, StatusError> {
    let mut parsed = Vec::new();
    for (name, value) in headers {
        let name = name.as_str();
        if name.starts_with(PREFIX) {
            let value = value.to_str().map_err(|_bytes| {
                StatusError::bad_request(format!("the header {name:?} must be plain text"))
            })?;
            parsed.extend(parse_header(name, value)?);
        }
    }
    if parsed.is_empty() {
        return Ok(None);
    }
    let name = parsed.iter().find_map(ImpersonationHeader::user);
    let name = name
        .map(str::to_owned)
        .ok_or_else(|| missing_user(&parsed))?;
    Ok(Some(Impersonation {
        required_permissions: parsed
            .iter()
            .map(ImpersonationHeader::required_permission)
            .collect(),
        user: user(name, parsed),
    }))
}

/// One header.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ImpersonationHeader {
    User(String),
    Group(String),
    Uid(String),
    Extra(String, String),
}

fn parse_header(name: &str, value: &str) -> Result<Option<ImpersonationHeader>, StatusError> {
    let value = value.to_owned();
    Ok(match name {
        "impersonate-user" if value.is_empty() => None,
        "impersonate-user" => Some(ImpersonationHeader::User(value)),
        "impersonate-group" => Some(ImpersonationHeader::Group(value)),
        "impersonate-uid" if value.is_empty() => None,
        "impersonate-uid" => Some(ImpersonationHeader::Uid(value)),
        other => match other.strip_prefix(EXTRA) {
            Some(key) => Some(ImpersonationHeader::Extra(unescape(key), value)),
            None => {
                let text = format!("the impersonation header {other:?} is not supported");
                return Err(StatusError::forbidden_text(text));
            }
        },
    })
}

/// Decodes `%xx`, which keys use for characters that header names cannot contain. A key that does
/// not decode stays unchanged.
fn unescape(key: &str) -> String {
    stoa_objects::params::percent_decode(key).map_or_else(|| key.to_owned(), Into::into)
}

impl ImpersonationHeader {
    fn user(&self) -> Option<&str> {
        match self {
            Self::User(name) => Some(name),
            Self::Group(_) | Self::Uid(_) | Self::Extra(..) => None,
        }
    }

    fn required_permission(&self) -> RequestAttributes {
        let (group, resource, subresource, namespace, name) = match self {
            Self::User(name) => match as_service_account(name) {
                Some((namespace, name)) => ("", "serviceaccounts", "", namespace, name),
                None => ("", "users", "", "", name.as_str()),
            },
            Self::Group(name) => ("", "groups", "", "", name.as_str()),
            Self::Uid(uid) => (AUTHENTICATION, "uids", "", "", uid.as_str()),
            Self::Extra(key, value) => (
                AUTHENTICATION,
                "userextras",
                key.as_str(),
                "",
                value.as_str(),
            ),
        };
        RequestAttributes {
            verb: "impersonate".to_owned(),
            group: group.to_owned(),
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            subresource: subresource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            field_selector: String::new(),
        }
    }
}

fn user(name: String, parsed: Vec<ImpersonationHeader>) -> User {
    let mut user = User {
        name,
        ..User::default()
    };
    for header in parsed {
        match header {
            ImpersonationHeader::User(_) => {}
            ImpersonationHeader::Group(group) => user.groups.push(group),
            ImpersonationHeader::Uid(uid) => user.uid = uid,
            ImpersonationHeader::Extra(key, value) => {
                user.extra.entry(key).or_default().push(value)
            }
        }
    }
    if user.groups.is_empty()
        && let Some((namespace, _)) = as_service_account(&user.name)
    {
        let own = format!("{SERVICE_ACCOUNTS}:{namespace}");
        user.groups = vec![SERVICE_ACCOUNTS.to_owned(), own];
    }
    let everybody = match user.name.as_str() {
        ANONYMOUS => UNAUTHENTICATED,
        _ => AUTHENTICATED,
    };
    if !user.is_in(AUTHENTICATED) && !user.is_in(UNAUTHENTICATED) {
        user.groups.push(everybody.to_owned());
    }
    user
}

impl fmt::Display for ImpersonationHeader {
    /// As Go prints an object reference.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "{{User  {name}    }}"),
            Self::Group(name) => write!(f, "{{Group  {name}    }}"),
            Self::Uid(uid) => write!(f, "{{UID  {uid}  {AUTHENTICATION}/v1  }}"),
            Self::Extra(key, value) => {
                write!(f, "{{UserExtra  {value}  {AUTHENTICATION}/v1  {key}}}")
            }
        }
    }
}

fn missing_user(parsed: &[ImpersonationHeader]) -> StatusError {
    let parsed: Vec<String> = parsed.iter().map(ImpersonationHeader::to_string).collect();
    let parsed = parsed.join(" ");
    StatusError::internal(format!("requested [{parsed}] without impersonating a user"))
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn read(lines: &[(&str, &str)]) -> Result<Option<Impersonation>, StatusError> {
        let pairs = lines.iter().map(|(name, value)| {
            let name: HeaderName = name.parse().unwrap();
            (name, HeaderValue::from_str(value).unwrap())
        });
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, value);
        }
        parse(&headers)
    }

    fn needs(wanted: &Impersonation) -> Vec<String> {
        let needs = wanted.required_permissions.iter().map(|need| {
            let RequestAttributes {
                group,
                resource,
                subresource,
                namespace,
                name,
                ..
            } = need;
            format!("{group}/{resource}/{subresource} {namespace}/{name}")
        });
        needs.collect()
    }

    #[test]
    fn users() {
        assert_eq!(read(&[("accept", "*/*")]), Ok(None));
        assert_eq!(read(&[("impersonate-user", "")]), Ok(None));
        for (lines, groups, expected) in [
            (
                &[("Impersonate-User", "jane")][..],
                &["system:authenticated"][..],
                vec!["/users/ /jane"],
            ),
            (
                &[
                    ("Impersonate-User", "jane"),
                    ("Impersonate-Group", "a"),
                    ("impersonate-group", "b"),
                ],
                &["a", "b", "system:authenticated"],
                vec!["/users/ /jane", "/groups/ /a", "/groups/ /b"],
            ),
            (
                &[("Impersonate-User", "system:serviceaccount:ns:robot")],
                &[
                    "system:serviceaccounts",
                    "system:serviceaccounts:ns",
                    "system:authenticated",
                ],
                vec!["/serviceaccounts/ ns/robot"],
            ),
            (
                &[("Impersonate-User", "system:anonymous")],
                &["system:unauthenticated"],
                vec!["/users/ /system:anonymous"],
            ),
            (
                &[
                    ("Impersonate-User", "jane"),
                    ("Impersonate-Uid", "7"),
                    ("Impersonate-Extra-Acme.io%2Fproject", "p"),
                ],
                &["system:authenticated"],
                vec![
                    "/users/ /jane",
                    "authentication.k8s.io/uids/ /7",
                    "authentication.k8s.io/userextras/acme.io/project /p",
                ],
            ),
        ] {
            let found = read(lines).unwrap().unwrap();
            assert_eq!(found.user.groups, groups, "{lines:?}");
            assert_eq!(needs(&found), expected, "{lines:?}");
        }
    }

    #[test]
    fn invalid_headers() {
        let failure = read(&[("Impersonate-Group", "system:masters")]).unwrap_err();
        assert_eq!(
            (failure.code(), failure.message()),
            (
                500,
                "Internal error occurred: requested [{Group  system:masters    }] without impersonating a user"
            )
        );
        let failure = read(&[("Impersonate-Userr", "admin")]).unwrap_err();
        assert_eq!(failure.code(), 403);
    }
}
