//! Views (`?view=true`): one page of a list, filtered and sorted by the server, as a Table.
//!
//! This file has the request and the response. `index.rs` holds the matching keys in order, and
//! `order.rs` defines the order.

pub(crate) mod index;
mod order;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_objects::object;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_registry::{duration, kinds};
use stoa_store::{KvItem, Revision};

use crate::table;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 500;

/// Longer annotations are left out of a row.
const ANNOTATION_BYTES_MAX: usize = 256;

/// Longer cells are cut.
const CELL_CHARS_MAX: usize = 1_024;

/// The parameters of a view that `Params` has no field for.
const OWN_PARAMETERS: [&str; 6] = ["view", "sortBy", "order", "search", "owner", "offset"];

/// A validated request for a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ViewRequest {
    pub(crate) query: ViewQuery,
    pub(crate) window: ViewWindow,
}

/// Which objects a view has, and what they are sorted by. Equal queries share an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ViewQuery {
    pub(crate) selector: Selector,
    /// In lower case. Empty if there is none, like `owner`.
    search: String,
    owner: String,
    sort: ViewSort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ViewSort {
    Namespace,
    Name,
    /// An index into the resource's columns.
    Column(usize),
}

/// The part of the sorted objects that is on the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ViewWindow {
    is_descending: bool,
    offset: usize,
    limit: usize,
}

impl ViewRequest {
    /// Parses the parameters of a view.
    ///
    /// # Errors
    /// 400 for a bad value, and for a parameter that a view would not honour.
    pub(crate) fn parse(
        params: &Params,
        resource: &ResourceDescriptor,
    ) -> Result<Self, StatusError> {
        check_supported(params)?;
        let given = |name| params.other(name).unwrap_or_default();
        let invalid = |name, expected: &str| {
            StatusError::bad_request(format!("{name}: {:?} is not {expected}", given(name)))
        };
        let is_descending = match given("order") {
            "" | "asc" => false,
            "desc" => true,
            _ => return Err(invalid("order", "asc or desc")),
        };
        let offset = params.other("offset").unwrap_or("0").parse().ok();
        let offset = offset.ok_or_else(|| invalid("offset", "a number from 0"))?;
        let limit = match usize::try_from(params.limit) {
            Ok(0) => LIMIT_DEFAULT,
            Ok(limit) if limit <= LIMIT_MAX => limit,
            Ok(_) | Err(_) => {
                return Err(StatusError::bad_request(format!(
                    "limit: a view has at most {LIMIT_MAX} rows; use offset for the next ones"
                )));
            }
        };
        Ok(Self {
            query: ViewQuery {
                selector: Selector::parse(
                    &params.label_selector,
                    &params.field_selector,
                    resource,
                )?,
                search: given("search").to_lowercase(),
                owner: given("owner").to_owned(),
                sort: parse_sort(given("sortBy"), resource)?,
            },
            window: ViewWindow {
                is_descending,
                offset,
                limit,
            },
        })
    }
}

fn check_supported(params: &Params) -> Result<(), StatusError> {
    let mut others = params.others.clone();
    others.retain(|(name, _)| OWN_PARAMETERS.contains(&name.as_str()));
    let supported = Params {
        label_selector: params.label_selector.clone(),
        field_selector: params.field_selector.clone(),
        resource_version: params.resource_version.clone(),
        limit: params.limit,
        watch: params.watch,
        timeout_seconds: params.timeout_seconds,
        others,
        ..Params::default()
    };
    if supported == *params {
        return Ok(());
    }
    Err(StatusError::bad_request(
        "a view takes only the parameters sortBy, order, search, owner, offset, limit, \
         labelSelector, fieldSelector, resourceVersion, watch and timeoutSeconds",
    ))
}

fn parse_sort(wanted: &str, resource: &ResourceDescriptor) -> Result<ViewSort, StatusError> {
    let columns = resource.columns.iter().enumerate();
    let columns = columns.map(|(at, column)| (column.name.as_str(), ViewSort::Column(at)));
    let all = [("Name", ViewSort::Name)].into_iter().chain(columns);
    let all = all.chain([("Namespace", ViewSort::Namespace)]);
    let found = all.clone().find(|one| one.0.eq_ignore_ascii_case(wanted));
    match found {
        Some((_, sort)) => Ok(sort),
        None if wanted.is_empty() => Ok(ViewSort::Namespace),
        None => {
            let names: Vec<&str> = all.map(|(name, _)| name).collect();
            Err(StatusError::bad_request(format!(
                "sortBy: {} have no column {wanted:?}; choose one of {}",
                resource.plural,
                names.join(", ")
            )))
        }
    }
}

/// A page, with each row encoded once for as long as its object does not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ViewPage {
    pub(crate) total: usize,
    /// A revision identifies one state of one object.
    pub(crate) rows: Vec<(Revision, Bytes)>,
}

impl ViewPage {
    /// Encodes the page as one JSON line.
    pub(crate) fn encode(&self, resource: &ResourceDescriptor, window: ViewWindow) -> Bytes {
        let offset = window.offset;
        let total = self.total;
        let columns = Value::from(table::definitions(resource));
        let head = format!(
            "{{\"kind\":\"Table\",\"apiVersion\":\"meta.k8s.io/v1\",\"metadata\":{{}},\
             \"offset\":{offset},\"total\":{total},\"columnDefinitions\":{columns},\"rows\":["
        );
        let rows: Vec<&[u8]> = self.rows.iter().map(|(_, row)| &row[..]).collect();
        [head.as_bytes(), &rows.join(&b','), b"]}\n"]
            .concat()
            .into()
    }
}

/// The row of an object.
pub(crate) fn row(resource: &ResourceDescriptor, item: &KvItem, now: Timestamp) -> Value {
    let mut object = object::decode(item);
    let age = |then: Timestamp| duration::human_duration(now.as_second() - then.as_second());
    let mut cells = table::cells(resource, &object, &age, Some(now));
    for cell in &mut cells {
        if let Value::String(text) = cell
            && let Some((end, _)) = text.char_indices().nth(CELL_CHARS_MAX)
        {
            text.replace_range(end.., "…");
        }
    }
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("managedFields");
        // `kubectl apply` copies a Secret's data into an annotation.
        if kinds::strategy(resource.id()).is_confidential {
            metadata.remove("annotations");
        }
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            let is_short = |text: &str| text.len() <= ANNOTATION_BYTES_MAX;
            annotations.retain(|_, value| value.as_str().is_some_and(is_short));
        }
    }
    let mut row =
        json!({"object": {"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1"}});
    row["cells"] = cells.into();
    row["object"]["metadata"] = object["metadata"].take();
    row
}

#[cfg(test)]
mod tests;
