//! Reads a list page by page. No I/O.
//!
//! The pages of a list show one state of the cluster, as long as the server keeps that state. In a busy
//! cluster it may expire first. The list then continues at the next key of the latest state, so an object
//! that exists throughout is still listed exactly once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use stoa_client::ApiRequestError;
use stoa_manifests::codec;

use crate::url::with_query;

/// The position in a list.
#[derive(Debug)]
pub struct PageCursor {
    /// With the selectors and the limit.
    path: String,
    /// The path of the next request, until the list has ended.
    next: Option<String>,
}

/// A page of a list or of a Table. Its objects or rows are not decoded yet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RawPage {
    metadata: ListMeta,
    /// The columns of a Table.
    pub column_definitions: Value,
    #[serde(alias = "rows")]
    items: Option<Vec<Box<RawValue>>>,
}

impl PageCursor {
    /// Starts at the first page. `first_page` has further parameters of only that request.
    #[must_use]
    pub fn new(path: &str, page_size: &str, first_page: &[(&str, &str)]) -> Self {
        let path = with_query(path, &[("limit", page_size)]);
        Self {
            next: Some(with_query(&path, first_page)),
            path,
        }
    }

    /// Returns the path to request, unless the list has ended.
    #[must_use]
    pub fn next_path(&self) -> Option<&str> {
        self.next.as_deref()
    }

    /// Advances past the response to that request. Returns its page, unless its state has expired.
    ///
    /// # Errors
    /// Any other failure of the request.
    pub fn advance(
        &mut self,
        response: Result<RawPage, ApiRequestError>,
    ) -> Result<Option<RawPage>, ApiRequestError> {
        let path_with = |token: Option<&String>| {
            let token = token.filter(|token| !token.is_empty())?;
            Some(with_query(&self.path, &[("continue", token)]))
        };
        match response {
            Ok(page) => {
                self.next = path_with(page.metadata.continue_.as_ref());
                Ok(Some(page))
            }
            Err(ApiRequestError::Status(status)) if status.code == 410 => {
                let next = path_with(status.continue_token.as_ref());
                // A server that repeats a token would be asked for ever.
                if next.is_none() || next == self.next {
                    return Err(ApiRequestError::Status(status));
                }
                self.next = next;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

impl RawPage {
    /// Returns a page with one object.
    #[must_use]
    pub fn of_one(item: Box<RawValue>) -> Self {
        Self {
            items: Some(vec![item]),
            ..Self::default()
        }
    }

    /// Returns the text of each item.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.items.iter().flatten().map(|item| item.get())
    }

    /// Decodes the items. Skips those that fail, such as objects from a newer release.
    pub fn decode<K: DeserializeOwned>(&self) -> impl Iterator<Item = K> {
        self.texts().filter_map(|text| codec::from_str(text).ok())
    }
}

#[cfg(test)]
mod tests {
    use stoa_client::FailureStatus;

    use super::*;

    fn response(code: u16, token: &str) -> Result<RawPage, ApiRequestError> {
        let body = format!(r#"{{"metadata": {{"continue": "{token}"}}, "items": [1]}}"#);
        if code == 200 {
            return Ok(codec::from_str(&body).unwrap());
        }
        Err(FailureStatus::from_response(code, body.as_bytes()).into())
    }

    #[test]
    fn an_expired_list_continues_in_the_latest_state() {
        let mut cursor = PageCursor::new("/a", "2", &[("first", "1")]);
        for (path, code, token) in [
            ("/a?limit=2&first=1", 200, "old"),
            ("/a?limit=2&continue=old", 410, "new"),
            ("/a?limit=2&continue=new", 200, ""),
        ] {
            assert_eq!(cursor.next_path(), Some(path));
            let page = cursor.advance(response(code, token)).unwrap();
            assert_eq!(page.is_some(), code == 200);
        }
        assert_eq!(cursor.next_path(), None);
    }

    #[test]
    fn a_list_that_cannot_continue_fails() {
        for (code, token) in [(410, ""), (410, "old"), (500, "new")] {
            let mut cursor = PageCursor::new("/a", "2", &[]);
            cursor.advance(response(200, "old")).unwrap();
            assert!(cursor.advance(response(code, token)).is_err(), "{token}");
        }
    }
}
