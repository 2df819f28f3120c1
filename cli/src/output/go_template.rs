//! The part of Go's templates that tutorials use: fields, strings, `index`, `range` and `base64decode`.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use stoa_manifests::jsonpath::LazyList;

/// Limits the recursion on a template's nested ranges and parentheses.
const DEPTH_MAX: usize = 32;

/// A parsed template.
#[derive(Clone, Debug, Default)]
pub(crate) struct GoTemplate(Vec<GoTemplatePart>);

/// A path is a list of field names and list indexes.
#[derive(Clone, Debug)]
enum GoTemplatePart {
    Text(String),
    Print(Vec<Value>),
    Base64Decode(Vec<Value>),
    Range(Vec<Value>, GoTemplate),
}

impl FromStr for GoTemplate {
    type Err = String;

    fn from_str(mut rest: &str) -> Result<Self, String> {
        // The open ranges, each with the parts that precede it.
        let mut open = Vec::new();
        let mut parts = Vec::new();
        while let Some((mut text, after)) = rest.split_once("{{") {
            let (mut action, after) = after.split_once("}}").ok_or("a `{{` is not closed")?;
            rest = after;
            if let Some(inner) = action.strip_prefix("- ") {
                (text, action) = (text.trim_end(), inner);
            }
            if let Some(inner) = action.strip_suffix(" -") {
                (rest, action) = (rest.trim_start(), inner);
            }
            parts.push(GoTemplatePart::Text(text.to_owned()));
            let action = action.trim();
            let path =
                |text| parse_path(text, 0).ok_or(format!("{{{{{action}}}}} is not supported"));
            if let Ok(text) = serde_json::from_str(action) {
                parts.push(GoTemplatePart::Text(text));
            } else if open.len() < DEPTH_MAX
                && let Some(list) = action.strip_prefix("range ")
            {
                open.push((path(list)?, std::mem::take(&mut parts)));
            } else if action == "end" {
                let (list, outer) = open.pop().ok_or("`end` without a `range`")?;
                let body = Self(std::mem::replace(&mut parts, outer));
                parts.push(GoTemplatePart::Range(list, body));
            } else if let Some((value, "base64decode")) =
                action.split_once('|').map(|(a, b)| (a, b.trim()))
            {
                parts.push(GoTemplatePart::Base64Decode(path(value)?));
            } else {
                parts.push(GoTemplatePart::Print(path(action)?));
            }
        }
        parts.push(GoTemplatePart::Text(rest.to_owned()));
        if open.is_empty() {
            Ok(Self(parts))
        } else {
            Err("`range` without an `end`".to_owned())
        }
    }
}

/// Parses `.a.b`, `index PATH 0 "key"` or `(PATH).a.b`.
fn parse_path(text: &str, depth: usize) -> Option<Vec<Value>> {
    if depth >= DEPTH_MAX {
        return None;
    }

    let text = text.trim();
    if let Some(arguments) = text.strip_prefix("index ").map(str::trim) {
        let after_parentheses = arguments.rfind(')').unwrap_or(0);
        let end = after_parentheses + arguments[after_parentheses..].find(' ')?;
        let mut path = parse_path(&arguments[..end], depth + 1)?;
        for key in serde_json::Deserializer::from_str(&arguments[end..]).into_iter::<Value>() {
            path.push(key.ok().filter(|key| key.is_u64() || key.is_string())?);
        }
        return Some(path);
    }
    let (mut path, fields) = match text.strip_prefix('(') {
        Some(inner) => {
            let (inner, fields) = inner.rsplit_once(')')?;
            (parse_path(inner, depth + 1)?, fields)
        }
        None if text.is_empty() => return None,
        None => (Vec::new(), text),
    };
    if !matches!(fields, "" | ".") {
        for name in fields.strip_prefix('.')?.split('.') {
            let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
            path.push(is_name.then_some(name)?.into());
        }
    }
    Some(path)
}

impl GoTemplatePart {
    fn path(&self) -> Option<&[Value]> {
        match self {
            Self::Text(_) => None,
            Self::Print(path) | Self::Base64Decode(path) | Self::Range(path, _) => Some(path),
        }
    }
}

impl GoTemplate {
    /// Returns true if the template has paths, and none can reach the `items` of a List.
    pub(crate) fn is_for_one_object(&self) -> bool {
        let paths = Vec::from_iter(self.0.iter().filter_map(GoTemplatePart::path));
        !paths.is_empty()
            && paths
                .iter()
                .all(|path| path.first().is_some_and(|field| field != "items"))
    }

    /// Like [`Self::render`], for a List. Decodes one item at a time, unless all are printed as one value.
    pub(crate) fn render_list(&self, list: LazyList<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for part in &self.0 {
            let value = match (part, part.path()) {
                (GoTemplatePart::Range(_, body), Some([field])) if field == "items" => {
                    (0..list.len)
                        .try_for_each(|position| body.render(&(list.item)(position), out))?;
                    continue;
                }
                (_, Some([field, position, ..])) if field == "items" => {
                    let item = |at: usize| (*position == at).then(|| (list.item)(at));
                    let item = &|at| item(at).unwrap_or_default();
                    LazyList { item, ..list }.whole()
                }
                (_, Some(path)) if path.first().is_none_or(|field| field == "items") => {
                    list.whole()
                }
                (_, Some(_) | None) => list.empty.clone(),
            };
            Self(vec![part.clone()]).render(&value, out)?;
        }
        Ok(())
    }

    /// Appends the template's output for a value.
    pub(crate) fn render(&self, value: &Value, out: &mut Vec<u8>) -> Result<(), String> {
        for part in &self.0 {
            match part {
                GoTemplatePart::Text(text) => out.extend(text.bytes()),
                GoTemplatePart::Print(path) => match lookup(value, path)? {
                    Value::Null => out.extend(b"<no value>"),
                    found @ (Value::Bool(_)
                    | Value::Number(_)
                    | Value::String(_)
                    | Value::Array(_)
                    | Value::Object(_)) => {
                        out.extend(go_format(found).bytes());
                    }
                },
                GoTemplatePart::Base64Decode(path) => {
                    let text = lookup(value, path)?.as_str();
                    let bytes = text.and_then(|text| STANDARD.decode(text).ok());
                    out.extend(
                        bytes.ok_or("the argument of base64decode is missing or not Base64")?,
                    );
                }
                GoTemplatePart::Range(path, body) => {
                    let found = lookup(value, path)?;
                    let fields = found.as_object().into_iter().flat_map(|it| it.values());
                    let mut items = found.as_array().into_iter().flatten().chain(fields);
                    items.try_for_each(|item| body.render(item, out))?;
                }
            }
        }
        Ok(())
    }
}

fn lookup<'a>(value: &'a Value, path: &[Value]) -> Result<&'a Value, String> {
    path.iter().try_fold(value, |value, step| {
        if let Some(name) = step.as_str() {
            return Ok(&value[name]);
        }
        let index = step.as_u64().and_then(|it| usize::try_from(it).ok());
        let item = index.and_then(|index| value.get(index));
        item.ok_or_else(|| format!("index {step} is out of range"))
    })
}

/// Formats a value as Go's `%v` does.
pub(crate) fn go_format(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(go_format).collect::<Vec<_>>().join(" ")
        ),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, it)| format!("{name}:{}", go_format(it)));
            format!("map[{}]", fields.collect::<Vec<_>>().join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lazy_list_renders_as_the_whole_one() {
        let list = LazyList {
            empty: &serde_json::json!({"items": [], "kind": "List"}),
            len: 2,
            item: &|n| serde_json::json!({"n": n}),
        };
        let text = "{{.kind}} {{range .items}}{{.n}},{{end}} {{(index .items 1).n}} {{.items}}";
        let mut out = Vec::new();
        let template: GoTemplate = text.parse().unwrap();
        template.render_list(list, &mut out).unwrap();
        assert_eq!(out, b"List 0,1, 1 [map[n:0] map[n:1]]");
    }

    #[test]
    fn anything_beyond_the_supported_part_is_an_error() {
        let deep = format!("{{{{{}.a{}}}}}", "(".repeat(10_000), ")".repeat(10_000));
        for text in [
            "{{if .a}}x{{end}}",
            "{{range $k, $v := .a}}{{end}}",
            "{{len .a}}",
            "{{.a | printf}}",
            "{{range .a}}",
            "{{end}}",
            "{{.a",
            "{{}}",
            "{{.a-b}}",
            "{{index .a .b}}",
            "{{$.a}}",
            "{{index é)}}",
            &deep,
        ] {
            assert!(text.parse::<GoTemplate>().is_err(), "{text}");
        }
        let template: GoTemplate = "{{index .a 1}}".parse().unwrap();
        let rendered = template.render(&serde_json::json!({"a": [0]}), &mut Vec::new());
        assert_eq!(rendered, Err("index 1 is out of range".to_owned()));
    }
}
