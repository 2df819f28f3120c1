//! Reads lists page by page, so that memory does not follow their size.

use serde::de::DeserializeOwned;
use stoa_client::ApiRequestError;
use stoa_why::pages::{PageCursor, RawPage};

use super::{CliRequest, ClusterConnection, JSON};

/// The same as kubectl's.
const PAGE_SIZE: &str = "500";

/// A list that is being read.
#[derive(Debug)]
pub(crate) struct ListPages<'a> {
    cluster: &'a ClusterConnection,
    accept: &'static str,
    cursor: PageCursor,
}

impl ClusterConnection {
    /// Starts to read a list. `path` includes the selectors.
    pub(crate) fn pages(&self, path: &str, accept: &'static str) -> ListPages<'_> {
        ListPages {
            cluster: self,
            accept,
            cursor: PageCursor::new(path, PAGE_SIZE, &[]),
        }
    }

    /// Passes each item of a list to `visit`. Skips those that fail to decode, such as objects from a
    /// newer release.
    pub(crate) async fn for_each_item<K: DeserializeOwned>(
        &self,
        path: &str,
        mut visit: impl FnMut(K),
    ) -> Result<(), ApiRequestError> {
        let mut pages = self.pages(path, JSON);
        while let Some(page) = pages.next().await? {
            page.decode().for_each(&mut visit);
        }
        Ok(())
    }
}

impl ListPages<'_> {
    /// Returns the next page, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<RawPage>, ApiRequestError> {
        while let Some(path) = self.cursor.next_path() {
            let request = CliRequest::get(path).accept(self.accept);
            let response = self.cluster.send_for(request).await;
            if let Some(page) = self.cursor.advance(response)? {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}
