//! `stoa explain`: field documentation from the server's OpenAPI schemas.

use std::collections::BTreeMap;

use kube::core::GroupVersionKind;
use serde::Deserialize;
use stoa_manifests::codec::or_default;

use crate::cluster::{CliRequest, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

use crate::kinds::{DiscoveredKind, Kinds};
use crate::output;

/// Maximum nesting depth, because schemas may be recursive.
const DEPTH_MAX: usize = 12;

/// Flags of `explain`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A kind or one of its fields, e.g. task.spec.resources
    #[arg(value_name = "KIND[.FIELD]")]
    what: String,
    /// Show nested fields too
    #[arg(long)]
    recursive: bool,
    /// API version to use instead of the preferred one
    #[arg(long, value_name = "GROUP/VERSION")]
    api_version: Option<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `explain`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let (kind, fields) = parse_kind_and_fields(&kinds, &args)?;
    let version = args.api_version.clone().unwrap_or(kind.api_version());
    let root = if version.contains('/') { "apis" } else { "api" };
    let path = format!("/openapi/v3/{root}/{version}");
    let document = cluster.fetch(CliRequest::get(path)).await?;
    let group_version = version.rsplit_once('/').unwrap_or(("", &version));
    let schemas = &decode(&document["components"]["schemas"])?;
    let Some(schema) = schema_for_kind(schemas, group_version, &kind.kind) else {
        return Err(CliError::new(format!(
            "the server has no schema for {} in {version}",
            kind.kind
        )));
    };
    let mut at = Schema { schema, schemas };
    for field in &fields {
        at = at.field(field).ok_or_else(|| {
            CliError::new(format!("field \"{field}\" does not exist"))
                .hint(format!("available fields: {}", at.field_names().join(", ")))
        })?;
    }
    output::line(render(&kind, group_version, &fields, at, args.recursive).trim_end())
}

/// Splits the argument into a kind and a field path, as in `task.spec`. A qualified kind such as
/// `tasks.v1.stoa.dev` has no field path.
fn parse_kind_and_fields(kinds: &Kinds, args: &Args) -> CliResult<(DiscoveredKind, Vec<String>)> {
    let (word, rest) = args.what.split_once('.').unwrap_or((&args.what, ""));
    let named = match kinds.resolve(&args.what) {
        Ok(kind) => return Ok((kind.clone(), Vec::new())),
        Err(_) => kinds.resolve(word)?,
    };
    let mut kind = named.clone();
    if let Some(version) = &args.api_version {
        let same = |k: &&DiscoveredKind| k.api_version() == *version && k.plural == kind.plural;
        let other = kinds.0.iter().find(same);
        kind = other.cloned().unwrap_or(kind);
    }
    let fields = rest.split('.').filter(|field| !field.is_empty());
    Ok((kind, fields.map(str::to_owned).collect()))
}

fn schema_for_kind<'a>(
    schemas: &'a NamedSchemas,
    version: (&str, &str),
    kind: &str,
) -> Option<&'a OpenApiSchema> {
    let wanted = GroupVersionKind::gvk(version.0, version.1, kind);
    schemas
        .values()
        .find(|schema| schema.kinds.contains(&wanted))
}

type NamedSchemas = BTreeMap<String, OpenApiSchema>;

/// The keywords of a schema that `explain` shows.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct OpenApiSchema {
    #[serde(rename = "$ref")]
    reference: Option<String>,
    #[serde(deserialize_with = "or_default")]
    all_of: Vec<Self>,
    #[serde(rename = "type")]
    type_: Option<String>,
    #[serde(deserialize_with = "or_default")]
    description: Option<String>,
    properties: Option<NamedSchemas>,
    #[serde(deserialize_with = "or_default")]
    required: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    items: Option<Box<Self>>,
    /// `None` if it is a boolean.
    #[serde(deserialize_with = "or_default")]
    additional_properties: Option<Box<Self>>,
    #[serde(rename = "x-kubernetes-int-or-string")]
    is_int_or_string: bool,
    #[serde(rename = "x-kubernetes-group-version-kind")]
    kinds: Vec<GroupVersionKind>,
}

/// A schema, with the schemas that its `$ref`s may point to.
#[derive(Clone, Copy)]
struct Schema<'a> {
    schema: &'a OpenApiSchema,
    schemas: &'a NamedSchemas,
}

impl<'a> Schema<'a> {
    fn with(self, schema: &'a OpenApiSchema) -> Self {
        Self { schema, ..self }
    }

    /// Follows the schema's `$ref`, if it has one.
    fn resolved(self) -> Self {
        let mut candidates = std::iter::once(self.schema).chain(self.schema.all_of.first());
        let reference = candidates.find_map(|schema| schema.reference.as_ref());
        let found = reference.and_then(|text| self.schemas.get(text.rsplit('/').next()?));
        found.map_or(self, |found| self.with(found))
    }

    /// Returns the element schema, unwrapping nested lists and maps.
    fn element(self) -> Self {
        let mut at = self.resolved();
        for _ in 0..DEPTH_MAX {
            let values = at.schema.additional_properties.as_ref();
            let Some(next) = at.schema.items.as_ref().or(values) else {
                return at;
            };
            at = at.with(next).resolved();
        }
        at
    }

    fn properties(self) -> Option<&'a NamedSchemas> {
        self.element().schema.properties.as_ref()
    }

    fn field(self, name: &str) -> Option<Self> {
        self.properties()?.get(name).map(|schema| self.with(schema))
    }

    fn field_names(self) -> Vec<&'a str> {
        let fields = self.properties().into_iter().flat_map(BTreeMap::keys);
        fields.map(String::as_str).collect()
    }

    fn description(self) -> &'a str {
        let own = self.schema.description.as_deref();
        own.or(self.resolved().schema.description.as_deref())
            .unwrap_or("<empty>")
    }

    /// Returns a type name such as `string`, `[]Object` or `map[string]string`.
    fn type_name(self) -> String {
        let at = self.resolved();
        let schema = at.schema;
        if let Some(items) = &schema.items {
            return format!("[]{}", at.with(items).type_name());
        }
        if let Some(values) = &schema.additional_properties {
            let values = at.with(values).type_name();
            return format!("map[string]{values}");
        }
        if schema.is_int_or_string {
            return "IntOrString".to_owned();
        }
        match schema.type_.as_deref() {
            Some("object") | None => "Object".to_owned(),
            Some(other) => other.to_owned(),
        }
    }

    fn requires(self, name: &str) -> bool {
        self.element().schema.required.iter().any(|own| own == name)
    }
}

fn render(
    kind: &DiscoveredKind,
    version: (&str, &str),
    fields: &[String],
    at: Schema<'_>,
    recursive: bool,
) -> String {
    let mut out = String::new();
    if !version.0.is_empty() {
        out.push_str(&format!("GROUP:      {}\n", version.0));
    }
    out.push_str(&format!("KIND:       {}\n", kind.kind));
    out.push_str(&format!("VERSION:    {}\n\n", version.1));
    if let Some(name) = fields.last() {
        out.push_str(&format!("FIELD: {name} <{}>\n\n", at.type_name()));
    }
    out.push_str("DESCRIPTION:\n");
    for line in at.description().lines() {
        out.push_str(&format!("    {line}\n"));
    }
    if at.properties().is_some() {
        out.push_str("\nFIELDS:\n");
        write_fields(&mut out, at, recursive, 1);
    }
    out
}

fn write_fields(out: &mut String, at: Schema<'_>, recursive: bool, depth: usize) {
    for name in at.field_names() {
        let Some(field) = at.field(name) else {
            continue;
        };
        let indent = "  ".repeat(depth);
        let needed = if at.requires(name) { " -required-" } else { "" };
        out.push_str(&format!(
            "{indent}{name}\t<{}>{needed}\n",
            field.type_name()
        ));
        if recursive {
            if depth < DEPTH_MAX {
                write_fields(out, field, recursive, depth + 1);
            }
        } else {
            for line in field.description().lines() {
                out.push_str(&format!("{indent}  {line}\n"));
            }
            out.push('\n');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_are_explained() {
        let schemas = json!({
            "T": {
                "type": "object", "description": "A widget.",
                "properties": {
                    "metadata": {"allOf": [{"$ref": "#/components/schemas/M"}], "description": "Usual."},
                    "spec": {
                        "type": "object", "required": ["l"],
                        "properties": {
                            "l": {"type": "array", "items": {"type": "object", "properties": {"k": {"type": "string"}}}},
                            "m": {"additionalProperties": {"type": "string"}},
                        },
                    },
                },
                "x-kubernetes-group-version-kind": [{"group": "g", "version": "v1", "kind": "Widget"}],
            },
            "M": {"type": "object", "properties": {"name": {"type": "string", "description": "Its name."}}},
        });
        let schemas = decode(&schemas).unwrap();
        let schema = schema_for_kind(&schemas, ("g", "v1"), "Widget").unwrap();
        let root = Schema {
            schema,
            schemas: &schemas,
        };
        let kind = DiscoveredKind {
            kind: "Widget".to_owned(),
            ..DiscoveredKind::default()
        };
        let version = ("g", "v1");
        let spec = root.field("spec").unwrap();
        assert_eq!(
            render(&kind, version, &["spec".to_owned()], spec, true),
            "GROUP:      g\nKIND:       Widget\nVERSION:    v1\n\nFIELD: spec \
             <Object>\n\nDESCRIPTION:\n    <empty>\n\nFIELDS:\n  l\t<[]Object> -required-\n    \
             k\t<string>\n  m\t<map[string]string>\n"
        );
        let name = root
            .field("metadata")
            .and_then(|m| m.field("name"))
            .unwrap();
        assert_eq!(
            (name.description(), name.type_name()),
            ("Its name.", "string".to_owned())
        );
        assert!(spec.field("l").and_then(|l| l.field("k")).is_some());
        assert!(schema_for_kind(&schemas, ("g", "v2"), "Widget").is_none());
    }
}
