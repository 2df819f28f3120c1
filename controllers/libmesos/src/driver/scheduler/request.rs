//! Requests from a scheduler to its driver.

use prost::Message as _;

use crate::proto::{List, Operation};

/// `Offer.Operation.Type` LAUNCH.
const LAUNCH: u64 = 1;

/// A request from the application to its scheduler driver. Protobuf messages are passed as encoded
/// bytes.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SchedulerRequest {
    /// Apply operations to offers.
    Accept {
        /// `OfferID`s.
        offers: Vec<Vec<u8>>,
        /// `Offer.Operation`s.
        operations: Vec<Vec<u8>>,
        /// `Filters`.
        filters: Vec<u8>,
    },
    /// Decline offers.
    Decline {
        /// `OfferID`s.
        offers: Vec<Vec<u8>>,
        /// `Filters`.
        filters: Vec<u8>,
    },
    /// Resume offers for these roles, or for all roles if the list is empty.
    Revive(Vec<String>),
    /// Suppress offers for these roles, or for all roles if the list is empty.
    Suppress(Vec<String>),
    /// Kill the task with this `TaskID`.
    Kill(Vec<u8>),
    /// Acknowledge this `TaskStatus`.
    Acknowledge(Vec<u8>),
    /// Reconcile the tasks of these `TaskStatus`es, or all tasks if the list is empty.
    Reconcile(Vec<Vec<u8>>),
    /// Send a framework message to an executor.
    Message {
        /// The `ExecutorID`.
        executor: Vec<u8>,
        /// The `SlaveID`.
        agent: Vec<u8>,
        /// The payload.
        data: Vec<u8>,
    },
    /// Request resources. Each element is an encoded Mesos `Request` message.
    Resources(Vec<Vec<u8>>),
    /// Update the framework.
    Update {
        /// The new `FrameworkInfo`.
        info: Vec<u8>,
        /// Roles whose offers are suppressed.
        suppressed: Vec<String>,
        /// The new `OfferConstraints`.
        constraints: Option<Vec<u8>>,
    },
}

impl SchedulerRequest {
    /// Builds a request that launches `tasks` (encoded `TaskInfo`s) on `offers`. If `tasks` is
    /// empty, the request declines the offers.
    pub(crate) fn launch(offers: Vec<Vec<u8>>, tasks: Vec<Vec<u8>>, filters: Vec<u8>) -> Self {
        if tasks.is_empty() {
            return Self::Decline { offers, filters };
        }
        let launch = Operation {
            kind: LAUNCH,
            launch: Some(List { items: tasks }),
            launch_group: None,
        };
        let operations = vec![launch.encode_to_vec()];
        Self::Accept {
            offers,
            operations,
            filters,
        }
    }
}
