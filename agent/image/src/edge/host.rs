//! What a pull needs to know about this host: its platform, and the private CAs of registries.

use std::env::consts::ARCH;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::error::ImageErrorKind;
use crate::manifest::Platform;

/// Returns the platform whose images this host runs.
pub(super) fn platform() -> Platform {
    let platform = Platform::from_rust_arch(ARCH);
    match amd64_level() {
        Some(level) => platform.with_amd64_level(level),
        None => platform,
    }
}

/// Returns the CPU's microarchitecture level, as the x86-64 psABI defines it.
#[cfg(target_arch = "x86_64")]
fn amd64_level() -> Option<u8> {
    macro_rules! has {
        ($($feature:tt)*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
    }
    let levels = [
        true,
        has!("cmpxchg16b" "popcnt" "sse3" "ssse3" "sse4.1" "sse4.2"),
        has!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe" "xsave"),
        has!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl"),
    ];
    u8::try_from(levels.into_iter().take_while(|has| *has).count()).ok()
}

#[cfg(not(target_arch = "x86_64"))]
const fn amd64_level() -> Option<u8> {
    None
}

/// Reads the certificates of the `*.crt` files in a registry's directory. They are read for
/// every pull, so that a new CA needs no restart.
pub(super) fn private_cas(dir: &Path) -> Result<Vec<CertificateDer<'static>>, ImageErrorKind> {
    let unreadable = |path: &Path, reason: String| {
        let path = path.display();
        ImageErrorKind::Host(format!("the agent cannot read the CA in {path}: {reason}"))
    };
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(unreadable(dir, error.to_string())),
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let mut found = Vec::new();
    for path in paths.filter(|path| path.extension().is_some_and(|ending| ending == "crt")) {
        let read = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect);
        let read: Vec<_> = read.map_err(|error| unreadable(&path, error.to_string()))?;
        if read.is_empty() {
            return Err(unreadable(&path, "it has no PEM certificate".to_owned()));
        }
        found.extend(read);
    }
    Ok(found)
}
