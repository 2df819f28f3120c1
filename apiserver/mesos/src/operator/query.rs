//! `Query`: the parameters of a query string or form body.

use stoa_manifests::url::GoUrl;

/// Decoded name-value pairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses `a=b&c=d`.
    pub(crate) fn parse(text: &str) -> Self {
        let url = GoUrl {
            query: text.to_owned(),
            ..GoUrl::default()
        };
        Self(url.query_pairs().collect())
    }

    /// Returns the first value with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(own, _)| own == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the JSONP callback name. Anything other than an identifier is ignored, to prevent
    /// script injection.
    pub(crate) fn jsonp_callback(&self) -> Option<&str> {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '$' | '.');
        let name = self.get("jsonp")?;
        (!name.is_empty() && name.chars().all(plain)).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_callbacks_must_be_identifiers() {
        let query = Query::parse("task_id=a%20b&limit=-1&limit=5&jsonp=angular.callbacks._0&x");
        for (name, value) in [
            ("task_id", Some("a b")),
            ("limit", Some("-1")),
            ("x", Some("")),
            ("y", None),
        ] {
            assert_eq!(query.get(name), value, "{name}");
        }
        assert_eq!(query.jsonp_callback(), Some("angular.callbacks._0"));
        for bad in ["jsonp=", "jsonp=alert(1)", "jsonp=%3Cscript%3E", "a=b"] {
            assert_eq!(Query::parse(bad).jsonp_callback(), None, "{bad}");
        }
    }
}
