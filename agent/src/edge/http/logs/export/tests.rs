//! Tests of the copy in temporary directories.

use stoa_runtime::edge::files::journal::JournalWriter;
use stoa_runtime::pilot::IndexRunId;
use stoa_runtime::{ExitCause, RunExit, RunSpec};

use super::*;

#[test]
fn each_line_is_copied_once_across_restarts_and_removed_with_its_run() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(&root.path().join("agent")).unwrap());
    let (id, pods, links) = (
        RunId::new("u", 0).unwrap(),
        root.path().join("pods"),
        root.path().join("links"),
    );
    let pod = serde_json::json!({"members": [{"role": "main", "container": {"name": "app"}}], "pod": {"uid": "p"}});
    let spec = RunSpec {
        namespace: "shop".to_owned(),
        name: "web".to_owned(),
        container_spec: serde_json::from_value(pod).unwrap(),
        ..RunSpec::default()
    };
    data_dir.run(&id).create(&spec).unwrap();
    fs::create_dir_all(data_dir.sandbox(&id)).unwrap();
    let instances = LogInstances::new(data_dir.run(&id).path(), "app");
    let export = || {
        let (pods_dir, links_dir, runs) = (pods.clone(), links.clone(), BTreeMap::new());
        PodLogExporter {
            data_dir: Arc::clone(&data_dir),
            pods_dir,
            links_dir,
            runs,
        }
        .export_all()
        .unwrap();
    };
    let print =
        |text: &str| append(&data_dir.sandbox(&id).join("app.stdout"), text.as_bytes()).unwrap();
    let lines = |file: PathBuf| {
        let text = fs::read_to_string(file).unwrap();
        Vec::from_iter(
            text.lines()
                .map(|line| line.split_once("Z ").unwrap().1.to_owned()),
        )
    };
    fs::create_dir(pod_log_records(&data_dir)).unwrap();
    instances.record_start([(1, 0); 2]).unwrap();
    print("one\ntw");
    export();
    print("o\nlast");
    instances.record_start([(1, 12), (1, 0)]).unwrap();
    let many = "again\n".repeat(CHUNK_BYTES);
    print(&many);
    (0..3).for_each(|_| export());
    let first = [
        "stdout F one",
        "stdout P tw",
        "stdout F o",
        "stdout P last",
        "stdout F ",
    ];
    assert_eq!(lines(pods.join("shop_web_p/app/0.log")), first);
    let link = links.join(format!("web_shop_app-{}.log", container_id("p", "app", 1)));
    assert_eq!(lines(link), vec!["stdout F again"; CHUNK_BYTES]);
    fs::remove_dir_all(data_dir.run(&id).path()).unwrap();
    export();
    assert_eq!(
        [pods, links].map(|dir| fs::read_dir(dir).unwrap().count()),
        [0, 0]
    );
}

#[test]
fn a_full_file_is_rotated_and_the_oldest_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("0.log");
    for old in 1..=4 {
        fs::write(dir.path().join(format!("0.log.200{old}")), "").unwrap();
    }
    File::create(&path)
        .unwrap()
        .set_len(FILE_BYTES_MAX)
        .unwrap();
    append(&path, b"new\n").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"new\n");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), FILES_MAX);
    assert!(!dir.path().join("0.log.2001").exists());
}

#[test]
fn each_line_of_a_pilot_is_copied_once_across_restarts() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(&root.path().join("agent")).unwrap());
    let containers =
        serde_json::json!({"members": [{"role": "main", "container": {"name": "app"}}]});
    let mut spec = RunSpec {
        namespace: "lab".to_owned(),
        name: "scan-x".to_owned(),
        container_spec: serde_json::from_value(containers).unwrap(),
        ..RunSpec::default()
    };
    spec.container_spec.as_mut().unwrap().is_pilot = true;
    let run = data_dir.run(&RunId::new("u", 0).unwrap());
    run.create(&spec).unwrap();
    fs::create_dir(pod_log_records(&data_dir)).unwrap();
    let export = || {
        let mut exporter = PodLogExporter {
            data_dir: Arc::clone(&data_dir),
            pods_dir: root.path().join("pods"),
            links_dir: root.path().join("links"),
            runs: BTreeMap::new(),
        };
        exporter.export_all().unwrap();
    };

    let mut journal = JournalWriter::create(&run, spec.log_rotation).unwrap();
    journal
        .begin(IndexRunId { index: 1, run: 0 }, 1, 0)
        .unwrap();
    for (stream, text) in [(0, "one\n"), (1, "two\n"), (0, "last")] {
        export();
        journal.append_output(stream, text.as_bytes(), 1_000_000);
    }
    run.write_exit(&RunExit::new(ExitCause::SupervisorLost, Some(1), 2))
        .unwrap();
    (0..2).for_each(|_| export());

    let text = fs::read_to_string(root.path().join("pods/lab_scan-x_u/app/0.log")).unwrap();
    let lines = Vec::from_iter(text.lines().map(|line| line.split_once("Z ").unwrap().1));
    assert_eq!(
        lines,
        ["stdout F one", "stderr F two", "stdout P last", "stdout F "]
    );
}
