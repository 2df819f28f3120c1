//! Test certificates: the CA that a cluster's servers share, and invalid certificates that servers
//! must reject.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use stoa_apiserver::pki::{CertAndKey, CertSubject, ClusterCa};

use crate::TestResult;

/// Loads or creates the CA that the initial servers share, as `stoa up` does.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn shared_ca(dir: &Path) -> TestResult<ClusterCa> {
    Ok(ClusterCa::load_or_create(dir, now_s()?)?)
}

/// Issues a certificate for an agent that never joined.
///
/// # Errors
/// Fails if the certificate cannot be issued.
pub fn issue_agent_cert(ca: &ClusterCa, name: &str) -> TestResult<CertAndKey> {
    Ok(ca.issue(&CertSubject::Agent(name.to_owned()), &[], now_s()?)?)
}

fn now_s() -> TestResult<u64> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(now.as_secs())
}

/// Creates an untrusted CA in the files `ca.crt` and `ca.key`.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn create_foreign_ca(dir: &Path) -> TestResult<()> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    // Use the real CA's name, so that only the signature differs.
    params
        .distinguished_name
        .push(DnType::CommonName, "stoa-ca");
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?;
    fs::create_dir_all(dir)?;
    fs::write(dir.join("ca.crt"), certificate.pem())?;
    fs::write(dir.join("ca.key"), key.serialize_pem())?;
    Ok(())
}

/// Writes an admin certificate and key to `into`, signed by the CA in `ca`. It is valid from 1
/// January of the first year to 1 January of the second.
///
/// # Errors
/// Fails if the files cannot be read or written.
pub fn write_admin_cert(
    ca: &Path,
    into: &Path,
    years: (i32, i32),
) -> TestResult<(PathBuf, PathBuf)> {
    let ca_key = KeyPair::from_pem(&fs::read_to_string(ca.join("ca.key"))?)?;
    let issuer = Issuer::from_ca_cert_pem(&fs::read_to_string(ca.join("ca.crt"))?, ca_key)?;
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "admin");
    params
        .distinguished_name
        .push(DnType::OrganizationName, "system:masters");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = date_time_ymd(years.0, 1, 1);
    params.not_after = date_time_ymd(years.1, 1, 1);
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    fs::create_dir_all(into)?;
    let files = (into.join("admin.crt"), into.join("admin.key"));
    fs::write(&files.0, certificate.pem())?;
    fs::write(&files.1, key.serialize_pem())?;
    Ok(files)
}
