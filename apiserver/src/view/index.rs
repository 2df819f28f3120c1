//! The keys of the objects that match a view's query, in its order. An object is decoded only if
//! neither its key nor a search in its JSON text decides.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::registry::{Column, ColumnSource, ResourceDescriptor};
use stoa_objects::{keys, object};
use stoa_store::KvItem;

use super::{ViewQuery, ViewSort, ViewWindow, order};
use crate::object_index::ObjectIndex;
use crate::table;

/// Bytes that sort in the view's order.
type Rank = Arc<[u8]>;

/// The index of one query.
#[derive(Debug)]
pub(crate) struct ViewIndex {
    resource: Arc<ResourceDescriptor>,
    query: ViewQuery,
    /// True if a cell can match the search only if the object's JSON text does.
    is_search_literal: bool,
    ranks: HashMap<Arc<[u8]>, Rank>,
    sorted: BTreeSet<(Rank, Arc<[u8]>)>,
}

impl ViewIndex {
    pub(crate) fn new(resource: Arc<ResourceDescriptor>, query: ViewQuery) -> Self {
        let is_literal = |column: &Column| {
            matches!(
                column.source,
                ColumnSource::First(_) | ColumnSource::AgentPhase | ColumnSource::Health
            )
        };
        let is_unescaped = |c: char| matches!(c, ' '..='~') && c != '"' && c != '\\';
        Self {
            is_search_literal: resource.columns.iter().all(is_literal)
                && query.search.chars().all(is_unescaped),
            resource,
            query,
            ranks: HashMap::new(),
            sorted: BTreeSet::new(),
        }
    }

    /// The keys on a page.
    pub(crate) fn page(&self, window: ViewWindow) -> Vec<&[u8]> {
        let all = self.sorted.iter().map(|(_, key)| &**key);
        if window.is_descending {
            all.rev().skip(window.offset).take(window.limit).collect()
        } else {
            all.skip(window.offset).take(window.limit).collect()
        }
    }

    /// Returns `None` if the object does not match.
    fn rank(&self, item: &KvItem) -> Option<Rank> {
        let query = &self.query;
        let parts = keys::parse(&item.key)?;
        let namespace = parts.namespace.unwrap_or_default();
        let name = parts.name;
        let json = object::stored_json(item);
        let object = LazyCell::new(|| object::decode(item));
        let text = LazyCell::new(|| str::from_utf8(json).unwrap_or_default());
        let is_selected = || {
            query.selector.is_everything()
                || query.selector.may_match(json) && query.selector.matches(&object)
        };
        let is_owned = || {
            query.owner.is_empty()
                || text.contains(&query.owner) && has_owner(&object, &query.owner)
        };
        let may_be_found =
            || !self.is_search_literal || text.to_ascii_lowercase().contains(&query.search);
        let is_found = || {
            query.search.is_empty()
                || self.is_found_in(name)
                || self.is_found_in(namespace)
                || may_be_found() && self.is_found_in_cells(&object)
        };
        if !(is_owned() && is_selected() && is_found()) {
            return None;
        }
        let mut rank = Vec::with_capacity(item.key.len() + 32);
        match query.sort {
            ViewSort::Namespace => {}
            ViewSort::Name => order::push_text(&mut rank, name.as_bytes()),
            ViewSort::Column(at)
                if self.resource.columns.get(at)?.source == ColumnSource::Health =>
            {
                // The worst comes first. As for ages, the time is a fixed one.
                let health = stoa_health::of_object(&object, Timestamp::MAX);
                rank.push(health.map_or(u8::MAX, |health| u8::MAX - health.level as u8));
            }
            ViewSort::Column(at) => {
                // A rank must not depend on the present time, so ages count from a fixed one.
                let age =
                    |then: Timestamp| format!("{}s", Timestamp::MAX.as_second() - then.as_second());
                let cells = table::cells(&self.resource, &object, &age, None);
                order::push_cell(
                    &mut rank,
                    self.resource.columns.get(at)?,
                    cells.get(at + 1)?,
                );
            }
        }
        order::push_text(&mut rank, namespace.as_bytes());
        order::push_text(&mut rank, name.as_bytes());
        Some(rank.into())
    }

    fn is_found_in(&self, text: &str) -> bool {
        text.to_lowercase().contains(&self.query.search)
    }

    /// Times, ages and health are not searched, because what the user sees of them changes by itself.
    fn is_found_in_cells(&self, object: &Value) -> bool {
        let cells = table::cells(&self.resource, object, &|_| String::new(), None);
        let mut cells = self.resource.columns.iter().zip(cells.iter().skip(1));
        cells.any(|(column, cell)| match cell {
            Value::String(text) => column.type_ != "date" && self.is_found_in(text),
            Value::Number(_) | Value::Bool(_) => self.is_found_in(&cell.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => false,
        })
    }
}

fn has_owner(object: &Value, uid: &str) -> bool {
    let owners = object["metadata"]["ownerReferences"].as_array();
    owners.is_some_and(|owners| owners.iter().any(|owner| owner["uid"] == uid))
}

impl ObjectIndex for ViewIndex {
    fn set(&mut self, key: &[u8], item: Option<&KvItem>) {
        if let Some((key, rank)) = self.ranks.remove_entry(key) {
            self.sorted.remove(&(rank, key));
        }
        if let Some(rank) = item.and_then(|item| self.rank(item)) {
            let key: Arc<[u8]> = key.into();
            self.ranks.insert(Arc::clone(&key), Arc::clone(&rank));
            self.sorted.insert((rank, key));
        }
    }

    fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.sorted.iter().map(|(_, key)| &**key)
    }

    fn reads_values(&self) -> bool {
        let query = &self.query;
        matches!(query.sort, ViewSort::Column(_))
            || !(query.selector.is_everything()
                && query.search.is_empty()
                && query.owner.is_empty())
    }
}
