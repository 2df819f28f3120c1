//! Authentication of requests, re-authorisation of long-running ones, and the credentials of this
//! server.

pub(crate) mod access_grant;
pub(crate) mod agent_cas;
pub(crate) mod agent_names;
pub(crate) mod authenticator;
pub(crate) mod browser_checks;
pub(crate) mod cert_rotation;
pub(crate) mod console_sessions;
pub(crate) mod expiries;
pub(crate) mod header_checks;
pub(crate) mod join_tokens;
pub(crate) mod oidc;
pub(crate) mod reauthorizer;
pub(crate) mod refusals;
pub(crate) mod restored;
pub(crate) mod session_renewal;
pub(crate) mod token_auth;
pub(crate) mod token_file;
