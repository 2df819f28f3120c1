//! Parses the query parameters of a request. No other code does so. Values are read as in
//! Kubernetes (`apimachinery/pkg/runtime/conversion.go`).

use std::borrow::Cow;

use stoa_manifests::schema::FieldErrorReason;

use crate::status::{StatusCause, StatusError};

/// How unknown and duplicate fields are treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// They are dropped silently.
    Ignore,
    /// They are dropped, and the client gets a warning.
    #[default]
    Warn,
    /// The request fails.
    Strict,
}

/// `resourceVersionMatch`: how a list's resourceVersion is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceVersionMatch {
    /// At that version or later.
    NotOlderThan,
    /// At exactly that version.
    Exact,
}

/// The query parameters of a request. Absent strings are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params {
    /// `labelSelector`.
    pub label_selector: String,
    /// `fieldSelector`.
    pub field_selector: String,
    /// `limit`; 0 means no limit.
    pub limit: u64,
    /// `continue`.
    pub continue_: String,
    /// `resourceVersion`.
    pub resource_version: String,
    /// `resourceVersionMatch`.
    pub resource_version_match: Option<ResourceVersionMatch>,
    /// `dryRun=All`.
    pub dry_run: bool,
    /// `fieldManager`.
    pub field_manager: String,
    /// `fieldValidation`.
    pub field_validation: FieldValidation,
    /// The client's program name from its `User-Agent`, set by the HTTP layer.
    pub client_name: String,
    /// Whether the header `Kubectl-Command` names `kubectl drain`, set by the HTTP layer.
    pub is_kubectl_drain: bool,
    /// `force`, for server-side apply; none if absent.
    pub force: Option<bool>,
    /// `pretty`.
    pub pretty: bool,
    /// `watch`.
    pub watch: bool,
    /// `sendInitialEvents`; none if absent.
    pub send_initial_events: Option<bool>,
    /// `allowWatchBookmarks`.
    pub allow_bookmarks: bool,
    /// `timeoutSeconds`.
    pub timeout_seconds: Option<u64>,
    /// `gracePeriodSeconds`.
    pub grace_seconds: Option<i64>,
    /// `propagationPolicy`.
    pub propagation: String,
    /// `orphanDependents`, the deprecated form of `propagationPolicy`.
    pub orphan_dependents: Option<bool>,
    /// `includeObject` of a Table: `None`, `Metadata` or `Object`.
    pub include_object: String,
    /// All other parameters in order, such as those of the `log` subresource.
    pub others: Vec<(String, String)>,
}

impl Params {
    /// Parses a query string. Stray `&` are ignored.
    ///
    /// # Errors
    /// 400 for a malformed value, or for a parameter given twice with different values, since an
    /// authorizing proxy may have read the other one. 422 for a value that is not allowed.
    pub fn parse(query: &str) -> Result<Self, StatusError> {
        let mut params = Self::default();
        let mut failure = None;
        let mut seen: Vec<(Cow<'_, str>, Cow<'_, str>)> = Vec::new();
        for pair in query
            .trim_start_matches('?')
            .split('&')
            .filter(|pair| !pair.is_empty())
        {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let key = unescape(key)?;
            let value = unescape(value)?;
            if let Some((_, before)) = seen.iter().find(|(own, _)| *own == key) {
                check_same(&key, before, &value)?;
                continue;
            }
            match params.set(&key, &value) {
                Ok(true) => seen.push((key, value)),
                Ok(false) => {}
                Err(wrong) => {
                    seen.push((key, value));
                    failure.get_or_insert(wrong);
                }
            }
        }
        match failure {
            Some(failure) => Err(failure),
            None => params.check().map(|()| params),
        }
    }

    /// Returns a parameter that has no field of its own.
    #[must_use]
    pub fn other(&self, key: &str) -> Option<&str> {
        self.others
            .iter()
            .find_map(|(own, value)| (own == key).then_some(value.as_str()))
    }

    /// Returns a boolean parameter that has no field of its own. An empty value is true.
    #[must_use]
    pub fn flag(&self, key: &str) -> bool {
        self.other(key).is_some_and(is_true)
    }

    /// Sets a parameter. Returns false if it has no field of its own, in which case its first
    /// occurrence wins.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, StatusError> {
        let text = || value.to_owned();
        match key {
            "labelSelector" => self.label_selector = text(),
            "fieldSelector" => self.field_selector = text(),
            // A negative limit means no limit.
            "limit" => self.limit = u64::try_from(integer(key, value)?).unwrap_or(0),
            "continue" => self.continue_ = text(),
            "resourceVersion" => self.resource_version = text(),
            "resourceVersionMatch" => self.resource_version_match = version_match(value)?,
            "dryRun" => self.dry_run = dry_run(value)?,
            "fieldManager" => self.field_manager = text(),
            "fieldValidation" => self.field_validation = field_validation(value)?,
            "force" => self.force = Some(is_true(value)),
            "pretty" => self.pretty = is_pretty(value),
            "watch" => self.watch = is_true(value),
            "sendInitialEvents" => self.send_initial_events = Some(is_true(value)),
            "allowWatchBookmarks" => self.allow_bookmarks = is_true(value),
            "timeoutSeconds" => self.timeout_seconds = Some(non_negative(key, value)?),
            "timeout"
                if !value.is_empty()
                    && stoa_manifests::duration::parse_go_duration(value).is_none() =>
            {
                let text = format!(
                    "invalid timeout specified in the request URL: {value:?} is not a duration such as 30s"
                );
                return Err(StatusError::bad_request(text));
            }
            "gracePeriodSeconds" => self.grace_seconds = Some(integer(key, value)?),
            "propagationPolicy" => self.propagation = text(),
            "orphanDependents" => self.orphan_dependents = Some(is_true(value)),
            "includeObject" => self.include_object = text(),
            _ => {
                self.others.push((key.to_owned(), text()));
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check(&self) -> Result<(), StatusError> {
        if self.field_manager.len() > 128 {
            const TEXT: &str = "Too long: may not be more than 128 bytes";
            let cause = StatusCause::new("fieldManager", FieldErrorReason::TooLong, TEXT);
            return Err(StatusError::invalid_options("PatchOptions", cause));
        }
        check_printable(&self.field_manager)?;
        let known = matches!(
            self.propagation.as_str(),
            "" | "Orphan" | "Background" | "Foreground"
        );
        if !known {
            return Err(unknown_propagation(&self.propagation));
        }
        match self.include_object.as_str() {
            "" | "None" | "Metadata" | "Object" => Ok(()),
            other => Err(StatusError::bad_request(format!(
                "unrecognized includeObject value: {other:?}"
            ))),
        }
    }
}

fn check_same(key: &str, first: &str, second: &str) -> Result<(), StatusError> {
    if first == second {
        return Ok(());
    }
    Err(StatusError::bad_request(format!(
        "{key}: given twice, as {first:?} and as {second:?}"
    )))
}

fn check_printable(manager: &str) -> Result<(), StatusError> {
    let Some((at, c)) = manager.char_indices().find(|(_, c)| c.is_control()) else {
        return Ok(());
    };
    let code = u32::from(c);
    let text = format!("{manager:?}: invalid character U+{code:04X} (at position {at})");
    let cause = StatusCause::invalid_because("fieldManager", text);
    Err(StatusError::invalid_options("PatchOptions", cause))
}

/// The failure for an unknown propagation policy.
#[must_use]
pub fn unknown_propagation(found: &str) -> StatusError {
    let text = format!(
        "Unsupported value: \"{found}\": supported values: \"Background\", \"Foreground\", \"Orphan\""
    );
    let cause = StatusCause::new("propagationPolicy", FieldErrorReason::NotSupported, text);
    StatusError::invalid_options("DeleteOptions", cause)
}

/// Anything except `0` and `false` is true, including the empty value: `?watch` starts a watch.
fn is_true(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// Kubernetes parses `pretty` in its HTTP library, which accepts only these values as true.
fn is_pretty(value: &str) -> bool {
    matches!(value, "" | "1" | "t" | "T" | "true" | "TRUE" | "True")
}

fn integer(key: &str, value: &str) -> Result<i64, StatusError> {
    let failure = || StatusError::bad_request(format!("{key}: {value:?} is not an integer"));
    value.parse().ok().ok_or_else(failure)
}

fn non_negative(key: &str, value: &str) -> Result<u64, StatusError> {
    let failure = || StatusError::bad_request(format!("{key}: {value:?} must not be negative"));
    u64::try_from(integer(key, value)?).ok().ok_or_else(failure)
}

fn dry_run(value: &str) -> Result<bool, StatusError> {
    match value {
        "All" => Ok(true),
        other => {
            let text = format!("Unsupported value: [\"{other}\"]: supported values: \"All\"");
            let cause = StatusCause::new("dryRun", FieldErrorReason::NotSupported, text);
            Err(StatusError::invalid_options("CreateOptions", cause))
        }
    }
}

fn field_validation(value: &str) -> Result<FieldValidation, StatusError> {
    match value {
        "" | "Warn" => Ok(FieldValidation::Warn),
        "Ignore" => Ok(FieldValidation::Ignore),
        "Strict" => Ok(FieldValidation::Strict),
        other => {
            let text = format!(
                "Unsupported value: \"{other}\": supported values: \"Ignore\", \"Strict\", \"Warn\""
            );
            let cause = StatusCause::new("fieldValidation", FieldErrorReason::NotSupported, text);
            Err(StatusError::invalid_options("CreateOptions", cause))
        }
    }
}

fn version_match(value: &str) -> Result<Option<ResourceVersionMatch>, StatusError> {
    match value {
        "" => Ok(None),
        "NotOlderThan" => Ok(Some(ResourceVersionMatch::NotOlderThan)),
        "Exact" => Ok(Some(ResourceVersionMatch::Exact)),
        other => {
            let text = format!(
                "Unsupported value: \"{other}\": supported values: \"Exact\", \"NotOlderThan\""
            );
            let cause =
                StatusCause::new("resourceVersionMatch", FieldErrorReason::NotSupported, text);
            Err(StatusError::invalid_options("ListOptions", cause))
        }
    }
}

/// Decodes `%xx` and `+`.
fn unescape(text: &str) -> Result<Cow<'_, str>, StatusError> {
    if !text.contains(['%', '+']) {
        return Ok(Cow::Borrowed(text));
    }
    let plain = percent_decode(&text.replace('+', " ")).map(Cow::into_owned);
    plain.map(Cow::Owned).ok_or_else(|| invalid_escape(text))
}

/// Decodes `%xx`. Returns `None` for an incomplete escape, as Go's `net/url` does, and for a result
/// that is not UTF-8.
#[must_use]
pub fn percent_decode(text: &str) -> Option<Cow<'_, str>> {
    let is_complete = |escape: &str| matches!(escape.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    if !text.split('%').skip(1).all(is_complete) {
        return None;
    }
    percent_encoding::percent_decode_str(text)
        .decode_utf8()
        .ok()
}

fn invalid_escape(text: &str) -> StatusError {
    StatusError::bad_request(format!("invalid URL escape in {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing() {
        let params =
            Params::parse("?&watch=1&labelSelector=a%3Db%2Cc+in+%28d%29&limit=5&x=y&").unwrap();
        assert!(params.watch);
        assert_eq!(params.label_selector, "a=b,c in (d)");
        assert_eq!((params.limit, params.other("x")), (5, Some("y")));
        assert_eq!(Params::parse("").unwrap(), Params::default());
    }

    #[test]
    fn flags() {
        for (value, expected) in [
            ("", true),
            ("=", true),
            ("=1", true),
            ("=True", true),
            ("=yes", true),
            ("=maybe", true),
            ("=no", true),
            ("=0", false),
            ("=false", false),
            ("=False", false),
            ("=FALSE", false),
        ] {
            let names = "watch allowWatchBookmarks force sendInitialEvents orphanDependents follow";
            let query: Vec<String> = names
                .split(' ')
                .map(|name| format!("{name}{value}"))
                .collect();
            let params = Params::parse(&query.join("&")).unwrap();
            let plain = [params.watch, params.allow_bookmarks, params.flag("follow")];
            let given = [
                params.force,
                params.send_initial_events,
                params.orphan_dependents,
            ];
            assert_eq!(
                (plain, given),
                ([expected; 3], [Some(expected); 3]),
                "{value}"
            );
        }
        let absent = Params::parse("").unwrap();
        assert_eq!(
            (absent.watch, absent.force, absent.flag("follow")),
            (false, None, false)
        );
        for (value, expected) in [("pretty", true), ("pretty=1", true), ("pretty=no", false)] {
            assert_eq!(Params::parse(value).unwrap().pretty, expected, "{value}");
        }
    }

    #[test]
    fn numbers() {
        let parse = |query: &str| Params::parse(query).unwrap();
        assert_eq!(parse("limit=-1").limit, 0);
        assert_eq!(parse("limit=%2B5").limit, 5);
        assert_eq!(parse("timeoutSeconds=0").timeout_seconds, Some(0));
        assert_eq!(parse("gracePeriodSeconds=-1").grace_seconds, Some(-1));
    }

    #[test]
    fn repeated() {
        let parse = |query| Params::parse(query).map_err(|failure| failure.code());
        assert!(parse("watch=1&watch=1").unwrap().watch);
        let selector = parse("fieldSelector=a%3Db&fieldSelector=a=b").unwrap();
        assert_eq!(selector.field_selector, "a=b");
        assert_eq!(parse("x=1&x=2").unwrap().other("x"), Some("1"));
        for query in [
            "watch=false&watch=true",
            "w%61tch=false&watch=true",
            "dryRun=All&dryRun=",
            "dryRun=&dryRun=All",
            "resourceVersion=1&resourceVersion=2",
            "fieldSelector=metadata.name=own&fieldSelector=metadata.name=other",
        ] {
            assert_eq!(parse(query).unwrap_err(), 400, "{query}");
        }
    }

    #[test]
    fn errors() {
        for (query, code) in [
            ("limit=", 400),
            ("limit=x", 400),
            ("limit=9223372036854775808", 400),
            ("timeoutSeconds=-1", 400),
            ("gracePeriodSeconds=1.5", 400),
            ("labelSelector=%zz", 400),
            ("labelSelector=%ff", 400),
            ("labelSelector=%f", 400),
            ("dryRun=some", 422),
            ("dryRun=", 422),
            ("fieldValidation=no", 422),
            ("resourceVersionMatch=Roughly", 422),
            ("propagationPolicy=Up", 422),
            ("includeObject=All", 400),
            ("fieldManager=a%07", 422),
        ] {
            assert_eq!(Params::parse(query).unwrap_err().code(), code, "{query}");
        }
    }
}
