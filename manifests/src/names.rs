//! Validation of names, labels and annotations. Each function returns the error message, if any.

const SUBDOMAIN_ERROR: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric \
    characters, '-' or '.', and must start and end with an alphanumeric character (e.g. \
    'example.com', regex used for validation is \
    '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";

const DNS_LABEL_ERROR: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters \
    or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', \
    regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";

const QUALIFIED_NAME_ERROR: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', and \
    must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', \
    regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";

const LABEL_VALUE_ERROR: &str = "a valid label must be an empty string or consist of alphanumeric characters, \
    '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or \
    'my_value',  or '12345', regex used for validation is \
    '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";

const DNS_1035_ERROR: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or \
    '-', start with an alphabetic character, and end with an alphanumeric character (e.g. \
    'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";

/// Validates an RFC 1035 label, which starts with a letter. Used for names in CRDs.
#[must_use]
pub fn dns1035_label(name: &str) -> Option<String> {
    if name.len() > 63 {
        return Some("must be no more than 63 characters".to_owned());
    }
    let fits = is_dns_label(name) && name.starts_with(|c: char| c.is_ascii_lowercase());
    (!fits).then(|| DNS_1035_ERROR.to_owned())
}

/// Validates a DNS label. Used for namespaces.
#[must_use]
pub fn dns_label(name: &str) -> Option<String> {
    if name.len() > 63 {
        return Some("must be no more than 63 characters".to_owned());
    }
    (!is_dns_label(name)).then(|| DNS_LABEL_ERROR.to_owned())
}

/// Validates a DNS subdomain. Used for the names of most objects.
#[must_use]
pub fn dns_subdomain(name: &str) -> Option<String> {
    if name.len() > 253 {
        return Some("must be no more than 253 characters".to_owned());
    }
    (!name.split('.').all(is_dns_label)).then(|| SUBDOMAIN_ERROR.to_owned())
}

/// Validates a URL path segment such as `system:node`. Used for roles and bindings.
#[must_use]
pub fn path_segment(name: &str) -> Option<String> {
    match name {
        "." | ".." => Some(format!("may not be '{name}'")),
        long if long.len() > 253 => Some("must be no more than 253 characters".to_owned()),
        other if other.contains('/') => Some("may not contain '/'".to_owned()),
        other if other.contains('%') => Some("may not contain '%'".to_owned()),
        // Kubernetes allows control characters, but no URL could address such an object here.
        other if other.chars().any(char::is_control) => {
            Some("may not contain control characters".to_owned())
        }
        _ => None,
    }
}

/// Validates a label or annotation key: `[subdomain/]name`.
#[must_use]
pub fn label_key(key: &str) -> Option<String> {
    let name = match key.split_once('/') {
        Some(("", _)) => return Some("prefix part must be non-empty".to_owned()),
        Some((_, name)) if name.contains('/') => {
            return Some(
                "a qualified name must consist of a name and at most one prefix".to_owned(),
            );
        }
        Some((prefix, name)) => {
            if let Some(problem) = dns_subdomain(prefix) {
                return Some(format!("prefix part {problem}"));
            }
            name
        }
        None => key,
    };
    match name {
        "" => Some("name part must be non-empty".to_owned()),
        long if long.len() > 63 => Some("name part must be no more than 63 characters".to_owned()),
        other => (!is_name_part(other)).then(|| QUALIFIED_NAME_ERROR.to_owned()),
    }
}

/// Validates a label value.
#[must_use]
pub fn label_value(value: &str) -> Option<String> {
    if value.len() > 63 {
        return Some("must be no more than 63 characters".to_owned());
    }
    (!value.is_empty() && !is_name_part(value)).then(|| LABEL_VALUE_ERROR.to_owned())
}

/// Validates a ConfigMap or Secret key.
#[must_use]
pub fn data_key(key: &str) -> Option<String> {
    const TEXT: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' \
        (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
    let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    match key {
        "." | ".." => Some(format!("must not be '{key}'")),
        long if long.len() > 253 => Some("must be no more than 253 characters".to_owned()),
        other => (other.is_empty() || !other.bytes().all(legal)).then(|| TEXT.to_owned()),
    }
}

fn is_dns_label(part: &str) -> bool {
    let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    !part.is_empty() && part.bytes().all(inner) && !part.starts_with('-') && !part.ends_with('-')
}

fn is_name_part(word: &str) -> bool {
    let end = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_alphanumeric());
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    end(word.bytes().next()) && end(word.bytes().last()) && word.bytes().all(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        let long = "a".repeat(254);
        for (name, subdomain, label) in [
            ("a", true, true),
            ("a-b", true, true),
            ("a.b", true, false),
            ("A", false, false),
            ("-a", false, false),
            ("a-", false, false),
            ("a..b", false, false),
            ("", false, false),
            ("a/b", false, false),
            ("é", false, false),
            (&long, false, false),
            (&long[..63], true, true),
            (&long[..64], true, false),
        ] {
            assert_eq!(dns_subdomain(name).is_none(), subdomain, "{name}");
            assert_eq!(dns_label(name).is_none(), label, "{name}");
        }
    }

    #[test]
    fn path_segments() {
        for (name, problem) in [
            ("system:node", None),
            ("A b_C.", None),
            (".", Some("may not be '.'")),
            ("..", Some("may not be '..'")),
            ("a/b", Some("may not contain '/'")),
            ("a%2f", Some("may not contain '%'")),
            ("a\nb", Some("may not contain control characters")),
        ] {
            assert_eq!(path_segment(name).as_deref(), problem, "{name}");
        }
    }

    #[test]
    fn keys_and_values() {
        for (key, good) in [
            ("a", true),
            ("x.io/a", true),
            ("/a", false),
            ("x/", false),
            ("a/b/c", false),
            ("", false),
        ] {
            assert_eq!(label_key(key).is_none(), good, "{key}");
        }
        for (value, good) in [("", true), ("a_b", true), ("a b", false), ("-a", false)] {
            assert_eq!(label_value(value).is_none(), good, "{value}");
        }
        for (key, good) in [
            ("a.b_c-D", true),
            ("..", false),
            ("", false),
            ("a/b", false),
        ] {
            assert_eq!(data_key(key).is_none(), good, "{key}");
        }
    }
}
