//! Each row has a container, its volume, an error, and the start of the note, if there is one.

use super::*;
use crate::finding::text_of;
use crate::workload::fixtures::{read, rows};

fn check(table: &str) {
    for [container, volume, error, wanted] in rows(table) {
        let container =
            container.replace("MOUNTED", "volumeMounts: [{name: v, mountPath: /etc/app}]");
        let spec: PodSpec = read(&format!(
            "{{containers: [{{name: c, {container}}}], volumes: [{{name: v, {volume}}}]}}"
        ));
        let settings = ContainerSettings {
            spec: &spec,
            container: &spec.containers[0],
        };
        let line = LogLine::new(error);
        let found = settings.explain(&line).or_else(|| {
            let path = settings.missing_path(&line)?;
            path.missing(
                &line,
                path.volume
                    .config_map
                    .as_ref()
                    .map(|_| ["a.conf".to_owned()].into()),
            )
        });
        let found = text_of(found);
        assert!(
            found.starts_with(wanted) && found.is_empty() == wanted.is_empty(),
            "{error}: {found}"
        );
    }
}

#[test]
fn a_missing_file_is_looked_up_in_its_volume() {
    check(
        r#"
        MOUNTED | configMap: {} | open() "/etc/app/mime.types" failed (2: No such file or directory) | the volume v has no file mime.types, only a.conf, and hides
        MOUNTED | configMap: {} | open /etc/app/a.conf: no such file or directory |
        MOUNTED | configMap: {} | host not found in upstream "backend" in /etc/app/b.conf:1 |
        MOUNTED | configMap: {} | open /etc/application: no such file or directory |
        MOUNTED | configMap: {} | read /etc/app: is a directory | the volume v makes /etc/app a directory
        volumeMounts: [{name: v, mountPath: /a, subPath: b}] | configMap: {} | read /a: is a directory | the volume v has no file b, only a.conf, so its subPath
        MOUNTED | hostPath: {path: /home/scr} | sh: can't open '/etc/app/x': No such file | /etc/app/x is /home/scr/x on the host, by the hostPath of the volume v; check"#,
    );
}

#[test]
fn a_denied_call_is_related_to_the_user() {
    check("
        MOUNTED | secret: {} | /etc/app/run has no execute permission | the files of the volume v are not
        MOUNTED | secret: {} | sh: /etc/app/run: Permission denied | the files of the volume v are not
        MOUNTED | hostPath: {path: /src} | touch: /etc/app/x: Permission denied | /etc/app/x is /src/x on the host, and fsGroup
        MOUNTED, securityContext: {runAsUser: 7} | emptyDir: {} | EACCES: permission denied, mkdir '/etc/app/x' | it runs as user 7 (runAsUser); set fsGroup
        securityContext: {runAsUser: 7} | emptyDir: {} | mkdir /var/x: Permission denied | it runs as user 7 (runAsUser); remove that
        MOUNTED, securityContext: {runAsUser: 7} | persistentVolumeClaim: {claimName: c} | mkdir 'data': Permission denied | it runs as user 7 (runAsUser); set fsGroup to give it the volume v
        securityContext: {runAsUser: 7} | emptyDir: {} | ERROR: permission denied for table users |
        securityContext: {runAsUser: 7} | emptyDir: {} | bind() to 0.0.0.0:80 failed (13: Permission denied) | it runs as user 7 (runAsUser), and port 80
        securityContext: {runAsUser: 0} | emptyDir: {} | mkdir /var/x: Permission denied |
        securityContext: {capabilities: {drop: [ALL]}} | emptyDir: {} | chown: Operation not permitted | its securityContext drops the capabilities CHOWN
        securityContext: {capabilities: {drop: [NET_RAW]}} | emptyDir: {} | chown: Operation not permitted |");
}

#[test]
fn other_errors_are_related_to_their_settings() {
    check(
        r#"
        MOUNTED | secret: {} | touch: /etc/app/x: Read-only file system | the volume v at /etc/app is read-only
        MOUNTED | emptyDir: {sizeLimit: 16Mi} | dd: error writing '/etc/app/x': No space left on device | the volume v is full; raise its sizeLimit of 16Mi
        MOUNTED | emptyDir: {} | dd: error writing '/etc/app/x': No space left on device |
        securityContext: {readOnlyRootFilesystem: true} | emptyDir: {} | /tmp/x: Read-only file system | it has readOnlyRootFilesystem
        args: [-c] | emptyDir: {} | cannot run "-c": there is no program of this name in PATH | the image has no ENTRYPOINT
        args: [-c] | emptyDir: {} | cannot run "sh": there is no program of this name in PATH |
        image: app | emptyDir: {} | connect ECONNREFUSED 127.0.0.1:5432 | localhost is this Pod
        image: app | emptyDir: {} | waiting 15 seconds for localhost:5432 | localhost is this Pod
        image: app | emptyDir: {} | waiting for connections on localhost:5432 |
        image: app | emptyDir: {} | connect ECONNREFUSED 127.0.0.17:5432 |"#,
    );
}

#[test]
fn a_taken_port_is_looked_up_in_the_pods_sockets() {
    let spec: PodSpec = read("containers: [{name: a}, {name: b}]");
    let settings = ContainerSettings {
        spec: &spec,
        container: &spec.containers[0],
    };
    let line = LogLine::new("listen tcp :80: bind: address already in use");
    let note = settings.port_owner(&line, "TCP 0.0.0.0:80").unwrap();
    assert!(
        note.text()
            .starts_with("it shares its ports with container b"),
        "{note}"
    );
    assert_eq!(settings.port_owner(&line, "TCP 0.0.0.0:81"), None);
}
