//! Backdating of certificates (`notBefore`), and the issue time that their serial numbers encode.

use stoa_client::clock::Validity;

use super::ClusterCa;
use crate::clock_record::CLOCK_MIN_S;

pub(super) const DAY_S: u64 = 24 * 60 * 60;

/// Certificates are backdated by at least this much. A host's clock may be wrong by up to 14 hours
/// where local time was mistaken for UTC. Other CAs use five minutes to an hour, but they do not run
/// on hosts whose clock has never been set.
const BACKDATE_S: u64 = DAY_S;

/// The backdating of Kubernetes. It is assumed for a serial number that does not encode the issue time.
pub(super) const KUBERNETES_BACKDATE_S: u64 = 5 * 60;

/// The first byte of a serial number that encodes the issue time.
const DATED_SERIAL_MARKER: u8 = 0x51;

/// Returns the latest `notBefore` for a certificate that is issued now.
const fn not_before_s(now_s: u64) -> u64 {
    now_s.saturating_sub(BACKDATE_S)
}

/// Returns `notBefore` for a cluster's first CA. The clock may be years ahead, and kubectl rejects a
/// CA that has not started, so the date is one that has certainly passed. An earlier one, such as
/// 1970, would make hosts whose clock is not set accept expired certificates.
pub(super) fn first_ca_start_s(now_s: u64) -> u64 {
    not_before_s(now_s.min(CLOCK_MIN_S))
}

/// Builds a serial number that encodes the issue time and ends with these eight bytes. It is
/// positive and has no leading zeros.
pub(super) fn dated_serial(now_s: u64, rest: [u8; 8]) -> Vec<u8> {
    [&[DATED_SERIAL_MARKER][..], &now_s.to_be_bytes()[3..], &rest].concat()
}

/// Returns the issue time of a certificate with this serial number and `notBefore`.
pub(super) fn issued_s(serial: &[u8], not_before: u64) -> u64 {
    match *serial {
        [DATED_SERIAL_MARKER, a, b, c, d, e, _, _, _, _, _, _, _, _] => {
            u64::from_be_bytes([0, 0, 0, a, b, c, d, e])
        }
        _ => not_before.saturating_add(KUBERNETES_BACKDATE_S),
    }
}

impl ClusterCa {
    /// Returns `notBefore` for a certificate that this CA signs now: the CA's own. A certificate that
    /// is issued while the clock is years ahead is then still valid once the clock is corrected.
    pub(super) fn start_s(&self, now_s: u64) -> u64 {
        let own = Validity::from_certificate(self.certificate());
        let own_s = own.and_then(|own| u64::try_from(own.not_before_s).ok());
        own_s.unwrap_or(u64::MAX).min(not_before_s(now_s))
    }

    /// Returns a message if the CA is not valid at this time, which may mean that the clock is
    /// wrong. kubectl, for example, rejects every certificate from a CA outside its validity
    /// period.
    #[must_use]
    pub fn clock_problem(&self, now_s: u64) -> Option<String> {
        let now_s = i64::try_from(now_s).unwrap_or(i64::MAX);
        Validity::from_certificate(self.certificate())?.error_at("the cluster CA's", now_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CertSubject, cert_identity};

    const NOW_S: u64 = 1_800_000_000;

    #[test]
    fn certificates_are_backdated_and_encode_their_issue_time() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        let pair = ca.issue(&CertSubject::Admin, &[], NOW_S).unwrap();
        let chain = pair.chain().unwrap();
        for certificate in &chain {
            let begins_s = Validity::from_certificate(certificate)
                .unwrap()
                .not_before_s;
            assert_eq!(begins_s, i64::try_from(CLOCK_MIN_S - DAY_S).unwrap());
        }
        assert_eq!(cert_identity(&chain[0]).unwrap().issued_s, NOW_S);
        // Other serial numbers may start with the same byte.
        for serial in [
            [DATED_SERIAL_MARKER; 16].as_slice(),
            &[DATED_SERIAL_MARKER, 7],
        ] {
            assert_eq!(issued_s(serial, NOW_S - KUBERNETES_BACKDATE_S), NOW_S);
        }
    }

    #[test]
    fn what_a_clock_far_ahead_has_issued_is_valid_after_its_correction() {
        let ahead_s = NOW_S + 3_000 * DAY_S;
        let ca = ClusterCa::create(NOW_S).unwrap();
        let (successor, _) = ca.successor(ahead_s).unwrap();
        assert_eq!(successor.clock_problem(NOW_S), None);
        for ca in [ca, successor] {
            let pair = ca
                .issue(&CertSubject::Agent("a".into()), &[], ahead_s)
                .unwrap();
            let validity = Validity::from_pem(pair.certificate.as_bytes()).unwrap();
            assert_eq!(validity.error_at("its", NOW_S.cast_signed()), None);
        }
    }

    #[test]
    fn a_cluster_that_was_created_far_ahead_is_valid_after_the_correction() {
        let ahead_s = NOW_S + 3_000 * DAY_S;
        let ca = ClusterCa::create(ahead_s).unwrap();
        let pair = ca.issue(&CertSubject::Admin, &[], ahead_s).unwrap();
        for certificate in pair.chain().unwrap() {
            let validity = Validity::from_certificate(&certificate).unwrap();
            assert_eq!(validity.error_at("its", NOW_S.cast_signed()), None);
        }
    }

    #[test]
    fn a_clock_before_the_ca_is_reported_with_both_times() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        let problem = ca.clock_problem(0).unwrap();
        for part in ["2025-12-31T00:00:00Z", "clock says 1970-01-01T00:00:00Z"] {
            assert!(problem.contains(part), "{problem}");
        }
    }
}
