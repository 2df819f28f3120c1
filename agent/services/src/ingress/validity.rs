//! `SecretValidity`: when, and for which hosts, the content of a well-formed Secret is accepted.
//!
//! It is only reported. The Ingress serves a certificate regardless, because its clients decide.

use jiff::Timestamp;
use rustls_pki_types::CertificateRevocationListDer;
use stoa_manifests::wire::{ANY_HOST, ConfigData, DEFAULT_HOST};
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::client_certificates::pem_objects;

#[derive(Debug)]
pub(crate) enum SecretValidity {
    Certificate {
        start: Timestamp,
        end: Timestamp,
        /// In lower case.
        names: Vec<String>,
    },
    /// The earliest end of any list.
    RevocationLists { end: Timestamp },
}

impl SecretValidity {
    pub(crate) fn of_certificate(der: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let mut names = Vec::new();
        let extension = parsed.subject_alternative_name().ok()?;
        for name in extension.iter().flat_map(|it| &it.value.general_names) {
            if let GeneralName::DNSName(name) = name {
                names.push(name.to_lowercase());
            }
        }
        // Clients that use OpenSSL then accept the common name.
        if names.is_empty() {
            let common = parsed.subject().iter_common_name();
            names.extend(common.filter_map(|it| it.as_str().ok().map(str::to_lowercase)));
        }
        Some(Self::Certificate {
            start: timestamp(parsed.validity().not_before),
            end: timestamp(parsed.validity().not_after),
            names,
        })
    }

    pub(crate) fn of_revocation_lists(data: &ConfigData) -> Option<Self> {
        let lists = pem_objects::<CertificateRevocationListDer<'static>>(data, "ca.crl")?;
        let ends = lists
            .iter()
            .filter_map(|der| parse_x509_crl(der).ok()?.1.next_update());
        let end = ends.map(timestamp).min()?;
        Some(Self::RevocationLists { end })
    }

    /// Says why connections to the host fail at this time.
    pub(crate) fn problem(&self, host: &str, now: Timestamp) -> Option<String> {
        match self {
            Self::RevocationLists { end } => (*end < now).then(|| {
                format!("a list in ca.crl expired at {end}, so its issuer's clients are rejected; renew it")
            }),
            Self::Certificate { end, .. } if *end < now => {
                Some(format!("the certificate in tls.crt expired at {end}; renew it"))
            }
            Self::Certificate { start, .. } if now < *start => {
                Some(format!("the certificate in tls.crt is not valid before {start}; check its issuer's clock"))
            }
            Self::Certificate { names, .. } => {
                let is_covered = [ANY_HOST, DEFAULT_HOST].contains(&host) || names.iter().any(|name| covers(name, host));
                (!is_covered).then(|| format!("the certificate in tls.crt is not for {host}; issue one with that name"))
            }
        }
    }
}

fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, own)| own == domain),
        None => name == host,
    }
}

/// The last day of the year 9999, which means "never", is beyond the range of a `Timestamp`.
fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair,
        date_time_ymd,
    };

    use super::*;

    fn june(year: u32) -> Timestamp {
        format!("{year}-06-01T00:00:00Z").parse().unwrap()
    }

    #[test]
    fn a_certificate_is_valid_for_its_names_and_its_period() {
        let mut params =
            CertificateParams::new(["A.test".to_owned(), "*.b.test".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2030, 1, 1);
        params.not_after = date_time_ymd(2031, 1, 1);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let validity = SecretValidity::of_certificate(certificate.der()).unwrap();
        for host in ["a.test", "x.b.test", "*.b.test", ANY_HOST, DEFAULT_HOST] {
            assert_eq!(validity.problem(host, june(2030)), None);
        }
        for (host, year, expected) in [
            ("b.test", 2030, "not for b.test"),
            ("x.y.b.test", 2030, "not for x.y.b.test"),
            ("a.test", 2029, "not valid before 2030-01-01"),
            ("a.test", 2031, "expired at 2031-01-01"),
        ] {
            let problem = validity.problem(host, june(year)).unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn a_revocation_list_expires() {
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2030, 1, 1),
            next_update: date_time_ymd(2031, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let pem = params.signed_by(&issuer).unwrap().pem().unwrap();
        let mut data = ConfigData::default();
        data.bytes
            .insert("ca.crl".to_owned(), ByteString(pem.into_bytes()));
        let validity = SecretValidity::of_revocation_lists(&data).unwrap();
        let is_expired = |year| validity.problem(ANY_HOST, june(year)).is_some();
        assert_eq!([2030, 2031].map(is_expired), [false, true]);
    }
}
