//! Checks that no command shows a credential to the host's other users, or gives back withdrawn access.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use super::{piped, run, stoa};

const OBJECTS: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Secret, type: kubernetes.io/basic-auth, stringData: {username: a, password: b},
  metadata: {name: login, namespace: shop, annotations: {kubernetes.io/service-account.name: default}}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: eve, namespace: shop},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}, subjects: [{kind: User, name: eve}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: ann, namespace: shop},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}, subjects: [{kind: User, name: ann}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: app, namespace: shop},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}, subjects: [{kind: ServiceAccount, name: default}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: read, namespace: shop},
  rules: [{apiGroups: [''], resources: [secrets], verbs: [get]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: ops, namespace: shop},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: read}, subjects: [{kind: Group, name: ops}]}
";

pub(super) fn check(dir: &Path) {
    let created = piped(dir, "create -f -", OBJECTS);
    assert_eq!(created.code, Some(0), "{}", created.err);
    succeed(dir, "snapshot save all.stoa");
    check_files_become_private(dir);
    check_browser_gets_no_link(dir);
    check_backup_gives_no_access_back(dir);
}

fn succeed(dir: &Path, line: &str) -> String {
    let output = run(dir, line);
    assert_eq!(output.code, Some(0), "{line}: {}", output.err);
    output.out
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn check_files_become_private(dir: &Path) {
    let path = dir.join("redirected");
    for (line, expected) in [
        ("auth kubeconfig ann", 0o600),
        ("auth token default", 0o600),
        ("token create", 0o600),
        ("console --no-open", 0o600),
        ("config view --raw", 0o600),
        ("snapshot export all.stoa -n shop --kind ns", 0o600),
        ("get secrets -n shop -o yaml", 0o600),
        ("get secret/login -n shop -o jsonpath={.data}", 0o600),
        ("get secrets -n shop -o custom-columns=D:.data", 0o600),
        ("get --raw /api/v1/secrets", 0o600),
        ("create secret generic s --dry-run=client -o json", 0o600),
        ("get secrets -n shop -o name", 0o644),
        ("get namespaces -o yaml", 0o644),
        ("config view", 0o644),
    ] {
        let file = File::create(&path).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let mut command = stoa(dir, line);
        let output = command.stdin(Stdio::null()).stdout(file).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        assert!(fs::metadata(&path).unwrap().len() > 0, "{line}");
        assert_eq!(mode(&path), expected, "{line}");
    }
}

fn check_browser_gets_no_link(dir: &Path) {
    let home = tempfile::tempdir().unwrap();
    let mut command = stoa(dir, "console");
    command.env("HOME", home.path()).env("BROWSER", "true");
    let link = String::from_utf8(command.output().unwrap().stdout).unwrap();
    let page = fs::read_dir(home.path()).unwrap().next().unwrap();
    let page = page.unwrap().path();
    assert_eq!(mode(&page), 0o600);
    let redirect = format!("url={}\"", link.trim());
    assert!(fs::read_to_string(page).unwrap().contains(&redirect));

    let output = command.env("BROWSER", "/missing").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot start /missing"));
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

fn check_backup_gives_no_access_back(dir: &Path) {
    fs::write(dir.join("key"), format!("1 {}=", "A".repeat(43))).unwrap();
    succeed(dir, "backup create -n shop --key-file key shop.backup");
    succeed(dir, "delete -n shop secret/login rolebinding/eve role/read");

    let restore = "backup restore shop.backup --key-file key";
    let access = |namespace: &str| {
        let list = format!("get -n {namespace} secrets,rolebindings -o name");
        let list = succeed(dir, &list);
        Vec::from_iter(list.lines().filter_map(|line| line.rsplit('/').next())).join(" ")
    };
    succeed(dir, &format!("{restore} --into copy"));
    assert_eq!(access("copy"), "ann app");
    succeed(dir, &format!("{restore} --into copy --restore-access"));
    assert_eq!(access("copy"), "login ann app eve ops");

    let partial = run(dir, restore);
    assert_eq!(partial.code, Some(1), "{}", partial.out);
    let labels = "rolebindings/eve,roles/read,secrets/login";
    assert!(partial.err.contains(labels), "{}", partial.err);
    succeed(dir, &format!("{restore} --exclude {labels}"));
    assert_eq!(access("shop"), "ann app ops");

    succeed(dir, "delete namespace shop");
    let partial = run(dir, restore);
    assert_eq!(partial.code, Some(1), "{}", partial.out);
    assert!(partial.err.contains("(User eve)"), "{}", partial.err);
    assert_eq!(access("shop"), "app");
    succeed(dir, &format!("{restore} --restore-access"));
    assert_eq!(access("shop"), "login ann app eve ops");
}
