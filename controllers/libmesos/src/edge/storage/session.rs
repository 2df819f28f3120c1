//! Sends storage calls to any server that responds, and retries them until a deadline.

use std::io;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::StorageFailure;
use crate::edge::connection::{CallResponse, MasterConnection, basic};
use crate::edge::{detect, system, tls};
use crate::masters::{MasterLocation, MasterSearch, MasterSearchStep};
use crate::storage::{StorageCall, StorageEnvelope, WriterTerm};

const MASTER_VARIABLE: &str = "STOA_MESOS_MASTER";
const PRINCIPAL_VARIABLE: &str = "STOA_MESOS_PRINCIPAL";
const SECRET_VARIABLE: &str = "STOA_MESOS_SECRET";
const SECRET_FILE_VARIABLE: &str = "STOA_MESOS_SECRET_FILE";

/// Makes `MasterSearch` back off for at most half a second. Aurora gives a write three seconds.
const FAILOVER_MS: u64 = 5_000;

/// Where a State or Log is kept.
#[derive(Debug, Clone)]
pub(in crate::edge) struct StorageTarget {
    store: String,
    location: MasterLocation,
    /// The `user:password` that the application has for ZooKeeper, or nothing.
    digest: Vec<u8>,
}

impl StorageTarget {
    /// `zookeeper` lists the ZooKeeper servers, if the Java class has any. The environment takes
    /// precedence, because a framework may need those servers to be a real ZooKeeper.
    pub(in crate::edge) fn new(
        store: String,
        zookeeper: Option<&str>,
        digest: Vec<u8>,
    ) -> Result<Self, String> {
        let discovered = zookeeper.map(|servers| {
            let hosts = servers.split('/').next().unwrap_or_default();
            format!("zk://{hosts}/mesos")
        });
        let master = variable(MASTER_VARIABLE).or(discovered).ok_or_else(|| {
            format!("{store} is kept by Stoa's servers: set {MASTER_VARIABLE} to their host:port")
        })?;
        let target = Self {
            store,
            location: MasterLocation::parse(&master)?,
            digest,
        };
        tls::client_config(target.location.is_https())?;
        target.authorization()?;
        Ok(target)
    }

    /// Returns the `Authorization` header. The file is read each time, because tokens rotate.
    fn authorization(&self) -> Result<Option<String>, String> {
        let secret = match variable(SECRET_FILE_VARIABLE) {
            Some(path) => std::fs::read_to_string(&path)
                .map(|secret| Some(secret.trim_end_matches('\n').to_owned()))
                .map_err(|error| format!("cannot read {SECRET_FILE_VARIABLE} {path}: {error}"))?,
            None => variable(SECRET_VARIABLE),
        };
        match (variable(PRINCIPAL_VARIABLE), secret) {
            (Some(name), Some(secret)) => Ok(Some(basic(format!("{name}:{secret}")))),
            (None, None) => Ok((!self.digest.is_empty()).then(|| basic(&self.digest))),
            (Some(_), None) | (None, Some(_)) => Err(format!(
                "set {PRINCIPAL_VARIABLE} together with {SECRET_VARIABLE} or {SECRET_FILE_VARIABLE}"
            )),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The connection of one worker.
#[derive(Debug)]
pub(in crate::edge) struct StorageSession {
    target: StorageTarget,
    connection: Option<MasterConnection>,
    /// The term of a log's writer, while it lasts.
    pub(super) term: Option<WriterTerm>,
    /// Whether any server has ever responded.
    has_connected: bool,
    /// When the current operation gives up.
    pub(super) deadline: Instant,
    /// Whether an attempt of the last call ended without a known outcome.
    pub(super) was_repeated: bool,
}

impl StorageSession {
    pub(super) fn new(target: StorageTarget) -> Self {
        Self {
            target,
            connection: None,
            term: None,
            has_connected: false,
            deadline: Instant::now(),
            was_repeated: false,
        }
    }

    /// Sends a call until a server completes or refuses it.
    pub(super) fn call<T: DeserializeOwned>(
        &mut self,
        call: &StorageCall<'_>,
    ) -> Result<T, StorageFailure> {
        let store = &self.target.store;
        let body = serde_json::to_vec(&StorageEnvelope { store, call });
        let body = body.map_err(|error| StorageFailure::Failed(error.to_string()))?;
        let mut search = MasterSearch::new(FAILOVER_MS);
        let mut problem = "earlier operations took too long".to_owned();
        self.was_repeated = false;
        while Instant::now() < self.deadline {
            let mut connection = match self.connection.take().and_then(MasterConnection::if_idle) {
                Some(connection) => connection,
                None => self.connect(&mut search, &mut problem)?,
            };
            let authorization = self.target.authorization();
            let authorization = authorization.map_err(StorageFailure::Failed)?;
            let mut headers = vec![("Content-Type", "application/json")];
            headers.extend(authorization.as_deref().map(|v| ("Authorization", v)));
            let address = connection.address().to_owned();
            problem = match connection.call(call.path(), &headers, &body) {
                Ok(response) if !matches!(response.status, 429 | 500..) => {
                    self.has_connected = true;
                    self.connection = Some(connection);
                    return decode(&address, &response).map_err(StorageFailure::Failed);
                }
                Ok(response) => format!("{address}: {} {}", response.status, response.text),
                Err(error) => format!("{address}: {error}"),
            };
            system::log(&problem);
            self.was_repeated = true;
            self.target.location.rotate();
        }
        Err(StorageFailure::Timeout(problem))
    }

    /// Connects to the next server. `problem` keeps the latest failure.
    fn connect(
        &mut self,
        search: &mut MasterSearch,
        problem: &mut String,
    ) -> Result<MasterConnection, StorageFailure> {
        let mut is_first = !self.was_repeated;
        let mut has_tls_error = false;
        while Instant::now() < self.deadline {
            let failure = match search.next(system::random_fraction()) {
                MasterSearchStep::Try(address) => match MasterConnection::open_master(&address) {
                    Ok(connection) => return Ok(connection),
                    Err(error) => {
                        has_tls_error |= error.kind() == io::ErrorKind::InvalidData;
                        format!("{address}: {error}")
                    }
                },
                // The settings are wrong, so waiting does not help.
                MasterSearchStep::Backoff(_) if has_tls_error && !self.has_connected => {
                    return Err(StorageFailure::Failed(std::mem::take(problem)));
                }
                MasterSearchStep::Backoff(backoff_ms) => {
                    if !std::mem::take(&mut is_first) {
                        std::thread::sleep(Duration::from_millis(backoff_ms));
                    }
                    match detect::resolve_masters(&self.target.location) {
                        Ok(addresses) => {
                            search.start_round(addresses);
                            continue;
                        }
                        Err(error) => format!("{error}; {MASTER_VARIABLE} can name the servers"),
                    }
                }
            };
            if failure != *problem {
                system::log(&failure);
            }
            *problem = failure;
            self.target.location.rotate();
        }
        Err(StorageFailure::Timeout(std::mem::take(problem)))
    }
}

fn decode<T: DeserializeOwned>(address: &str, response: &CallResponse) -> Result<T, String> {
    let text = &response.text;
    match response.status {
        200 => serde_json::from_str(text)
            .map_err(|error| format!("{address} sent an invalid response: {error}")),
        400 => Err(text.clone()),
        401 => Err(format!(
            "{address}: {text}\nState and Log take the credentials from {PRINCIPAL_VARIABLE} and \
             {SECRET_VARIABLE}"
        )),
        404 => Err(format!(
            "{address} does not store State or Log: it must be a Stoa server"
        )),
        status => Err(format!("{address}: {status} {text}")),
    }
}
