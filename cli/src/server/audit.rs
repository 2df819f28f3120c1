//! Audit log flags, with the same names as in kube-apiserver.

use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_apiserver::AuditOptions;
use stoa_apiserver::audit::AuditPolicy;
use stoa_manifests::text;

use crate::exit::{CliError, CliResult};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Audit log flags of `server`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Audit log")]
pub(super) struct Args {
    /// Path of the audit log, or "off" [default: DATA_DIR/audit.log]
    #[arg(long, env = "STOA_AUDIT_LOG_PATH", value_name = "FILE")]
    audit_log_path: Option<PathBuf>,
    /// Audit policy file (audit.k8s.io/v1) [default: log all writes, and reads of Secrets]
    #[arg(long, env = "STOA_AUDIT_POLICY_FILE", value_name = "FILE")]
    audit_policy_file: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated
    #[arg(
        long,
        env = "STOA_AUDIT_LOG_MAXSIZE",
        default_value_t = 100,
        value_name = "MB"
    )]
    audit_log_maxsize: u64,
    /// Number of rotated audit logs to keep; 0 keeps all
    #[arg(
        long,
        env = "STOA_AUDIT_LOG_MAXBACKUP",
        default_value_t = 5,
        value_name = "N"
    )]
    audit_log_maxbackup: usize,
    /// Days to keep rotated audit logs; 0 keeps them forever
    #[arg(
        long,
        env = "STOA_AUDIT_LOG_MAXAGE",
        default_value_t = 0,
        value_name = "DAYS"
    )]
    audit_log_maxage: u32,
}

impl Args {
    /// Returns the server's audit options, or `None` if auditing is off.
    pub(super) fn options(&self, data_dir: &Path) -> CliResult<Option<AuditOptions>> {
        let path = self.audit_log_path.clone();
        let path = path.unwrap_or_else(|| data_dir.join("audit.log"));
        let policy = self.policy()?;
        if path.as_os_str() == "off" {
            return Ok(None);
        }
        Ok(Some(AuditOptions {
            path,
            policy,
            file_bytes_max: self.audit_log_maxsize.max(1).saturating_mul(1 << 20),
            backups: self.audit_log_maxbackup,
            age_max: DAY.saturating_mul(self.audit_log_maxage),
        }))
    }

    fn policy(&self) -> CliResult<AuditPolicy> {
        let Some(path) = &self.audit_policy_file else {
            return Ok(AuditPolicy::builtin());
        };
        let shown = path.display();
        let unreadable = || CliError::usage(format!("--audit-policy-file {shown} cannot be read"));
        let bytes = std::fs::read(path).map_err(|error| unreadable().with_cause(error))?;
        let text = text::decode_lines(&bytes).map_err(|error| unreadable().with_cause(error))?;
        AuditPolicy::parse(&text)
            .map_err(|reason| CliError::usage(format!("--audit-policy-file {shown}: {reason}")))
    }
}
