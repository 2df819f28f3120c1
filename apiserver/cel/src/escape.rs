//! Escaping of field names that are not valid CEL identifiers (`apiserver/pkg/cel/escaping.go`).

use std::borrow::Cow;

use super::lexer::RESERVED_WORDS;

const ESCAPES: [(&str, char); 4] = [
    ("dot", '.'),
    ("dash", '-'),
    ("slash", '/'),
    ("underscores", '_'),
];

/// Converts a field name in an expression to its JSON name. A name without escapes is returned
/// unchanged.
pub(crate) fn unescape(name: &str) -> Cow<'_, str> {
    if !name.contains("__") {
        return Cow::Borrowed(name);
    }
    let inner = name.strip_prefix("__").and_then(|n| n.strip_suffix("__"));
    if let Some(word) = inner.filter(|inner| RESERVED_WORDS.contains(inner)) {
        return Cow::Borrowed(word);
    }
    let mut out = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(start) = rest.find("__") {
        out.push_str(&rest[..start]);
        let tail = &rest[start + 2..];
        let known = ESCAPES.iter().find_map(|(word, sign)| {
            let after = tail.strip_prefix(word)?.strip_prefix("__")?;
            Some((*sign, after))
        });
        let Some((sign, after)) = known else {
            return Cow::Borrowed(name);
        };
        if sign == '_' {
            out.push_str("__");
        } else {
            out.push(sign);
        }
        rest = after;
    }
    out.push_str(rest);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_names_are_unescaped() {
        for (written, name) in [
            ("a", "a"),
            ("a__dot__b__dash__c__slash__d", "a.b-c/d"),
            ("a__underscores__b", "a__b"),
            ("__in__", "in"),
            ("__namespace__", "namespace"),
            ("__odd__x", "__odd__x"),
        ] {
            assert_eq!(unescape(written), name);
        }
    }
}
