//! The validity of credentials: when they are renewed and warned of, and error messages for expired
//! or not yet valid certificates, with a hint about clock skew.
//!
//! TLS reports the dates to the verifying side only; the peer learns little more than that it was
//! rejected. The usual cause is a wrong host clock, not a bad certificate.

use std::error::Error;
use std::io;

use jiff::Timestamp;
use rustls::client::ResolvesClientCert;
use rustls::{AlertDescription, CertificateError, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::parse_x509_certificate;

const DAY_S: i64 = 24 * 60 * 60;

/// A credential that is in use is warned of this long before its end.
const EXPIRY_WARNING_S: i64 = 30 * DAY_S;

/// Whoever uses a credential for a day or less gets new ones routinely. The further hour is for
/// backdating.
const SHORT_LIVED_S: i64 = DAY_S + 60 * 60;

/// A third of the year for which the cluster issues certificates.
const RENEWAL_LEAD_S: i64 = 122 * DAY_S;

/// The validity period of a certificate or a token, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Start of the period (`notBefore`).
    pub not_before_s: i64,
    /// End of the period (`notAfter`).
    pub not_after_s: i64,
}

impl Validity {
    /// Returns the validity period of a certificate, or `None` if it does not parse.
    #[must_use]
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        Some(Self {
            not_before_s: parsed.validity().not_before.timestamp(),
            not_after_s: parsed.validity().not_after.timestamp(),
        })
    }

    /// Like [`Self::from_certificate`], for the first certificate in a PEM text.
    #[must_use]
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        Self::from_certificate(&CertificateDer::from_pem_slice(pem).ok()?)
    }

    /// Whether the last third of the period has begun. The cluster's certificates are valid from the
    /// start of its CA, so at most a third of a year counts.
    #[must_use]
    pub fn is_renewal_due(self, now_s: i64) -> bool {
        let lead_s = (self.lifetime_s() / 3).min(RENEWAL_LEAD_S);
        self.not_after_s.saturating_sub(now_s) < lead_s
    }

    /// Whether the credential's user needs a warning: it ends within 30 days, or has ended.
    #[must_use]
    pub const fn ends_soon(self, now_s: i64) -> bool {
        self.lifetime_s() > SHORT_LIVED_S
            && self.not_after_s.saturating_sub(now_s) < EXPIRY_WARNING_S
    }

    /// Returns the length of the period.
    #[must_use]
    pub const fn lifetime_s(self) -> i64 {
        self.not_after_s.saturating_sub(self.not_before_s)
    }

    /// Returns the validity period of the client certificate.
    pub(crate) fn from_client_cert(resolver: &dyn ResolvesClientCert) -> Option<Self> {
        let any = [
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384,
            SignatureScheme::ED25519,
            SignatureScheme::RSA_PSS_SHA256,
        ];
        Self::from_certificate(resolver.resolve(&[], &any)?.cert.first()?)
    }

    /// Returns an error message if the certificate is not valid at `now_s`. `owner` names its owner
    /// in the message.
    #[must_use]
    pub fn error_at(self, owner: &str, now_s: i64) -> Option<String> {
        let dates = if now_s < self.not_before_s {
            format!("is not valid until {}", format_time(self.not_before_s))
        } else if now_s > self.not_after_s {
            format!("expired at {}", format_time(self.not_after_s))
        } else {
            return None;
        };
        let now = format_time(now_s);
        Some(format!(
            "{owner} certificate {dates}, and this host's clock says {now}: correct the clock if \
             it is wrong, otherwise reissue the certificate"
        ))
    }
}

/// Formats `expires in 3 days, at TIME` or `expired at TIME`.
#[must_use]
pub fn describe_end(ends_s: i64, now_s: i64) -> String {
    let time = format_time(ends_s);
    if ends_s <= now_s {
        return format!("expired at {time}");
    }
    match ends_s.saturating_sub(now_s) / DAY_S {
        0 => format!("expires within a day, at {time}"),
        1 => format!("expires in 1 day, at {time}"),
        days => format!("expires in {days} days, at {time}"),
    }
}

/// Whether the peer has rejected this host's certificate for its dates.
#[must_use]
pub fn is_expired_alert(error: &(dyn Error + 'static)) -> bool {
    find_tls_error(error)
        == Some(&rustls::Error::AlertReceived(
            AlertDescription::CertificateExpired,
        ))
}

/// Returns an explanation if the error was caused by an expired or not yet valid certificate.
/// `local` is the validity period of the local certificate, if known.
#[must_use]
pub fn explain_validity_error(
    error: &(dyn Error + 'static),
    local: Option<Validity>,
    now_s: Option<i64>,
) -> Option<String> {
    let seconds = |time: &UnixTime| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let theirs = |not_before_s, not_after_s, now: &UnixTime| {
        Validity {
            not_before_s,
            not_after_s,
        }
        .error_at("the peer's", seconds(now))
    };
    let error = find_tls_error(error)?;
    if let rustls::Error::AlertReceived(AlertDescription::CertificateExpired) = error {
        return Some(explain_expired_alert(local, now_s));
    }
    let rustls::Error::InvalidCertificate(refused) = error else {
        return None;
    };
    if let CertificateError::NotValidYetContext { time, not_before } = refused {
        return theirs(seconds(not_before), i64::MAX, time);
    }
    if let CertificateError::ExpiredContext { time, not_after } = refused {
        return theirs(i64::MIN, seconds(not_after), time);
    }
    None
}

/// Explains a `CertificateExpired` alert from the peer, which carries no details.
fn explain_expired_alert(local: Option<Validity>, now_s: Option<i64>) -> String {
    let by_local_clock = local
        .zip(now_s)
        .and_then(|(local, now_s)| local.error_at("this host's", now_s));
    if let Some(problem) = by_local_clock {
        return problem;
    }
    let mut text =
        "according to the peer's clock, this host's certificate has expired or is not yet valid"
            .to_owned();
    if let Some(local) = local {
        text += &format!(
            "; it is valid from {} to {}",
            format_time(local.not_before_s),
            format_time(local.not_after_s)
        );
    }
    if let Some(now_s) = now_s {
        text += &format!("; this host's clock says {}", format_time(now_s));
    }
    text + ": correct whichever clock is wrong"
}

/// Finds the rustls error in the source chain. `io::Error` hides its inner error from `source`, so
/// it is unwrapped explicitly.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    fn unwrap_io<'a>(cause: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
        if let Some(found) = cause.downcast_ref::<rustls::Error>() {
            return Some(found);
        }
        unwrap_io(cause.downcast_ref::<io::Error>()?.get_ref()?)
    }
    causes(error).find_map(unwrap_io)
}

/// Iterates over an error and its sources.
pub(crate) fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    let mut next = Some(error);
    std::iter::from_fn(move || {
        let this = next?;
        next = this.source();
        Some(this)
    })
}

/// Formats Unix seconds as RFC 3339.
#[must_use]
pub fn format_time(second: i64) -> String {
    Timestamp::from_second(second).map_or_else(|_| format!("second {second}"), |at| at.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::error::error_chain;

    const NOW_S: i64 = 1_800_000_000;
    const NOW: &str = "2027-01-15T08:00:00Z";

    fn at(second: i64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(second.unsigned_abs()))
    }

    /// Wraps a rustls error in two `io::Error`s, as the HTTP client does.
    fn wrapped(error: rustls::Error) -> io::Error {
        io::Error::other(io::Error::other(error))
    }

    #[test]
    fn a_validity_error_reports_both_times() {
        let early = CertificateError::NotValidYetContext {
            time: at(NOW_S),
            not_before: at(NOW_S + 7_200),
        };
        let late = CertificateError::ExpiredContext {
            time: at(NOW_S),
            not_after: at(NOW_S - 7_200),
        };
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        for (error, times) in [
            (early.into(), [NOW, "2027-01-15T10:00:00Z"]),
            (late.into(), [NOW, "2027-01-15T06:00:00Z"]),
            (alert, [NOW, "2027-01-15T09:00:00Z"]),
        ] {
            let own = Validity {
                not_before_s: NOW_S + 3_600,
                not_after_s: NOW_S + 9_999,
            };
            let error = wrapped(error);
            let text = explain_validity_error(&error, Some(own), Some(NOW_S)).unwrap();
            assert!(text.contains("clock"), "{text}");
            assert!(times.iter().all(|time| text.contains(time)), "{text}");
            assert!(error_chain(&error).contains("clock"), "{error}");
        }
    }

    #[test]
    fn peer_rejection_of_a_locally_valid_certificate_suggests_clock_skew() {
        let own = Validity {
            not_before_s: NOW_S - 60,
            not_after_s: NOW_S + 60,
        };
        assert_eq!(own.error_at("its", NOW_S), None);
        let alert = rustls::Error::AlertReceived(AlertDescription::CertificateExpired);
        let text = explain_validity_error(&alert, Some(own), Some(NOW_S)).unwrap();
        for part in ["the peer's clock", "2027-01-15T07:59:00Z", NOW] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn renewals_and_warnings_depend_on_the_lifetime() {
        // The lifetime and what is left of it in days, and whether a renewal and a warning are due.
        for (lifetime, left, expected) in [
            (366, 123, (false, false)),
            (366, 121, (true, false)),
            (3_000, 123, (false, false)),
            (3_000, 29, (true, true)),
            (366, -1, (true, true)),
            (10, 9, (false, true)),
            (1, 0, (true, false)),
        ] {
            let not_after_s = NOW_S + left * DAY_S;
            let validity = Validity {
                not_before_s: not_after_s - lifetime * DAY_S,
                not_after_s,
            };
            let due = (validity.is_renewal_due(NOW_S), validity.ends_soon(NOW_S));
            assert_eq!(due, expected, "{left} of {lifetime} days");
        }
    }

    #[test]
    fn other_errors_get_no_clock_skew_hint() {
        let unknown = rustls::Error::from(CertificateError::UnknownIssuer);
        assert_eq!(explain_validity_error(&wrapped(unknown), None, None), None);
        assert_eq!(
            explain_validity_error(&io::Error::other("broken"), None, None),
            None
        );
    }
}
