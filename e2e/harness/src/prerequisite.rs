//! Test prerequisites, such as a client program, etcd or root. A test with an unmet prerequisite is
//! ignored, with the reason in its name.

use std::path::{Path, PathBuf};

use libtest_mimic::Trial;

use crate::{command, host, nemesis};

/// Maximum length of the reason in a test's name.
const REASON_MAX: usize = 120;

/// Whether this host meets a prerequisite.
#[derive(Clone, Debug)]
pub enum Prerequisite {
    /// Met. The programs are in this directory, or in `PATH` if it is empty.
    Met(PathBuf),
    /// Not met, with a one-line reason.
    Missing(String),
}

impl Prerequisite {
    /// No prerequisite.
    #[must_use]
    pub const fn none() -> Self {
        Self::Met(PathBuf::new())
    }

    /// Requires an installed program.
    #[must_use]
    pub fn program(name: &str) -> Self {
        if command::is_installed(name) {
            Self::none()
        } else {
            Self::Missing(format!("{name} is not installed"))
        }
    }

    /// Requires the virtual environment with the clients from `PyPI`.
    #[must_use]
    pub fn pypi() -> Self {
        let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
        let venv = host::repository_root().join(target).join("e2e-venv");
        if venv.join("wanted").is_file() {
            Self::Met(venv.join("bin"))
        } else {
            Self::missing("`stoa-e2e install` installs the Python clients")
        }
    }

    /// Requires Chromium, haproxy, Node and the npm packages of `e2e/console`.
    #[must_use]
    pub fn browser() -> Self {
        for name in ["chromium", "haproxy", "node"] {
            if let missing @ Self::Missing(_) = Self::program(name) {
                return missing;
            }
        }
        let marker = "e2e/console/node_modules/installed-lock.json";
        if host::repository_root().join(marker).is_file() {
            Self::none()
        } else {
            Self::missing("`stoa-e2e install` installs the npm packages")
        }
    }

    /// Requires support for network partitions, full disks and simulated power loss.
    #[must_use]
    pub fn nemesis() -> Self {
        nemesis::unavailable_reason().map_or(Self::none(), Self::Missing)
    }

    /// Returns the name of a test that always runs, but skips `part` if the prerequisite is not
    /// met.
    #[must_use]
    pub fn test_name(&self, name: &str, part: &str) -> String {
        match self {
            Self::Met(_) => name.to_owned(),
            Self::Missing(why) => format!("{name} WITHOUT {part}: {why}"),
        }
    }

    /// Creates an unmet prerequisite from error output, whose last line is the reason.
    #[must_use]
    pub fn missing(output: &str) -> Self {
        let last = output.lines().rfind(|line| !line.trim().is_empty());
        let line = last.unwrap_or("no reason given").trim();
        Self::Missing(line.chars().take(REASON_MAX).collect())
    }

    /// Creates the test, marked as ignored if the prerequisite is not met. `test` fails by
    /// panicking.
    pub fn trial(&self, name: &str, test: impl FnOnce(&Path) + Send + 'static) -> Trial {
        match self.clone() {
            Self::Met(dir) => Trial::test(name, move || {
                test(&dir);
                Ok(())
            }),
            Self::Missing(why) => {
                let name = format!("{name} SKIPPED: {why}");
                Trial::test(name, move || Err(why.into())).with_ignored_flag(true)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmet_prerequisite_appears_in_the_test_name() {
        let trial = Prerequisite::program("no-such-client").trial("a::b", |_| ());
        assert!(trial.has_ignored_flag());
        assert_eq!(
            trial.name(),
            "a::b SKIPPED: no-such-client is not installed"
        );
        let trial = Prerequisite::missing("pip:\n no network \n\n").trial("c", |_| ());
        assert_eq!(trial.name(), "c SKIPPED: no network");
        assert!(!Prerequisite::none().trial("d", |_| ()).has_ignored_flag());
        assert_eq!(Prerequisite::none().test_name("e", "f"), "e");
        let name = Prerequisite::missing("no root").test_name("e", "f");
        assert_eq!(name, "e WITHOUT f: no root");
    }
}
