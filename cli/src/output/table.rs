//! Converts a server-side `Table` (meta.k8s.io/v1) to rows of cells.

use serde_json::Value;
use stoa_manifests::kinds::gpu::FREE_GPUS_COLUMN;
use stoa_why::explain::service::format_labels;

use crate::header::{ObjectIdentity, object_meta};

/// Display options for a table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TableStyle<'a> {
    /// Include low-priority columns (`-o wide`).
    pub(crate) wide: bool,
    /// Add a leading NAMESPACE column.
    pub(crate) namespaces: bool,
    /// Prefix for each name, e.g. `task.stoa.dev/`.
    pub(crate) prefix: &'a str,
    /// Labels that each get a column.
    pub(crate) label_columns: &'a [String],
    /// Add a column with all labels.
    pub(crate) show_labels: bool,
}

/// What is shown of one row. Its object is not kept.
#[derive(Debug)]
pub(crate) struct TableRow {
    namespace: Option<String>,
    cells: Vec<Value>,
    labels: Vec<String>,
}

/// The visible columns of a table.
#[derive(Debug)]
pub(crate) struct TableLayout<'a> {
    style: TableStyle<'a>,
    /// The index and the name of each.
    columns: Vec<(usize, String)>,
}

impl TableStyle<'_> {
    /// Returns true if a row needs the metadata of its object.
    pub(crate) const fn shows_metadata(self) -> bool {
        self.namespaces || self.show_labels || !self.label_columns.is_empty()
    }
}

impl TableRow {
    /// Returns `None` for anything but a row.
    pub(crate) fn new(row: &Value, style: TableStyle<'_>) -> Option<Self> {
        let object = &row["object"];
        let namespace = || ObjectIdentity::of(object).namespace.unwrap_or("<none>");
        Some(Self {
            namespace: style.namespaces.then(|| namespace().to_owned()),
            cells: row["cells"].as_array()?.clone(),
            labels: label_cells(object, style),
        })
    }
}

impl<'a> TableLayout<'a> {
    /// Chooses among the `columnDefinitions`.
    pub(crate) fn new(definitions: &Value, rows: &[TableRow], style: TableStyle<'a>) -> Self {
        // For the kinds of Kubernetes, kubectl shows the health only with `-o wide`.
        let is_visible = |(index, column): &(usize, &Value)| {
            let mut cells = rows.iter().filter_map(|row| row.cells.get(*index));
            let has_gpus = column["name"] == FREE_GPUS_COLUMN && cells.any(Value::is_string);
            style.wide
                || column["priority"].as_i64().unwrap_or(0) == 0
                || column["format"] == "health"
                || has_gpus
        };
        let all = definitions.as_array().into_iter().flatten().enumerate();
        let columns = all
            .filter(is_visible)
            .map(|(index, column)| (index, text(&column["name"])))
            .collect();
        Self { style, columns }
    }

    /// Returns the column headers in upper case.
    pub(crate) fn headings(&self) -> Vec<String> {
        let style = self.style;
        let names = self.columns.iter().map(|(_, name)| name.as_str());
        let labels = style.label_columns.iter();
        (style.namespaces.then_some("NAMESPACE").into_iter())
            .chain(names)
            .chain(labels.filter_map(|key| key.rsplit('/').next()))
            .chain(style.show_labels.then_some("LABELS"))
            .map(str::to_uppercase)
            .collect()
    }

    /// Returns the visible cells of a row.
    pub(crate) fn cells(&self, row: TableRow) -> Vec<String> {
        let mut prefix = self.style.prefix;
        let cells = self.columns.iter().map(|(index, _)| {
            let cell = text(row.cells.get(*index).unwrap_or(&Value::Null));
            format!("{}{cell}", std::mem::take(&mut prefix))
        });
        let cells = row.namespace.into_iter().chain(cells);
        cells.chain(row.labels).collect()
    }
}

fn label_cells(object: &Value, style: TableStyle<'_>) -> Vec<String> {
    if style.label_columns.is_empty() && !style.show_labels {
        return Vec::new();
    }
    let labels = object_meta(object).labels.unwrap_or_default();
    let all = style.show_labels.then(|| {
        if labels.is_empty() {
            "<none>".to_owned()
        } else {
            format_labels(&labels)
        }
    });
    let keys = style.label_columns.iter();
    let values = keys.map(|key| labels.get(key).cloned().unwrap_or_default());
    values.chain(all).collect()
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "<none>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_shows_the_requested_columns() {
        let table = json!({
            "columnDefinitions": [{"name": "Name"}, {"name": "Why", "priority": 1}, {"name": "Exit"}],
            "rows": [{"cells": ["a", "because", 0], "object": {"metadata": {"namespace": "n"}}},
                     {"cells": ["b", "", null], "object": {"metadata": {"namespace": "m"}}}],
        });
        let lines = |style| {
            let layout = TableLayout::new(&table["columnDefinitions"], &[], style);
            let rows = table["rows"].as_array().unwrap().iter();
            let rows = rows.map(|row| layout.cells(TableRow::new(row, style).unwrap()));
            Vec::from_iter(
                [layout.headings()]
                    .into_iter()
                    .chain(rows)
                    .map(|row| row.join("|")),
            )
        };
        assert_eq!(
            lines(TableStyle::default()),
            ["NAME|EXIT", "a|0", "b|<none>"]
        );
        let all = TableStyle {
            wide: true,
            namespaces: true,
            prefix: "task/",
            ..TableStyle::default()
        };
        assert_eq!(
            lines(all)[..2],
            ["NAMESPACE|NAME|WHY|EXIT", "n|task/a|because|0"]
        );
    }
}
