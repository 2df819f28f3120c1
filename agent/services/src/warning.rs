//! A problem with a Service or Ingress that its owner must learn of through an event.

/// The content of a Warning event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RoutingWarning {
    pub(crate) api_version: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) reason: &'static str,
    /// It names no agent, so that all agents with the same problem share one event.
    pub(crate) message: String,
}
