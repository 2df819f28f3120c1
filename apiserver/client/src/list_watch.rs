//! List-watch state: a paginated list, then a watch from its resourceVersion, and a relist when
//! that version has expired.
//!
//! [`ListWatchCursor`] determines the next request; `edge/list_watch.rs` sends it.

use crate::error::ApiRequestError;

/// An update from a list-watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListWatchUpdate<T> {
    /// A list starts. Objects that it does not contain have been deleted.
    Reset,
    /// The object was listed, added or modified.
    Item(T),
    /// The object was deleted. Holds its last state.
    Deleted(T),
    /// The list is complete as of this resourceVersion.
    Synced(String),
}

impl<T> ListWatchUpdate<T> {
    /// Converts the update's object, if it has one.
    ///
    /// # Errors
    /// That of `convert`.
    pub fn try_map<U, E>(
        self,
        convert: impl FnOnce(T) -> Result<U, E>,
    ) -> Result<ListWatchUpdate<U>, E> {
        Ok(match self {
            Self::Reset => ListWatchUpdate::Reset,
            Self::Item(object) => ListWatchUpdate::Item(convert(object)?),
            Self::Deleted(object) => ListWatchUpdate::Deleted(convert(object)?),
            Self::Synced(version) => ListWatchUpdate::Synced(version),
        })
    }
}

/// One page of a list.
#[derive(Clone, Debug)]
pub struct ListedPage<T> {
    /// The objects on this page.
    pub items: Vec<T>,
    /// The resourceVersion of the whole list.
    pub version: String,
    /// The continue token, or `None` on the last page.
    pub next: Option<String>,
}

/// One event of a watch.
#[derive(Clone, Debug)]
pub struct Event<T> {
    /// The change, or `None` for a bookmark.
    pub change: Option<ListWatchUpdate<T>>,
    /// The resourceVersion from which the watch can resume.
    pub version: String,
}

/// The progress of a list-watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListWatchCursor {
    /// The next request is the first page of a list.
    #[default]
    Unlisted,
    /// The next request is the page with this continue token.
    Listing(String),
    /// The next request is a watch from this resourceVersion.
    Watching(String),
}

impl ListWatchCursor {
    /// Advances past a page and returns its updates.
    #[must_use]
    pub(crate) fn on_page<T>(&mut self, page: ListedPage<T>) -> Vec<ListWatchUpdate<T>> {
        let mut changes = Vec::with_capacity(page.items.len() + 2);
        if *self == Self::Unlisted {
            changes.push(ListWatchUpdate::Reset);
        }
        changes.extend(page.items.into_iter().map(ListWatchUpdate::Item));
        *self = match page.next {
            Some(token) => Self::Listing(token),
            None => {
                changes.push(ListWatchUpdate::Synced(page.version.clone()));
                Self::Watching(page.version)
            }
        };
        changes
    }

    /// Advances to the resourceVersion of an event.
    pub fn advance(&mut self, version: String) {
        if !version.is_empty() {
            *self = Self::Watching(version);
        }
    }

    /// Handles a failure. Restarts the list if the resourceVersion has expired or the server
    /// rejects the continue token. Otherwise the same request is retried.
    pub fn on_error(&mut self, error: &ApiRequestError) {
        let listing = matches!(self, Self::Listing(_));
        if error.is_expired() || listing && !error.is_transient() {
            *self = Self::Unlisted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::FailureStatus;

    fn page(items: &[u8], next: Option<&str>) -> ListedPage<u8> {
        ListedPage {
            items: items.to_vec(),
            version: "7".into(),
            next: next.map(str::to_owned),
        }
    }

    fn status_error(code: u16) -> ApiRequestError {
        FailureStatus {
            code,
            ..FailureStatus::default()
        }
        .into()
    }

    #[test]
    fn cursor_lists_then_watches_and_relists_on_expiry() {
        let mut cursor = ListWatchCursor::default();
        let changes = cursor.on_page(page(&[1, 2], Some("more")));
        assert_eq!(
            changes,
            [
                ListWatchUpdate::Reset,
                ListWatchUpdate::Item(1),
                ListWatchUpdate::Item(2)
            ]
        );
        cursor.on_error(&status_error(503));
        assert_eq!(
            cursor,
            ListWatchCursor::Listing("more".into()),
            "the same page again"
        );
        let changes = cursor.on_page(page(&[3], None));
        assert_eq!(
            changes,
            [
                ListWatchUpdate::Item(3),
                ListWatchUpdate::Synced("7".into())
            ]
        );
        cursor.advance("9".into());
        cursor.advance(String::new());
        cursor.on_error(&status_error(500));
        assert_eq!(cursor, ListWatchCursor::Watching("9".into()));
        cursor.on_error(&status_error(410));
        assert_eq!(cursor, ListWatchCursor::Unlisted);
        for code in [400, 410] {
            let mut listing = ListWatchCursor::Listing("old".into());
            listing.on_error(&status_error(code));
            assert_eq!(listing.on_page(page(&[], None))[0], ListWatchUpdate::Reset);
        }
    }
}
