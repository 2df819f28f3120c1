//! What a job takes along from this process: its variables and its umask.

use std::collections::BTreeMap;
use std::ffi::OsString;

use rustix::fs::Mode;
use rustix::process::umask;
use serde_json::json;
use stoa_manifests::kinds::API_VERSION;
use stoa_manifests::kinds::submission::SealedVariables;
use stoa_manifests::wire::SealRequest;
use stoa_manifests::workload::peer_variable_names;

use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::exit::{CliError, CliResult};
use crate::slurm::export::Export;

/// What describes the submitting host, login or shell, an outer job, or Stoa's own credentials. A name
/// that ends in `*` is a prefix.
const LEFT_OUT: &str = "_ DBUS_SESSION_BUS_ADDRESS DISPLAY ENVIRONMENT GPG_AGENT_INFO GPG_TTY HOST HOSTNAME KRB5CCNAME MAIL \
    OLDPWD PWD SHLVL SSH_AGENT_PID SSH_AUTH_SOCK SSH_CLIENT SSH_CONNECTION SSH_TTY STY TMUX TMUX_PANE WAYLAND_DISPLAY WINDOWID \
    XAUTHORITY XDG_RUNTIME_DIR XDG_SEAT XDG_SESSION_* XDG_VTNR \
    CUDA_VISIBLE_DEVICES GPU_DEVICE_ORDINAL HIP_VISIBLE_DEVICES NVIDIA_VISIBLE_DEVICES ROCR_VISIBLE_DEVICES \
    JOB_COMPLETION_INDEX OMPI_COMM_WORLD_* PMI_* PMIX_* SLURM_* SLURMD_* \
    KUBECONFIG KUBERNETES_* STOA_*";

/// What the agent sets for the submitter's account on its host.
const OF_ACCOUNT: [&str; 4] = ["HOME", "LOGNAME", "SHELL", "USER"];

/// Where a job runs, which decides whose `PATH` and `HOME` it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum JobPlace {
    Image,
    /// On the host, as the submitter's account.
    Account,
    /// On the host as another user, and in its sandbox.
    Sandbox,
    /// On the host as another user, and in the submitter's directory.
    SharedDirectory,
}

impl JobPlace {
    fn has_own(self, name: &str) -> bool {
        match self {
            Self::Image => matches!(name, "PATH" | "HOME"),
            Self::Account => OF_ACCOUNT.contains(&name),
            Self::Sandbox => name == "HOME",
            Self::SharedDirectory => false,
        }
    }
}

/// Returns the variables of this process that a job gets.
pub(in crate::command) fn local_variables(
    export: &Export,
    place: JobPlace,
) -> CliResult<BTreeMap<String, String>> {
    select(&std::env::vars_os().collect(), export, place)
}

fn select(
    local: &BTreeMap<OsString, OsString>,
    export: &Export,
    place: JobPlace,
) -> CliResult<BTreeMap<String, String>> {
    // Elsewhere, names such as MASTER_PORT are the user's own settings.
    let is_in_gang = local.contains_key(&OsString::from("STOA_PEERS"));
    let is_left_out = |name: &str| {
        let matches = |entry: &str| {
            entry
                .strip_suffix('*')
                .map_or(entry == name, |prefix| name.starts_with(prefix))
        };
        LEFT_OUT.split_whitespace().any(matches)
            || place.has_own(name)
            || is_in_gang && peer_variable_names().any(matches)
    };

    let mut selected = BTreeMap::new();
    for (name, value) in local {
        let shown = name.to_string_lossy();
        if !export.names(&shown) && (!export.has_all || is_left_out(&shown)) {
            continue;
        }
        let Some((name, value)) = name.to_str().zip(value.to_str()) else {
            let error = CliError::usage(format!(
                "the variable {shown} is not UTF-8, so the job cannot get it"
            ));
            return Err(error.hint("unset it, or choose the variables with --export"));
        };
        selected.insert(name.to_owned(), value.to_owned());
    }
    selected.extend(export.values());
    Ok(selected)
}

/// Has the servers encrypt the variables.
pub(in crate::command) async fn seal(
    cluster: &ClusterConnection,
    variables: BTreeMap<String, String>,
) -> CliResult<SealedVariables> {
    let request = SealRequest {
        namespace: cluster.namespace.clone(),
        variables,
    };
    let path = format!("/apis/{API_VERSION}/{}", SealedVariables::PLURAL);
    decode(
        &cluster
            .fetch(CliRequest::post(path, &json!(request)))
            .await?,
    )
}

/// Returns the umask of this process. Only setting it reveals it.
pub(in crate::command) fn local_umask() -> u32 {
    let mask = umask(Mode::RWXG | Mode::RWXO);
    umask(mask);
    #[allow(clippy::useless_conversion, reason = "it has 16 bits on macOS")]
    mask.bits().into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn a_job_gets_what_does_not_describe_this_host_or_login() {
        let names =
            "A B HOME PATH USER RANK DISPLAY SSH_AUTH_SOCK SLURM_NTASKS STOA_TOKEN KUBECONFIG";
        let mut local =
            BTreeMap::from_iter(names.split(' ').map(|name| (name.into(), "local".into())));
        for (list, place, expected) in [
            ("ALL", JobPlace::SharedDirectory, "A B HOME PATH RANK USER"),
            ("all", JobPlace::Account, "A B PATH RANK"),
            ("ALL", JobPlace::Image, "A B RANK USER"),
            ("NONE", JobPlace::Account, ""),
            (
                "A,MISSING,DISPLAY,C='x,y'",
                JobPlace::Account,
                "A C='x,y' DISPLAY",
            ),
            ("ALL,A=1", JobPlace::Account, "A=1 B PATH RANK"),
        ] {
            let selected = select(&local, &list.into(), place).unwrap();
            let pairs = Vec::from_iter(
                selected
                    .iter()
                    .map(|(name, value)| format!("{name}={value}")),
            );
            assert_eq!(pairs.join(" ").replace("=local", ""), expected, "{list}");
        }

        local.insert("LATIN".into(), OsString::from_vec(b"caf\xe9".to_vec()));
        let error = select(&local, &Export::ALL, JobPlace::Account).unwrap_err();
        assert!(error.text().contains("LATIN"));
        assert!(select(&local, &"A".into(), JobPlace::Account).is_ok());
    }
}
