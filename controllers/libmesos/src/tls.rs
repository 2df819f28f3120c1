//! The TLS settings for connections to masters, from Mesos's `LIBPROCESS_SSL_*` variables
//! (`docs/ssl.md` in Mesos).

/// The prefix of all variables.
const PREFIX: &str = "LIBPROCESS_SSL_";

/// Variables of Mesos that do not apply. A Stoa server authenticates Mesos clients by password, not
/// by certificate, and this library uses only modern ciphers and never falls back to plain text.
const WITHOUT_EFFECT: [&str; 9] = [
    "CERT_FILE",
    "KEY_FILE",
    "CIPHERS",
    "ECDH_CURVE",
    "VERIFY_DEPTH",
    "SUPPORT_DOWNGRADE",
    "ENABLE_SSL_V3",
    "ENABLE_TLS_V1_0",
    "ENABLE_TLS_V1_1",
];

/// How to secure a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MasterTlsSettings {
    /// Whether the server's certificate and name are verified.
    pub(crate) verifies: bool,
    /// A PEM file of CAs. Without it and `ca_dir`, the CAs of the system are trusted.
    pub(crate) ca_file: Option<String>,
    pub(crate) ca_dir: Option<String>,
    pub(crate) allows_1_2: bool,
    pub(crate) allows_1_3: bool,
    /// What the user should know about these settings.
    pub(crate) warnings: Vec<String>,
}

impl MasterTlsSettings {
    /// Returns the settings, or `None` for plain HTTP. An `https://` address always gets TLS.
    ///
    /// Unlike Mesos, it verifies by default. Otherwise any host on the way could get the password.
    pub(crate) fn from_variables(
        is_https: bool,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let text = |name: &str| variable(&format!("{PREFIX}{name}")).filter(|v| !v.is_empty());
        let flag = |name: &str| match text(name).as_deref() {
            None => Ok(None),
            Some("true" | "1") => Ok(Some(true)),
            Some("false" | "0") => Ok(Some(false)),
            Some(other) => Err(format!(
                "{PREFIX}{name} is {other:?}: expected true, false, 1 or 0"
            )),
        };
        if flag("ENABLED")? != Some(true) && !is_https {
            return Ok(None);
        }
        let ca_file = text("CA_FILE");
        let ca_dir = text("CA_DIR");
        // Of the two spellings, `true` wins.
        let verifies = flag("VERIFY_SERVER_CERT")?.max(flag("VERIFY_CERT")?);
        let verifies = verifies.unwrap_or(true);
        let unused = WITHOUT_EFFECT.iter().filter(|name| text(name).is_some());
        let unused = unused.map(|name| format!("{PREFIX}{name} has no effect"));
        let unverified = (!verifies).then(|| {
            format!(
                "the master's certificate is not verified: set {PREFIX}CA_FILE and \
                 {PREFIX}VERIFY_SERVER_CERT=true"
            )
        });
        Ok(Some(Self {
            verifies,
            ca_file,
            ca_dir,
            allows_1_2: flag("ENABLE_TLS_V1_2")?.unwrap_or(true),
            allows_1_3: flag("ENABLE_TLS_V1_3")?.unwrap_or(true),
            warnings: unused.chain(unverified).collect(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(is_https: bool, variables: &str) -> Result<Option<MasterTlsSettings>, String> {
        MasterTlsSettings::from_variables(is_https, |name| {
            let name = format!("{}=", name.strip_prefix(PREFIX)?);
            let mut all = variables.split(' ');
            all.find_map(|one| one.strip_prefix(&name).map(str::to_owned))
        })
    }

    #[test]
    fn variables_decide_on_tls_and_verification() {
        for (is_https, variables, verifies) in [
            (false, "", None),
            (false, "ENABLED=0 CA_FILE=ca", None),
            (false, "ENABLED=1", Some(true)),
            (false, "ENABLED=true CA_DIR=cas", Some(true)),
            (false, "ENABLED=1 VERIFY_CERT=1", Some(true)),
            (true, "VERIFY_CERT=1 VERIFY_SERVER_CERT=0", Some(true)),
            (true, "ENABLED=false", Some(true)),
            (true, "CA_FILE=ca VERIFY_SERVER_CERT=false", Some(false)),
        ] {
            let found = settings(is_https, variables).unwrap();
            assert_eq!(found.map(|tls| tls.verifies), verifies, "{variables}");
        }
    }

    #[test]
    fn wrong_and_unused_variables_are_reported() {
        let error = settings(false, "ENABLED=yes").unwrap_err();
        assert!(error.starts_with("LIBPROCESS_SSL_ENABLED is \"yes\""));
        let tls = settings(true, "KEY_FILE=key").unwrap().unwrap();
        assert_eq!(tls.warnings, ["LIBPROCESS_SSL_KEY_FILE has no effect"]);
    }
}
