//! Sent files and items, from the servers to the command.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::{Value, json};
use stoa_runtime::pilot::IndexRunId;

use super::image_host::{ImageHost, extended, pod};
use super::test_host::TestHost;

/// Prints what it finds, spoils all of that, and leaves `seen`.
const SPOIL: &str =
    "seen=$(echo $(cat link gone dir/inner; stat -c %a input; ls . | grep -v ^std) $STOA_ITEM)
    echo more >> input; chmod 400 input; rm -r gone dir; mkdir dir; echo $seen > seen";

const AS_SENT: &str = "a b c 640 dir gone input link";

/// Puts the Upload `files` on the servers. The archive has no entry for `dir`.
fn send_files(host: &TestHost) {
    let dir = tempfile::tempdir().unwrap();
    symlink("input", dir.path().join("link")).unwrap();
    let mut tar = tar::Builder::new(Vec::new());
    tar.follow_symlinks(false);
    tar.append_path_with_name(dir.path().join("link"), "link")
        .unwrap();
    for (path, text) in [("input", "a\n"), ("gone", "b\n"), ("dir/inner", "c\n")] {
        let mut header = tar::Header::new_gnu();
        header.set_size(2);
        header.set_mode(0o640);
        tar.append_data(&mut header, path, text.as_bytes()).unwrap();
    }
    host.cluster
        .put_upload("files", "Files", &tar.into_inner().unwrap());
}

fn read(dir: &Path, name: &str) -> String {
    let text = fs::read_to_string(dir.join(name));
    text.unwrap_or_else(|error| error.to_string())
        .trim_end()
        .to_owned()
}

/// Returns the fields that make a task a pilot of these indexes.
fn pilot(indexes: &str, submission: &Value) -> Value {
    let ranges = json!([{"serial": 1, "indexes": indexes}]);
    let pilot =
        json!({"job": "j", "jobUid": "u", "ranges": ranges, "lastSerial": 1, "isEnding": true});
    json!({"pilot": pilot, "submission": submission})
}

fn index_file(host: &TestHost, task: &str, index: i32, name: &str) -> String {
    let id = IndexRunId { index, run: 0 };
    read(&host.records(task).index_files(id), name)
}

/// Starts the script as each kind of user, with and without an image. Returns the tasks' names.
fn start_everywhere(images: &ImageHost, fields: &Value) -> Vec<&'static str> {
    let command = json!({"command": ["sh", "-ec", SPOIL]});
    let on_host = [
        ("root", json!({})),
        ("user", json!({"user": "1000"})),
        ("tenant", json!({"namespaceUser": true})),
    ];
    let in_image = [
        ("image", json!({})),
        (
            "image-user",
            json!({"securityContext": {"runAsUser": 1000}}),
        ),
        ("image-mapped", json!({"hostUsers": false})),
    ];
    let mut names = Vec::new();
    for (name, own) in on_host {
        let spec = extended(extended(own, command.clone()), fields.clone());
        images.host.cluster.put(name, &json!({"spec": spec}));
        names.push(name);
    }
    for (name, own) in in_image {
        let main = images.container("main", &format!("set -e; {SPOIL}"), json!({}));
        images.start(name, &[main], extended(own, fields.clone()));
        names.push(name);
    }
    names
}

pub(crate) fn tasks_of_any_user_change_their_own_copy_after_one_fetch() {
    let images = ImageHost::new();
    let host = &images.host;
    send_files(host);
    let sent = json!({"submission": {"files": "files"}});
    let mut names = start_everywhere(&images, &sent);
    let main = images.container("main", SPOIL, json!({}));
    images.start("pod", &[main], pod(json!({}), sent));
    names.push("pod");

    for name in names {
        let status = images.until_ended(name);
        let sandbox = host.sandbox(name, 0);
        let errors = read(&sandbox, "stderr");
        assert_eq!(status["state"], "Finished", "{name}: {status} {errors}");
        assert_eq!(read(&sandbox, "seen"), AS_SENT, "{name}");
        assert_eq!(read(&sandbox, "input"), "a\nmore", "{name}");
        assert!(!sandbox.join("link").is_symlink(), "{name}");
    }
    let mut chunks = host.cluster.served_chunks();
    let count = chunks.len();
    chunks.sort();
    chunks.dedup();
    assert_eq!(count, chunks.len());
}

pub(crate) fn each_index_finds_the_files_as_they_were_sent() {
    let images = ImageHost::new();
    let host = &images.host;
    send_files(host);
    host.cluster.put_upload("items", "Items", b"x\0y\0z\0");
    let fields = pilot("1-3", &json!({"files": "files", "items": "items"}));

    for name in start_everywhere(&images, &fields) {
        let status = images.until_ended(name);
        assert_eq!(status["state"], "Finished", "{name}: {status}");
        for (index, item) in (1..).zip(["x", "y", "z"]) {
            let seen = index_file(host, name, index, "seen");
            assert_eq!(seen, format!("{AS_SENT} {item}"), "{name}: {status}");
            assert_eq!(index_file(host, name, index, "input"), "a\nmore");
        }
    }
}

pub(crate) fn a_volume_among_sent_files_stays_for_the_next_index() {
    let host = TestHost::started();
    send_files(&host);
    let spec = json!({
        "command": ["sh", "-ec", "echo -n x >> dir/v/count; cat dir/inner dir/v/count > seen; rm dir/inner"],
        "volumes": [{"name": "v", "emptyDir": {}}],
        "volumeMounts": [{"name": "v", "mountPath": "dir/v"}],
    });
    let spec = extended(spec, pilot("1-2", &json!({"files": "files"})));
    host.cluster.put("p", &json!({"spec": spec}));
    host.until_state("p", "Finished");
    assert_eq!(index_file(&host, "p", 2, "seen"), "c\nxx");
}

pub(crate) fn an_item_is_text_and_a_bad_one_fails_only_its_index() {
    let host = TestHost::started();
    let awkward = "{} $(V) $HOME 'a\nb";
    // Three of the second are too long for one argument.
    let items = format!("{awkward}\0{}\0last\0", "x".repeat(60_000));
    host.cluster.put_upload("items", "Items", items.as_bytes());
    let spec = json!({
        "command": ["sh", "-c", "printf '%s|' \"$@\" > seen", "sh", "<{}>"],
        "args": ["$(V)", "{}{}{}"],
        "env": {"V": "{}"},
    });
    let spec = extended(spec, pilot("0-4", &json!({"items": "items"})));
    host.cluster.put("p", &json!({"spec": spec}));

    let status = host.until_state("p", "Finished").to_string();
    for (index, item) in [(1, awkward), (3, "last")] {
        let expected = format!("<{item}>|{{}}|{}|", item.repeat(3));
        assert_eq!(index_file(&host, "p", index, "seen"), expected);
    }
    for text in ["Argument list too long", "numbered from 1 to 3"] {
        assert!(status.contains(text), "{status}");
    }
}

pub(crate) fn a_fetch_waits_for_the_servers_and_refuses_wrong_bytes() {
    let images = ImageHost::new();
    let host = &images.host;
    host.cluster.put_upload("items", "Items", b"x\0");
    let spec = extended(
        json!({"command": ["true"]}),
        pilot("1", &json!({"items": "items"})),
    );
    host.cluster.replace_chunks(None);
    host.cluster.put("p", &json!({"spec": spec}));
    images.until_status_has("p", "fetching the items (upload/items): no chunk; retrying");

    host.cluster.replace_chunks(Some(b"y\0"));
    let status = images.until_ended("p");
    assert_eq!(status["reason"], "FetchFailed", "{status}");
    assert!(status.to_string().contains("SHA-256"), "{status}");
}
