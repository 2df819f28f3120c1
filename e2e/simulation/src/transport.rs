//! The clock, the random numbers, and the messages that are on their way.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;
use stoa_agent::task::RunId;
use stoa_client::{FailureStatus, ListWatchUpdate};
use stoa_manifests::bundle::Transaction;

use crate::stored_object::StoredObject;

/// 2030-01-01T00:00:00Z.
pub(crate) const START_MS: u64 = 1_893_456_000_000;

/// The end of a fault that lasts until further notice.
pub(crate) const NEVER_MS: u64 = u64::MAX;

/// How long a client waits for a response before it sends its request again.
const RETRY_MS: u64 = 1_000;

/// A client of the API server. The controllers of each epoch are clients of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ApiClient {
    User,
    Controllers(u64),
    Workloads(u64),
    Agent(usize),
    Provisioner,
    /// The server that holds the stream of the Mesos scheduler.
    MesosMaster,
}

/// One client's watch of one resource.
pub(crate) type WatchId = (ApiClient, &'static str);

pub(crate) type TransactionResponse = Result<Arc<[Value]>, FailureStatus>;

/// A transaction with the client's number for it.
#[derive(Debug)]
pub(crate) struct SentTransaction {
    pub client: ApiClient,
    pub id: u64,
    pub transaction: Transaction,
}

#[derive(Debug)]
pub(crate) enum SimulatedMessage {
    /// A request reaches the server. Unless the flag is set, no response reaches the client.
    Request(Rc<SentTransaction>, bool),
    Response(ApiClient, u64, TransactionResponse),
    /// A list request reaches the server.
    List(WatchId),
    /// Updates reach a client, unless their connection, which has this number, has been cut.
    Updates(WatchId, u64, Vec<ListWatchUpdate<Arc<StoredObject>>>),
    Process(usize, ProcessEvent),
}

impl SimulatedMessage {
    /// Returns the client, if the message crosses the network.
    pub(crate) fn remote_client(&self) -> Option<ApiClient> {
        match self {
            Self::Request(request, _) => Some(request.client),
            Self::Response(client, ..)
            | Self::List((client, _))
            | Self::Updates((client, _), ..) => Some(*client),
            Self::Process(..) => None,
        }
    }
}

/// The connection of a watch. It delivers in order.
#[derive(Debug)]
struct WatchConnection {
    number: u64,
    last_arrival_ms: u64,
}

#[derive(Debug)]
pub(crate) struct SimulatedNetwork {
    pub now_ms: u64,
    /// The share of messages that are lost, that are late, and that are repeated.
    pub fault_rate: f64,
    /// The state of SplitMix64, so that a seed does not depend on a library's version.
    random: u64,
    queue: BTreeMap<(u64, u64), SimulatedMessage>,
    sequence: u64,
    watches: BTreeMap<WatchId, WatchConnection>,
}

pub(crate) fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_millisecond(ms.cast_signed()).expect("a simulation lasts hours")
}

/// The difference between a host's clock and the true time, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockOffset(pub i64);

impl ClockOffset {
    pub(crate) const fn local_ms(self, true_ms: u64) -> u64 {
        true_ms.saturating_add_signed(self.0)
    }

    pub(crate) const fn true_ms(self, local_ms: u64) -> u64 {
        local_ms.saturating_add_signed(-self.0)
    }
}

impl SimulatedNetwork {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now_ms: START_MS,
            fault_rate: 0.0,
            random: seed,
            queue: BTreeMap::new(),
            sequence: 0,
            watches: BTreeMap::new(),
        }
    }

    pub(crate) fn draw(&mut self, range: Range<u64>) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start + (mixed ^ (mixed >> 31)) % (range.end - range.start)
    }

    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        (self.draw(0..1_000_000) as f64) < probability * 1e6
    }

    pub(crate) fn choose<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        all.get(self.draw(0..all.len().max(1) as u64) as usize)
            .cloned()
    }

    /// Picks an item of a list that is not empty.
    pub(crate) fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        self.choose(all).expect("the list is not empty")
    }

    /// Returns an offset of at most `most_ms` in either direction.
    pub(crate) fn clock_offset(&mut self, most_ms: u64) -> ClockOffset {
        ClockOffset(self.draw(0..2 * most_ms + 1).cast_signed() - most_ms.cast_signed())
    }

    fn is_faulty(&mut self) -> bool {
        self.chance(self.fault_rate)
    }

    pub(crate) fn delay_ms(&mut self) -> u64 {
        let range = if self.is_faulty() { 50..4_000 } else { 1..10 };
        self.draw(range)
    }

    pub(crate) fn schedule(&mut self, after_ms: u64, message: SimulatedMessage) {
        self.sequence += 1;
        let key = (self.now_ms + after_ms, self.sequence);
        self.queue.insert(key, message);
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.queue.first_key_value().map(|((at_ms, _), _)| *at_ms)
    }

    /// Returns a message that has arrived.
    pub(crate) fn receive(&mut self) -> Option<SimulatedMessage> {
        let first = self.queue.first_entry()?;
        (first.key().0 <= self.now_ms).then(|| first.remove())
    }

    /// Whether no message to or from the workload controllers of any epoch is on its way.
    pub(crate) fn are_workloads_idle(&self) -> bool {
        let mut clients = self
            .queue
            .values()
            .filter_map(SimulatedMessage::remote_client);
        !clients.any(|client| matches!(client, ApiClient::Workloads(_)))
    }

    /// Sends a transaction, and sends it again until a response arrives.
    pub(crate) fn submit(&mut self, client: ApiClient, id: u64, transaction: Transaction) {
        let request = Rc::new(SentTransaction {
            client,
            id,
            transaction,
        });
        let mut sent_ms = 0;
        while self.is_faulty() {
            // Either the request or its response is lost.
            if self.chance(0.5) {
                let at_ms = sent_ms + self.delay_ms();
                self.schedule(at_ms, SimulatedMessage::Request(Rc::clone(&request), false));
            }
            sent_ms += RETRY_MS;
        }
        if self.is_faulty() {
            let at_ms = sent_ms + self.draw(1..8_000);
            self.schedule(at_ms, SimulatedMessage::Request(Rc::clone(&request), false));
        }
        let at_ms = sent_ms + self.delay_ms();
        self.schedule(at_ms, SimulatedMessage::Request(request, true));
    }

    pub(crate) fn respond(&mut self, request: &SentTransaction, response: TransactionResponse) {
        let message = SimulatedMessage::Response(request.client, request.id, response);
        let delay_ms = self.delay_ms();
        self.schedule(delay_ms, message);
    }

    /// Turns the responses on their way into failures, because their servers are gone.
    pub(crate) fn fail_responses(&mut self) {
        for message in self.queue.values_mut() {
            if let SimulatedMessage::Response(_, _, response) = message {
                *response = Err(FailureStatus::from_response(503, b""));
            }
        }
    }

    /// Cuts a watch, which loses the updates on their way, and has its client list again.
    pub(crate) fn relist(&mut self, watch: WatchId) {
        self.watches.remove(&watch);
        let delay_ms = self.delay_ms();
        self.schedule(delay_ms, SimulatedMessage::List(watch));
    }

    /// Cuts all watches of a client.
    pub(crate) fn relist_all(&mut self, client: ApiClient) {
        let watches = self.watches.keys().filter(|(own, _)| *own == client);
        for watch in watches.copied().collect::<Vec<_>>() {
            self.relist(watch);
        }
    }

    pub(crate) fn disconnect(&mut self, client: ApiClient) {
        self.watches.retain(|(other, _), _| *other != client);
    }

    /// Starts a watch with the result of its list.
    pub(crate) fn connect(
        &mut self,
        watch: WatchId,
        list: Vec<ListWatchUpdate<Arc<StoredObject>>>,
    ) {
        self.sequence += 1;
        let connection = WatchConnection {
            number: self.sequence,
            last_arrival_ms: 0,
        };
        self.watches.insert(watch, connection);
        self.send_updates(watch, list);
    }

    pub(crate) fn is_connected(&self, watch: WatchId, number: u64) -> bool {
        let connection = self.watches.get(&watch);
        connection.is_some_and(|connection| connection.number == number)
    }

    /// Sends a change to the watches of its resource that `selects` accepts.
    pub(crate) fn broadcast(
        &mut self,
        plural: &str,
        update: &ListWatchUpdate<Arc<StoredObject>>,
        selects: impl Fn(ApiClient) -> bool,
    ) {
        let watches = self.watches.keys().copied();
        let watches = watches.filter(|(client, watched)| *watched == plural && selects(*client));
        for watch in watches.collect::<Vec<_>>() {
            if self.chance(self.fault_rate / 4.0) {
                self.relist(watch)
            } else {
                self.send_updates(watch, vec![update.clone()])
            }
        }
    }

    fn send_updates(&mut self, watch: WatchId, updates: Vec<ListWatchUpdate<Arc<StoredObject>>>) {
        let arrival_ms = self.now_ms + self.delay_ms();
        if let Some(connection) = self.watches.get_mut(&watch) {
            connection.last_arrival_ms = connection.last_arrival_ms.max(arrival_ms);
            let after_ms = connection.last_arrival_ms - self.now_ms;
            let message = SimulatedMessage::Updates(watch, connection.number, updates);
            self.schedule(after_ms, message);
        }
    }
}

/// A step of the host's own, which takes time.
#[derive(Clone, Debug)]
pub(crate) enum ProcessEvent {
    Checkpointed(RunId),
    Prepared(RunId),
    Ready(RunId, bool),
    Exit(RunId, i32),
}
