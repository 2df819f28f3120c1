//! How this binary was built: version, commit and profile.

/// What `stoa --version` prints after the name.
pub(crate) const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (commit ",
    env!("STOA_COMMIT"),
    ", profile ",
    env!("STOA_PROFILE"),
    ")"
);

/// Logs a warning if this binary was built without optimisation.
pub(crate) fn warn_if_unoptimised() {
    if env!("STOA_OPT_LEVEL") == "0" {
        tracing::warn!(
            profile = env!("STOA_PROFILE"),
            "this build is not optimised; use `cargo build --release -p stoa` for production and benchmarks"
        );
    }
}
