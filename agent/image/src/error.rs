//! Image pull errors, with messages that say how to fix the problem.

use std::time::Duration;

use stoa_client::edge::outgoing::FailedResponse;
use stoa_runtime::StartBlocker;
use stoa_runtime::edge::files::is_disk_full;

use crate::fetch::error::FetchError;

/// A task's image could not be pulled or used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot use the image {image}: {fault}")]
pub struct ImageError {
    /// The image name, as written in the task.
    pub image: String,
    /// The cause.
    pub fault: ImageErrorKind,
}

impl ImageError {
    /// Returns the `StartBlocker` for this error. Each blocker maps to a status reason that
    /// Kubernetes tools recognise.
    pub const fn start_blocker(&self) -> StartBlocker {
        match self.fault {
            ImageErrorKind::InvalidName(_) => StartBlocker::ImageName,
            ImageErrorKind::Absent => StartBlocker::ImageAbsent,
            ImageErrorKind::NotRoot
            | ImageErrorKind::NotFound { .. }
            | ImageErrorKind::Denied { .. }
            | ImageErrorKind::WithSecrets { .. }
            | ImageErrorKind::RateLimited { .. }
            | ImageErrorKind::Unreachable { .. }
            | ImageErrorKind::OtherPlatform { .. }
            | ImageErrorKind::DigestMismatch { .. }
            | ImageErrorKind::Malformed(_)
            | ImageErrorKind::InvalidArchive(_)
            | ImageErrorKind::NoSpace { .. }
            | ImageErrorKind::Host(_)
            | ImageErrorKind::Cancelled => StartBlocker::Image,
        }
    }

    /// Whether a retry some minutes later may succeed. The agent has already retried brief
    /// failures.
    pub const fn is_transient(&self) -> bool {
        matches!(
            self.fault,
            ImageErrorKind::Unreachable { .. }
                | ImageErrorKind::RateLimited { .. }
                | ImageErrorKind::WithSecrets {
                    is_missing: true,
                    ..
                }
        )
    }

    /// Returns how long the registry wants the agent to wait before a retry.
    pub fn retry_after(&self) -> Duration {
        /// Bounds the effect of a misconfigured registry.
        const MAX: Duration = Duration::from_secs(3_600);
        if let ImageErrorKind::RateLimited { retry_after, .. } = self.fault {
            return retry_after.min(MAX);
        }
        Duration::ZERO
    }

    /// Whether the pull was cancelled because the run was stopped. The request to stop the run has
    /// its own reason.
    #[cfg(test)]
    pub const fn is_cancelled(&self) -> bool {
        matches!(self.fault, ImageErrorKind::Cancelled)
    }

    /// Whether the disk is full, which is not the task's fault.
    pub const fn is_disk_full(&self) -> bool {
        matches!(self.fault, ImageErrorKind::NoSpace { .. })
    }
}

/// The cause of an image error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageErrorKind {
    /// The image name is malformed.
    #[error("{0}")]
    InvalidName(String),
    /// The image is not present, and the pull policy is `Never`.
    #[error(
        "it is not on this host for a task with these credentials, and imagePullPolicy is Never; \
         set it to IfNotPresent to pull the image, or use `stoa image load`"
    )]
    Absent,
    /// The agent is not root, so it cannot set file ownership.
    #[error(
        "this agent does not run as root, so it cannot unpack an image with its file ownership; \
         start it as root or under `stoa up` on a host that allows user namespaces, or run a command without an image"
    )]
    NotRoot,
    /// There is no such image.
    #[error("{at} has no such image; check its name and tag")]
    NotFound {
        /// The registry, directory or file where the image was looked up.
        at: String,
    },
    /// The registry denied access.
    #[error(
        "{host} denies it ({code}); either there is no such image, or it needs credentials: add a \
         Secret with them to imagePullSecrets. A locally built image needs `stoa image load`"
    )]
    Denied {
        /// The registry.
        host: String,
        /// Its status and text.
        code: FailedResponse,
    },
    /// The registry refused the image to a task that has pull Secrets.
    #[error("{refusal} ({secrets})")]
    WithSecrets {
        /// The registry's last response.
        refusal: Box<ImageErrorKind>,
        /// Which Secrets were tried, and why the others were not.
        secrets: String,
        /// Whether one of the Secrets does not exist yet, or a credential provider has failed.
        is_missing: bool,
    },
    /// The registry's rate limit was reached.
    #[error(
        "{host} is rate limiting requests from this host; wait, or add a Secret to \
         imagePullSecrets, since authenticated users get a higher limit"
    )]
    RateLimited {
        /// The registry.
        host: String,
        /// The registry's `Retry-After`, or zero.
        retry_after: Duration,
    },
    /// The connection failed or broke.
    #[error("cannot pull it from {host}: {why}")]
    Unreachable {
        /// The registry.
        host: String,
        /// What went wrong.
        why: String,
    },
    /// The image is for another platform.
    #[error("it is for {offered}, but this host is {here}; use an image for this host's platform")]
    OtherPlatform {
        /// The image's platforms.
        offered: String,
        /// This host's platform.
        here: String,
    },
    /// The content does not match its digest.
    #[error(
        "{what} has the digest {found}, but {wanted} was expected; it was modified or corrupted \
         in transit: push the image again"
    )]
    DigestMismatch {
        /// The part of the image that does not match.
        what: String,
        /// The actual digest.
        found: String,
        /// The expected digest.
        wanted: String,
    },
    /// The image is malformed.
    #[error("{0}; build it again")]
    Malformed(String),
    /// An uploaded file is not an archive of images.
    #[error("{0}; write it with `docker save` or `podman save`")]
    InvalidArchive(String),
    /// The disk is full.
    #[error(
        "not enough disk space on the agent: {free} bytes are free, and the agent keeps a \
         reserve; free some space or run the task elsewhere"
    )]
    NoSpace {
        /// The free disk space, in bytes.
        free: u64,
    },
    /// A local failure on this host.
    #[error("{0}")]
    Host(String),
    /// The pull was cancelled.
    #[error("image pull cancelled")]
    Cancelled,
}

impl ImageErrorKind {
    /// Whether other credentials may succeed. Some registries hide private images behind 404.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::NotFound { .. })
    }

    /// Converts a fetch error into an image error. `at` is the registry, directory or file that the
    /// image comes from.
    pub(crate) fn from_fetch_error(error: &FetchError, at: &str) -> Self {
        let at = at.to_owned();
        match error {
            FetchError::HttpStatus(code) => match code.status.as_u16() {
                401 | 403 => Self::Denied {
                    host: at,
                    code: code.clone(),
                },
                404 => Self::NotFound { at },
                429 => Self::RateLimited {
                    host: at,
                    retry_after: Duration::ZERO,
                },
                _ => Self::Unreachable {
                    host: at,
                    why: format!("it returned {code}"),
                },
            },
            FetchError::RetryLater { after, .. } => Self::RateLimited {
                host: at,
                retry_after: *after,
            },
            FetchError::Invalid(_)
            | FetchError::Unreachable(_)
            | FetchError::Stalled(_)
            | FetchError::Interrupted { .. } => Self::Unreachable {
                host: at,
                why: stoa_client::error_chain(error),
            },
            FetchError::DigestMismatch { found, wanted } => Self::DigestMismatch {
                what: "a layer".to_owned(),
                found: format!("sha256:{found}"),
                wanted: format!("sha256:{wanted}"),
            },
            FetchError::NoSpace { free } => Self::NoSpace { free: *free },
            FetchError::Disk { source, .. } if is_disk_full(source) => Self::NoSpace { free: 0 },
            FetchError::UnpackFailed(reason) => {
                Self::Malformed(format!("a layer cannot be unpacked: {reason}"))
            }
            FetchError::OverQuota(_) | FetchError::Disk { .. } => {
                Self::Host(stoa_client::error_chain(error))
            }
            FetchError::Cancelled => Self::Cancelled,
        }
    }

    /// Returns a function that wraps an I/O error from the local operation that `what` describes.
    pub(crate) fn host(what: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| {
            if is_disk_full(&error) {
                Self::NoSpace { free: 0 }
            } else {
                Self::Host(format!("the agent cannot {what}: {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_how_to_fix_them() {
        let responded =
            |code| FetchError::HttpStatus(http::StatusCode::from_u16(code).unwrap().into());
        for (problem, may_pass, part) in [
            (responded(404), false, "h.io has no such image"),
            (responded(401), false, "imagePullSecrets"),
            (responded(403), false, "imagePullSecrets"),
            (responded(429), true, "rate limiting"),
            (
                responded(500),
                true,
                "it returned 500 Internal Server Error",
            ),
            (
                FetchError::Stalled(60),
                true,
                "no data received for 60 seconds",
            ),
            (FetchError::NoSpace { free: 5 }, false, "5 bytes are free"),
            (
                FetchError::UnpackFailed("odd".to_owned()),
                false,
                "cannot be unpacked: odd; build",
            ),
        ] {
            let error = ImageError {
                image: "h.io/a".to_owned(),
                fault: ImageErrorKind::from_fetch_error(&problem, "h.io"),
            };
            let reported = error.to_string();
            assert!(
                reported.starts_with("cannot use the image h.io/a: "),
                "{reported}"
            );
            assert!(reported.contains(part), "{reported}");
            let found = (error.start_blocker(), error.is_transient());
            assert_eq!(found, (StartBlocker::Image, may_pass), "{reported}");
        }
    }
}
