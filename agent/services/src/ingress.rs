//! The Ingress's decisions: `hosts.rs` finds the backend and the certificate for a host,
//! `request.rs` and `path.rs` rewrite a request, and `warnings.rs` explains what is not served.

pub(crate) mod path;

pub(crate) mod request;

pub(crate) mod rules;

pub(crate) mod hosts;

pub(crate) mod warnings;

#[cfg(test)]
mod tests;
