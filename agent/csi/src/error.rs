//! `CsiError`: a failed call, and what is known about its effect.

use tonic::Code;

/// A call that did not succeed. Unless [`Self::is_rejection`], it may still have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{method} failed with {code:?}: {message}")]
pub struct CsiError {
    pub(crate) method: &'static str,
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl CsiError {
    /// Whether the plugin cannot do what was requested, so that neither this call nor an earlier
    /// one with the same arguments took effect.
    #[must_use]
    pub const fn is_rejection(&self) -> bool {
        matches!(
            self.code,
            Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted
        )
    }

    /// Whether the plugin does not know the volume or the node.
    #[must_use]
    pub const fn is_not_found(&self) -> bool {
        matches!(self.code, Code::NotFound)
    }

    /// Whether this instance of the plugin does not have the method.
    #[must_use]
    pub const fn is_unimplemented(&self) -> bool {
        matches!(self.code, Code::Unimplemented)
    }
}
