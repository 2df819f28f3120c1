//! Services on one agent: the routing table, DNS, the proxy and the Ingress.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod route;

pub use route::{
    EndpointHost, EndpointScope, RouteEndpoint, ServiceFrontend, ServiceId, ServicePortId,
    ServicePortRoute, ServiceProtocol, SourceRange,
};
