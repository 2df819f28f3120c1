//! Tests connecting to a cluster: kubeconfig lists, proxies, and the command that `up` prints.

use std::ffi::OsString;
use std::fs;
use std::process::Command;

use super::{UpProcess, captured, stoa};

fn config(name: &str, server: &str, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {name}\n\
         contexts: [{{name: {name}, context: {{cluster: {name}, user: {name}}}}}]\n\
         clusters: [{{name: {name}, cluster: {{server: '{server}'{more}}}}}]\n\
         users: [{{name: {name}, user: {{}}}}]\n"
    )
}

/// Environment variables, extra flags, and the expected error.
type ConnectionCase = (
    &'static [(&'static str, &'static str)],
    &'static str,
    &'static str,
);

const PROXY: (&str, &str) = ("HTTPS_PROXY", "http://u:secret@127.0.0.1:1");

const PROXY_WITHOUT_SCHEME: (&str, &str) = ("https_proxy", "127.0.0.1:1");

/// No server is running. Each error must name the server and any proxy.
const CASES: &[ConnectionCase] = &[
    (
        &[("KUBECONFIG", "missing:here:far")],
        "",
        "at https://127.0.0.1:1/ did not respond",
    ),
    (
        &[("KUBECONFIG", ":missing"), PROXY_WITHOUT_SCHEME],
        "",
        "none of the files in $KUBECONFIG exists: missing",
    ),
    (
        &[("KUBECONFIG", "far:here"), PROXY],
        "--context here",
        "is the cluster running?",
    ),
    (
        &[("KUBECONFIG", "far"), PROXY],
        "",
        "the proxy http://127.0.0.1:1 is unreachable",
    ),
    (
        &[("KUBECONFIG", "far"), PROXY_WITHOUT_SCHEME],
        "",
        "the proxy http://127.0.0.1:1 is unreachable",
    ),
    (
        &[("KUBECONFIG", "led"), ("NO_PROXY", "*")],
        "",
        "the proxy socks5://127.0.0.1:1",
    ),
    (
        &[("STOA_KUBECONFIG", "odd")],
        "",
        "use http, https or socks5",
    ),
];

#[test]
fn kubeconfig_and_proxy_are_resolved_as_in_kubectl() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (name, server, more) in [
        ("here", "https://127.0.0.1:1", ""),
        ("far", "https://cluster.test:7443", ""),
        (
            "led",
            "https://cluster.test",
            ", proxy-url: 'socks5://127.0.0.1:1'",
        ),
        (
            "odd",
            "https://cluster.test",
            ", proxy-url: 'ftp://127.0.0.1:1'",
        ),
    ] {
        fs::write(dir.join(name), config(name, server, more)).unwrap();
    }
    for (variables, flags, expected) in CASES {
        let mut command = stoa(dir, &format!("get tasks {flags}"));
        let said = captured(&command.envs(variables.iter().copied()).output().unwrap());
        assert_eq!(
            said.code,
            Some(1),
            "{variables:?}: {}{}",
            said.out,
            said.err
        );
        assert!(said.err.contains(expected), "{variables:?}: {}", said.err);
        assert!(!said.err.contains("secret"), "{}", said.err);
    }
}

#[test]
fn the_command_that_up_prints_can_be_pasted() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["My Projects", "it's: $HOME"] {
        let data = dir.path().join(name).join("d");
        let mut command = stoa(dir.path(), "up --agents 0 --data-dir");
        let up = UpProcess::spawn(command.arg(&data));
        let (_, export) = up.line.split_once("terminal: ").unwrap();
        let script = format!("{export}; exec \"$0\" get pools");
        let mut shell = Command::new("sh");
        let program = OsString::from(env!("CARGO_BIN_EXE_stoa"));
        shell.args(["-c", &script]).arg(program);
        shell.current_dir(dir.path()).env("HOME", dir.path());
        for variable in ["KUBECONFIG", "STOA_KUBECONFIG"] {
            shell.env_remove(variable);
        }
        let said = captured(&shell.output().unwrap());
        assert_eq!(said.code, Some(0), "{export}: {}{}", said.out, said.err);
        assert_eq!(up.interrupt(), Some(0));
    }
}
