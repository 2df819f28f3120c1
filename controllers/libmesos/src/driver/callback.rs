//! Callbacks to the application: Java method calls as plain values.

use super::DriverCall;

/// An argument of a callback. The driver itself is always passed first.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CallbackArgument {
    /// A message of `org.apache.mesos.Protos`: its class and its bytes.
    Message(&'static str, Vec<u8>),
    /// A `java.util.List` of protobuf messages: their class and the bytes of each message.
    Messages(&'static str, Vec<Vec<u8>>),
    /// A `byte[]`.
    Bytes(Vec<u8>),
    /// An `int`.
    Number(i32),
    /// A `String`.
    Text(String),
}

impl CallbackArgument {
    fn size(&self) -> usize {
        match self {
            Self::Message(_, bytes) | Self::Bytes(bytes) => bytes.len(),
            Self::Messages(_, messages) => messages.iter().map(Vec::len).sum(),
            Self::Text(text) => text.len(),
            Self::Number(_) => 0,
        }
    }
}

/// A pending call to a method of the application's `Scheduler` or `Executor`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Callback {
    /// Name of the method.
    pub(crate) method: &'static str,
    /// The arguments of the method.
    pub(crate) arguments: Vec<CallbackArgument>,
    /// An acknowledgement to send after the method returns, if the driver is still running.
    pub(crate) acknowledgement: Option<DriverCall>,
}

impl Callback {
    /// Creates a callback without an acknowledgement.
    pub(super) fn new(method: &'static str, arguments: Vec<CallbackArgument>) -> Self {
        let acknowledgement = None;
        Self {
            method,
            arguments,
            acknowledgement,
        }
    }

    /// Approximate memory use in bytes.
    pub(super) fn size(&self) -> usize {
        64 + self
            .arguments
            .iter()
            .map(CallbackArgument::size)
            .sum::<usize>()
    }
}
