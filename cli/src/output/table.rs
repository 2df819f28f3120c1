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

/// Returns the column headers in upper case.
pub(crate) fn headings(table: &Value, style: TableStyle<'_>) -> Vec<String> {
    let columns = visible_columns(table, style);
    let names = columns
        .iter()
        .map(|&(_, column)| text(&column["name"]).to_uppercase());
    let labels = style.label_columns.iter();
    let labels = labels.filter_map(|key| key.rsplit('/').next());
    style
        .namespaces
        .then(|| "NAMESPACE".to_owned())
        .into_iter()
        .chain(names)
        .chain(labels.map(str::to_uppercase))
        .chain(style.show_labels.then(|| "LABELS".to_owned()))
        .collect()
}

/// Returns the cells of each row.
pub(crate) fn rows(table: &Value, columns: &Value, style: TableStyle<'_>) -> Vec<Vec<String>> {
    let shown = visible_columns(columns, style);
    let rows = table["rows"].as_array().map_or(&[][..], Vec::as_slice);
    rows.iter().map(|row| cells(row, &shown, style)).collect()
}

fn cells(row: &Value, columns: &[(usize, &Value)], style: TableStyle<'_>) -> Vec<String> {
    let namespace = style.namespaces.then(|| {
        ObjectIdentity::of(&row["object"])
            .namespace
            .unwrap_or("<none>")
            .to_owned()
    });
    let cells = columns.iter().enumerate().map(|(position, &(index, _))| {
        let cell = text(&row["cells"][index]);
        if position == 0 {
            format!("{}{cell}", style.prefix)
        } else {
            cell
        }
    });
    let cells = namespace.into_iter().chain(cells);
    cells.chain(label_cells(&row["object"], style)).collect()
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

/// Returns the index and definition of each visible column.
fn visible_columns<'a>(table: &'a Value, style: TableStyle<'_>) -> Vec<(usize, &'a Value)> {
    let columns = table["columnDefinitions"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    // For the kinds of Kubernetes, kubectl shows the health only with `-o wide`.
    let visible = |index: usize, column: &Value| {
        let mut rows = table["rows"].as_array().into_iter().flatten();
        let has_gpus =
            column["name"] == FREE_GPUS_COLUMN && rows.any(|row| row["cells"][index].is_string());
        style.wide
            || column["priority"].as_i64().unwrap_or(0) == 0
            || column["format"] == "health"
            || has_gpus
    };
    columns
        .iter()
        .enumerate()
        .filter(|(index, column)| visible(*index, column))
        .collect()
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
        let plain = TableStyle::default();
        assert_eq!(headings(&table, plain), ["NAME", "EXIT"]);
        assert_eq!(rows(&table, &table, plain), [["a", "0"], ["b", "<none>"]]);
        let all = TableStyle {
            wide: true,
            namespaces: true,
            prefix: "task/",
            ..plain
        };
        assert_eq!(headings(&table, all), ["NAMESPACE", "NAME", "WHY", "EXIT"]);
        assert_eq!(
            rows(&table, &table, all)[0],
            ["n", "task/a", "because", "0"]
        );
    }
}
