//! The output formats that only `get` has, and the order of `--sort-by`.

use std::str::FromStr;

use serde_json::Value;
use stoa_manifests::jsonpath::{JsonPathExpr, LazyList};
use stoa_manifests::resources::Milli;

use crate::exit::{CliError, CliResult};
use crate::kinds::DiscoveredKind;
use crate::output::go_template::{GoTemplate, go_format};
use crate::output::{self, Grid, OutputFormat};

/// An output format of `get`.
#[derive(Clone, Debug)]
pub(super) enum GetFormat {
    /// A format that other commands have too.
    Common(OutputFormat),
    /// The heading and the path of each column.
    Columns(Vec<(String, JsonPathExpr)>),
    /// `None` if the template is in `--template`.
    Template(Option<GoTemplate>),
}

impl FromStr for GetFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let column = |text: &str| {
            let (heading, path) = text.split_once(':').ok_or("expected HEADING:PATH,...")?;
            Ok((heading.to_owned(), JsonPathExpr::parse(path)?))
        };
        match text.split_once('=').unwrap_or((text, "")) {
            ("go-template" | "template", "") => Ok(Self::Template(None)),
            ("go-template" | "template", template) => Ok(Self::Template(Some(template.parse()?))),
            ("custom-columns", columns) => {
                let columns: Result<_, String> = columns.split(',').map(column).collect();
                columns.map(Self::Columns)
            }
            ("jsonpath", _) => text.parse().map(Self::Common),
            _ => text.parse().map(Self::Common).map_err(|_common: String| {
                "use wide, yaml, json, name, jsonpath=, custom-columns= or go-template=".to_owned()
            }),
        }
    }
}

impl GetFormat {
    /// Returns a grid with the headings of the custom columns, if there are any.
    pub(super) fn grid(&self, no_headers: bool) -> Grid {
        let mut grid = Grid::default();
        if !no_headers && let Self::Columns(columns) = self {
            grid.add_row(columns.iter().map(|(heading, _)| heading.clone()).collect());
        }
        grid
    }

    /// Prints an object or a List. With custom columns, adds the object's row to `grid` instead.
    pub(super) fn print(&self, object: &Value, label: &str, grid: &mut Grid) -> CliResult {
        match self {
            Self::Common(form) => form.print(object, label),
            Self::Columns(columns) => {
                output::make_private_for(object)?;
                for (_, path) in columns {
                    path.check_bounds(object)?;
                }
                let cells = columns.iter().map(|(_, path)| match &path.all(object)[..] {
                    [] => "<none>".to_owned(),
                    found => found
                        .iter()
                        .map(|it| go_format(it))
                        .collect::<Vec<_>>()
                        .join(","),
                });
                grid.add_row(cells.collect());
                Ok(())
            }
            Self::Template(template) => {
                output::make_private_for(object)?;
                let mut text = Vec::new();
                let rendered = template
                    .iter()
                    .try_for_each(|it| it.render(object, &mut text));
                rendered.map_err(template_failure)?;
                output::raw(&text)
            }
        }
    }

    /// Like [`Self::print`], for a JSONPath or a Go template and a List that may be long.
    pub(super) fn print_template(&self, list: LazyList<'_>) -> CliResult {
        let mut text = Vec::new();
        if let Self::Common(OutputFormat::JsonPath(template)) = self {
            text = template.render_list(list)?.into_bytes();
        } else if let Self::Template(Some(template)) = self {
            let rendered = template.render_list(list, &mut text);
            rendered.map_err(template_failure)?;
        }
        output::raw(&text)
    }
}

fn template_failure(cause: String) -> CliError {
    CliError::new("the template failed").with_cause(cause)
}

/// Adds `apiVersion` and `kind`, which list items omit.
pub(super) fn with_type_meta(mut item: Value, kind: &DiscoveredKind) -> Value {
    if item.is_object() && item["kind"].is_null() {
        item["apiVersion"] = Value::String(kind.api_version());
        item["kind"] = Value::String(kind.kind.clone());
    }
    item
}

/// The amount of a number or a quantity, or else a text.
pub(super) type SortKey = (Option<i128>, Option<String>);

/// Returns the object's place in the order of `--sort-by`, if it has that field.
pub(super) fn sort_key(order: Option<&JsonPathExpr>, object: &Value) -> Option<SortKey> {
    order?.first(object).map(key_of)
}

/// Returns the items in the order of `--sort-by`. Those without the field come first.
pub(super) fn sorted<T>(
    order: Option<&JsonPathExpr>,
    mut items: Vec<(Option<SortKey>, T)>,
) -> CliResult<Vec<T>> {
    if order.is_some() && !items.is_empty() && items.iter().all(|(key, _)| key.is_none()) {
        return Err(CliError::new("no object has the field of --sort-by")
            .hint("`stoa explain KIND` lists the fields"));
    }
    items.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(items.into_iter().map(|(_, item)| item).collect())
}

fn key_of(value: &Value) -> SortKey {
    let quantity = || Some(value.as_str()?.parse::<Milli>().ok()?.get().into());
    match value
        .as_f64()
        .map(|it| (it * 1e3) as i128)
        .or_else(quantity)
    {
        None if !value.is_null() => (None, Some(go_format(value))),
        amount => (amount, None),
    }
}
