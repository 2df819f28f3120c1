//! Reads the objects of a list in batches, so that a large list is never loaded or decrypted as a whole.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use stoa_objects::keys;
use stoa_objects::selector::Selector;
use stoa_store::{KvItem, StoreView};

use super::{ListPage, ListRequest, ListRest, RemainingCount, continue_token, matches};
use crate::vault::Vault;

/// Stored bytes that one batch reads, whether they match or not. Parsing them takes about a millisecond.
pub(super) const BATCH_BYTES: usize = 128 << 10;

/// A position among the objects of a view that a selector matches. It yields batches, which may be empty.
#[derive(Clone, Debug)]
pub struct ListCursor {
    view: StoreView,
    vault: Arc<Vault>,
    prefix: Bytes,
    selector: Selector,
    /// If given, only the objects with these keys can match.
    candidates: Option<Arc<[Bytes]>>,
    /// The least key that has not been read; `None` at the end.
    next: Option<Bytes>,
    /// How many more objects it may yield.
    limit: usize,
}

/// Finds one page of a list, a batch at a time.
#[derive(Debug)]
pub struct PageScan<'a> {
    cursor: ListCursor,
    wanted: &'a ListRequest,
    page: ListPage,
    /// How many more bytes of objects the page may hold.
    bytes_left: usize,
}

impl ListCursor {
    /// Starts at the first object with this key prefix. `candidates` are in key order.
    #[must_use]
    pub fn new(
        (view, vault): (StoreView, Arc<Vault>),
        prefix: Bytes,
        selector: Selector,
        candidates: Option<Vec<Bytes>>,
    ) -> Self {
        Self {
            view,
            vault,
            next: Some(prefix.clone()),
            prefix,
            selector,
            candidates: candidates.map(Arc::from),
            limit: usize::MAX,
        }
    }

    /// The keys to which an index has narrowed the list.
    #[must_use]
    pub fn candidates(&self) -> Option<&[Bytes]> {
        self.candidates.as_deref()
    }

    /// Returns true if more than one batch may be left.
    #[must_use]
    pub fn is_large(&self) -> bool {
        let Some(first) = &self.next else {
            return false;
        };
        let read_max = if self.selector.is_everything() {
            self.limit
        } else {
            usize::MAX
        };
        let mut bytes = 0;
        self.stored_from(first).take(read_max).any(|item| {
            bytes += item.value.len();
            bytes > BATCH_BYTES
        })
    }

    fn stored_from<'a>(&'a self, first: &'a [u8]) -> Box<dyn Iterator<Item = KvItem> + 'a> {
        let Some(keys) = &self.candidates else {
            let items = self.view.range(Bound::Included(first), Bound::Unbounded);
            return Box::new(items.take_while(|item| item.key.starts_with(&self.prefix)));
        };
        let rest = &keys[keys.partition_point(|key| **key < *first)..];
        Box::new(rest.iter().filter_map(|key| self.view.get(key)))
    }

    /// The key alone excludes most objects that a selector on name or namespace does not match.
    fn may_match(&self, key: &[u8]) -> bool {
        let allows = |path, value| {
            self.selector
                .exact_field(path)
                .is_none_or(|own| own == value)
        };
        self.selector.fields.is_empty()
            || keys::parse(key).is_none_or(|parts| {
                allows("metadata.name", parts.name)
                    && allows("metadata.namespace", parts.namespace.unwrap_or_default())
            })
    }
}

impl Iterator for ListCursor {
    type Item = Vec<KvItem>;

    fn next(&mut self) -> Option<Vec<KvItem>> {
        if self.limit == 0 {
            return None;
        }

        let first = self.next.clone()?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for item in self.stored_from(&first) {
            bytes += item.value.len();
            let key = item.key.clone();
            let opened = self.may_match(&key).then(|| self.vault.open(item));
            batch.extend(opened.filter(|item| matches(item, &self.selector)));
            if bytes > BATCH_BYTES || batch.len() == self.limit {
                next = Some([&key[..], &[0]].concat().into());
                break;
            }
        }
        self.next = next;
        self.limit -= batch.len();
        Some(batch)
    }
}

impl<'a> PageScan<'a> {
    /// The page will hold about `bytes_max` of its objects, and a cursor for the rest.
    #[must_use]
    pub fn new(mut cursor: ListCursor, wanted: &'a ListRequest, bytes_max: usize) -> Self {
        cursor.next = Some([&cursor.prefix, wanted.start.as_bytes()].concat().into());
        let limit = usize::try_from(wanted.limit)
            .ok()
            .filter(|limit| *limit > 0);
        cursor.limit = limit.unwrap_or(usize::MAX);
        let page = ListPage {
            revision: cursor.view.revision().max(1),
            ..ListPage::default()
        };
        Self {
            cursor,
            wanted,
            page,
            bytes_left: bytes_max,
        }
    }

    /// Returns true if the page may need more than one batch.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.cursor.is_large()
    }

    /// Returns the state that it reads.
    #[must_use]
    pub const fn view(&self) -> &StoreView {
        &self.cursor.view
    }

    /// Makes it read only the objects with these keys, which are in order. Call it before the first step.
    pub fn narrow(&mut self, keys: Vec<Bytes>) {
        self.cursor.candidates = Some(keys.into());
    }

    /// Reads one batch. Returns the page once it is complete.
    pub fn step(&mut self) -> Option<ListPage> {
        let is_complete = match self.cursor.next() {
            Some(batch) => {
                self.keep(batch);
                // A page with a limit is read to its end, because its continue token is sent first.
                self.page.rest.is_some() && self.wanted.limit == 0
            }
            None => self.find_next_page(),
        };
        (is_complete || self.cursor.next.is_none()).then(|| std::mem::take(&mut self.page))
    }

    fn keep(&mut self, batch: Vec<KvItem>) {
        if self.page.rest.is_some() {
            return;
        }
        let bytes = batch.iter().map(|item| item.value.len()).sum();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.page.items.extend(batch);
        self.page.rest =
            (self.bytes_left == 0).then(|| Box::new(ListRest::Stored(self.cursor.clone())));
    }

    /// Looks for one more match in the next batch, and sets the continue token if there is one.
    fn find_next_page(&mut self) -> bool {
        self.cursor.limit = 1;
        let found = self.cursor.next().and_then(|mut batch| batch.pop());
        self.cursor.limit = 0;
        let Some(next) = found else {
            return false;
        };
        let ListCursor {
            view,
            prefix,
            selector,
            ..
        } = &self.cursor;
        let start = String::from_utf8_lossy(&next.key[prefix.len()..]);
        // The number of remaining items is known only without selectors.
        let known = self
            .wanted
            .remaining
            .as_ref()
            .filter(|it| it.prefix == *prefix);
        self.page.remaining = selector.is_everything().then(|| match known {
            Some(before) => before.count.saturating_sub(self.wanted.limit).max(1),
            None => view.count_from(prefix, &next.key) as u64,
        });
        let prefix = String::from_utf8_lossy(prefix).into_owned();
        let counted = self
            .page
            .remaining
            .map(|count| RemainingCount { prefix, count });
        self.page.continue_ = Some(continue_token(Some(self.page.revision), &start, counted));
        true
    }
}
