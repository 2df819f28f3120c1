//! Looks the accounts of submitters up. The runs of one account share a lookup, so a slow directory
//! service blocks one thread for each account, and no launch slot.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use stoa_runtime::edge::process::Login;
use tokio::task::spawn_blocking;

type LookupResult = Result<Option<Login>, Arc<io::Error>>;
type Lookup = Shared<BoxFuture<'static, LookupResult>>;

/// The lookups in progress, by account.
#[derive(Clone, Debug, Default)]
pub(super) struct AccountLookups(Arc<Mutex<BTreeMap<String, Lookup>>>);

impl AccountLookups {
    /// Joins the account's lookup, or starts one.
    pub(super) fn look_up(&self, name: &str) -> Lookup {
        let mut lookups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let start = || {
            let all = self.0.clone();
            let name = name.to_owned();
            let job = spawn_blocking(move || {
                let found = Login::look_up(&name);
                let mut all = all.lock().unwrap_or_else(PoisonError::into_inner);
                all.remove(&name);
                found
            });
            let result = job.map(|done| done.map_err(io::Error::other).flatten().map_err(Arc::new));
            result.boxed().shared()
        };
        lookups.entry(name.to_owned()).or_insert_with(start).clone()
    }
}
