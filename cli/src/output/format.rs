//! The output formats of `-o`.

use std::borrow::Cow;
use std::str::FromStr;

use serde_json::{Value, json};
use stoa_manifests::jsonpath::{IndexOutOfBounds, JsonPathTemplate};

use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::stdio::write_yaml_document;

/// An output format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    /// A table with all columns, including low-priority ones.
    Wide,
    /// YAML.
    Yaml(ManagedFieldsVisibility),
    /// Indented JSON.
    Json(ManagedFieldsVisibility),
    /// `kind.group/name`.
    Name,
    /// A JSONPath template.
    JsonPath(JsonPathTemplate),
}

/// Whether to show `metadata.managedFields`, which are long and rarely wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ManagedFieldsVisibility {
    /// Hide them, which is kubectl's default.
    Hidden,
    /// Show them.
    Shown,
}

impl ManagedFieldsVisibility {
    /// Returns the object or List, with `managedFields` removed if they are hidden.
    fn apply(self, object: &Value) -> Cow<'_, Value> {
        if self == Self::Shown {
            return Cow::Borrowed(object);
        }
        let mut object = object.clone();
        remove_managed_fields(&mut object);
        if let Some(items) = object.get_mut("items").and_then(Value::as_array_mut) {
            items.iter_mut().for_each(remove_managed_fields);
        }
        Cow::Owned(object)
    }
}

fn remove_managed_fields(object: &mut Value) {
    let metadata = object.get_mut("metadata");
    if let Some(metadata) = metadata.and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}

impl FromStr for OutputFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(template) = text.strip_prefix("jsonpath=") {
            return JsonPathTemplate::parse(template).map(Self::JsonPath);
        }
        match text {
            "wide" => Ok(Self::Wide),
            "yaml" => Ok(Self::Yaml(ManagedFieldsVisibility::Hidden)),
            "json" => Ok(Self::Json(ManagedFieldsVisibility::Hidden)),
            "name" => Ok(Self::Name),
            _ => Err("use wide, yaml, json, name or jsonpath=TEMPLATE".to_owned()),
        }
    }
}

impl OutputFormat {
    /// Returns the same format with `managedFields` shown.
    pub(crate) fn with_managed_fields(self) -> Self {
        match self {
            Self::Yaml(_) => Self::Yaml(ManagedFieldsVisibility::Shown),
            Self::Json(_) => Self::Json(ManagedFieldsVisibility::Shown),
            other @ (Self::Wide | Self::Name | Self::JsonPath(_)) => other,
        }
    }

    /// Prints an object. JSONPath output gets no trailing newline.
    pub(crate) fn print(&self, object: &Value, label: &str) -> CliResult {
        if !matches!(self, Self::Wide | Self::Name) {
            super::make_private_for(object)?;
        }
        let text = self.render(object, label);
        match self {
            Self::JsonPath(template) => {
                template.check_bounds(object)?;
                super::raw(text.as_bytes())
            }
            Self::Yaml(_) => Ok(write_yaml_document(format!("{text}\n").as_bytes())?),
            Self::Json(_) => super::raw_line(&text),
            Self::Wide | Self::Name => super::line(&text),
        }
    }

    /// Prints the objects of manifests as a List, or one by one if the JSONPath is for one object.
    pub(crate) fn print_manifests(&self, objects: &[Value]) -> CliResult {
        // kubectl applies such a path to the List, and prints nothing. Each object's value is what
        // the user has asked for. Neither fails here for an index outside its list.
        if let Self::JsonPath(template) = self
            && template.is_for_one_object()
        {
            objects.iter().try_for_each(super::make_private_for)?;
            let text: String = objects
                .iter()
                .map(|object| template.render(object))
                .collect();
            return super::raw(text.as_bytes());
        }
        self.print(&list(objects), "")
    }

    /// Renders an object or a List without a trailing newline. `label` is `kind.group`.
    pub(crate) fn render(&self, object: &Value, label: &str) -> String {
        match self {
            Self::Yaml(managed) => {
                let text = stoa_manifests::decode::to_yaml(&managed.apply(object));
                text.trim_end().to_owned()
            }
            Self::Json(managed) => {
                serde_json::to_string_pretty(&managed.apply(object)).unwrap_or_default()
            }
            Self::JsonPath(template) => template.render(object),
            Self::Name | Self::Wide => {
                format!("{label}/{}", ObjectIdentity::of(object).name)
            }
        }
    }
}

impl From<IndexOutOfBounds> for CliError {
    fn from(error: IndexOutOfBounds) -> Self {
        Self::new("the JSONPath failed")
            .with_cause(error)
            .hint("use [*] if the list may be shorter")
    }
}

/// A `v1` List of objects.
pub(crate) fn list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_parsed_and_rendered() {
        let object = json!({"metadata": {"name": "x"}});
        let render = |form: &str| {
            form.parse::<OutputFormat>()
                .unwrap()
                .render(&object, "task.stoa.dev")
        };
        assert_eq!(render("name"), "task.stoa.dev/x");
        assert_eq!(render("jsonpath={.metadata.name}"), "x");
        assert!(render("json").contains("\"name\": \"x\""));
        assert!("xml".parse::<OutputFormat>().is_err());
    }

    #[test]
    fn managed_fields_are_shown_on_request() {
        let object = json!({"metadata": {"name": "x", "managedFields": [{"manager": "m"}]}});
        let all = list(std::slice::from_ref(&object));
        for word in ["yaml", "json"] {
            let form = word.parse::<OutputFormat>().unwrap();
            for shown in [&object, &all] {
                assert!(!form.render(shown, "").contains("manager"), "{word}");
                let whole = form.clone().with_managed_fields().render(shown, "");
                assert!(whole.contains("manager"), "{word}");
            }
        }
        let path = "jsonpath={.metadata.managedFields[0].manager}".parse::<OutputFormat>();
        assert_eq!(path.unwrap().render(&object, ""), "m");
    }
}
