//! Tests what needs no cluster: the errors that name a kubectl command, `config` and `--request-timeout`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use super::{captured, run, stoa};

const KUBECONFIG: &str = "\
current-context: a
contexts: [{name: a, context: {cluster: c, user: u}}, {name: b, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}]
users: [{name: u, user: {token: t0ken}}, {name: other, user: {client-key: relative.key}}]
";

#[test]
fn what_only_kubectl_has_prints_its_command() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().canonicalize().unwrap();
    fs::create_dir(dir.join("stoa-data")).unwrap();
    fs::write(dir.join("stoa-data/kubeconfig"), KUBECONFIG).unwrap();
    let program = format!(
        "kubectl --kubeconfig {}/stoa-data/kubeconfig",
        dir.display()
    );
    for (line, expected) in [
        ("apply -k base --prune -l a=b", ""),
        ("-n get --context=b autoscale deploy/web --max=3", ""),
        ("create service clusterip web", ""),
        ("label pod/p a=b --dry-run=client", ""),
        ("drain a1 --ignore-daemonsets=false", ""),
        (
            "get pods -o go-template={{len.a}}",
            "get pods -o go-template='{{len.a}}'",
        ),
        (
            "debug p -- sh it's $HOME",
            r"debug p -- sh 'it'\''s' '$HOME'",
        ),
        (
            "--token t0ken== get pods",
            r#"--token "${SECRET_1:?}" get pods"#,
        ),
        (
            "config set users.u.token t0ken",
            r#"config set users.u.token "${SECRET_1:?}""#,
        ),
        (
            "create secret generic s --save-config --from-literal=a=t0ken --token=t0ken",
            r#"create secret generic s --save-config --from-literal=a="${SECRET_1:?}" --token="${SECRET_2:?}""#,
        ),
    ] {
        let output = run(&dir, line);
        let arguments = if expected.is_empty() { line } else { expected };
        let last = output.err.lines().last().unwrap().trim();
        assert_eq!(
            (output.code, last),
            (Some(2), &*format!("{program} {arguments}"))
        );
        assert!(!output.err.contains("t0ken"), "{}", output.err);
    }
    let named = run(&dir, "api-versions --kubeconfig x").err;
    assert!(
        named.ends_with(" kubectl api-versions --kubeconfig x\n"),
        "{named}"
    );
    for line in [
        "get pods --prune",
        "get pods -o xml",
        "token create --user u",
        "frobnicate",
    ] {
        let output = run(&dir, line);
        assert!(
            output.code == Some(2) && !output.err.contains("kubectl"),
            "{line}"
        );
    }
}

#[test]
fn config_changes_only_the_context() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, file) = (dir.path(), dir.path().join("real"));
    fs::write(&file, KUBECONFIG).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    fs::write(dir.join("first"), "").unwrap();
    symlink("real", dir.join("link")).unwrap();
    let config = |line: &str| {
        let mut command = stoa(dir, &format!("config {line}"));
        captured(
            &command
                .env("KUBECONFIG", "absent:first:link")
                .output()
                .unwrap(),
        )
    };
    assert_eq!(config("use-context c").code, Some(1));
    assert_eq!(config("use-context b").out, "Switched to context \"b\".\n");
    assert_eq!(
        config("set-context --current --namespace=dev").out,
        "Context \"b\" modified.\n"
    );
    assert_eq!(
        config("view --minify -o jsonpath={..namespace},{..token}").out,
        "dev,REDACTED"
    );
    assert_eq!(config("view --raw -o jsonpath={..token}").out, "t0ken");
    assert_eq!(config("current-context --kubeconfig real").out, "a\n");
    let text = fs::read_to_string(&file).unwrap();
    assert!(
        text.contains("namespace: dev") && text.contains("key: relative.key"),
        "{text}"
    );
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    assert!(dir.join("link").is_symlink());
}

#[test]
fn a_silent_server_exceeds_the_request_timeout() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("config"), KUBECONFIG).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();
    let line =
        format!("cluster-info --kubeconfig config -s http://{server} --request-timeout 100ms");
    let output = run(dir.path(), &line);
    assert_eq!(output.code, Some(1));
    assert!(
        output.err.contains("--request-timeout of 100ms expired"),
        "{}",
        output.err
    );
}
