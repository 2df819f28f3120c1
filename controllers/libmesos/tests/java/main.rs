//! Tests the library in a real JVM: every argument type crosses JNI in both directions.
//!
//! `Program.java` is the test application. Without Java the tests are skipped, and their names say
//! so.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test's unwrap is its assertion"
)]

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc;
use std::thread;

use libtest_mimic::{Arguments, Trial};

use fields::ProtoBuilder;
use master::{Master, MockReply, TIMEOUT, id, offers, subscribed};

#[path = "../../src/fields.rs"]
#[allow(dead_code, reason = "the tests of the library use more of it")]
mod fields;

#[path = "../../src/edge/runtime/tests/master.rs"]
#[allow(dead_code, reason = "the tests of the library use more of it")]
mod master;

fn main() -> ExitCode {
    let java = Command::new("javac")
        .arg("-version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    let tests: [(&str, fn()); 4] = [
        (
            "a_framework_receives_events_and_sends_calls",
            a_framework_receives_events_and_sends_calls,
        ),
        (
            "an_executor_hears_and_reports",
            an_executor_hears_and_reports,
        ),
        (
            "an_exception_aborts_the_driver",
            an_exception_aborts_the_driver,
        ),
        (
            "a_running_driver_does_not_keep_java_alive",
            a_running_driver_does_not_keep_java_alive,
        ),
    ];
    let trial = |(name, test): (&str, fn())| match &java {
        Ok(_) => Trial::test(name, move || {
            test();
            Ok(())
        }),
        Err(_) => Trial::test(format!("{name} SKIPPED: there is no javac"), || Ok(()))
            .with_ignored_flag(true),
    };
    let trials = tests.map(trial).into();
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// Returns the path of the library.
fn library() -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    // This program is in `PROFILE/build/PACKAGE/HASH/out`.
    let library = tests
        .ancestors()
        .nth(5)
        .unwrap()
        .join("examples/libmesos.so");
    assert!(
        library.exists(),
        "{library:?} is missing: `cargo test -p stoa-libmesos` builds it"
    );
    library
}

/// The program, compiled once.
fn classes() -> &'static Path {
    static CLASSES: OnceLock<tempfile::TempDir> = OnceLock::new();
    let classes = CLASSES.get_or_init(|| {
        let classes = tempfile::tempdir().unwrap();
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/java/Program.java");
        let compiled = Command::new("javac")
            .arg("-d")
            .args([classes.path(), &source])
            .status();
        assert!(compiled.unwrap().success());
        classes
    });
    classes.path()
}

/// Runs the program to completion, and returns its stdout and stderr.
fn run(mode: &str, master: &str) -> (String, String) {
    let child = Command::new("java")
        .args(["-Xcheck:jni", "-Xshare:auto", "-cp"])
        .arg(classes())
        .arg("org.apache.mesos.Program")
        .arg(library())
        .args([mode, master])
        .env("MESOS_AGENT_ENDPOINT", master)
        .envs(["MESOS_FRAMEWORK_ID", "MESOS_EXECUTOR_ID"].map(|name| (name, "1")))
        // This keeps the driver from killing its process group, which contains the tests.
        .env("MESOS_LOCAL", "1")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let number = child.id();
    let (sender, ended) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let output = ended
        .recv_timeout(TIMEOUT * 3)
        .unwrap_or_else(|_| panic!("Java (process {number}) does not end"))
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}

fn event(kind: u64, field: u32, body: ProtoBuilder) -> Vec<u8> {
    let event = ProtoBuilder::new().number(1, kind);
    event.bytes(field, body.build()).build()
}

fn a_framework_receives_events_and_sends_calls() {
    let place = || ProtoBuilder::new().bytes(1, id("a-S0")).bytes(2, id("e"));
    let master = Master::accepting_all(vec![
        offers(),
        event(5, 6, place().bytes(3, "hello")),
        event(6, 7, place().number(3, 256)),
    ]);
    let (received, log) = run("listen", &master.address);
    let expected = "true 1.11.0\n\
        registered [f-1, true, true]\n\
        resourceOffers [1]\n\
        frameworkMessage [e, a-S0, hello]\n\
        executorLost [e, a-S0, 256]\n\
        DRIVER_STOPPED\n";
    assert_eq!(received, expected, "{log}");
    let (kind, subscribe) = master.next_call();
    let info = fields::bytes(&subscribe, 3).and_then(|body| fields::bytes(body, 1));
    assert!(
        kind == 1 && !fields::text(info.unwrap(), 1).unwrap().is_empty(),
        "our user"
    );
    let (kind, accept) = master.next_call();
    let offer = fields::bytes(&accept, 4).and_then(|body| fields::bytes(body, 1));
    assert_eq!((kind, offer), (3, Some(&id("o")[..])));
    assert_eq!(master.next_call().0, 2, "stop(false) ends the framework");
}

fn an_executor_hears_and_reports() {
    let task = ProtoBuilder::new().bytes(2, id("t")).build();
    let events = vec![
        event(1, 2, ProtoBuilder::new().bytes(3, id("a-S0"))),
        event(2, 4, ProtoBuilder::new().bytes(1, task)),
        ProtoBuilder::new().number(1, 7).build(),
    ];
    let agent = Master::start(move |kind| match kind {
        1 => MockReply::Events(events.clone()),
        _ => MockReply::Plain(202, String::new()),
    });
    let (received, log) = run("executor", &agent.address);
    let expected = "true 1.11.0\nregistered [a-S0]\nlaunchTask []\nshutdown []\nDRIVER_STOPPED\n";
    assert_eq!(received, expected, "{log}");
    let kinds: Vec<_> = (0..3)
        .map(|_| fields::number(&agent.next_bytes(), 3))
        .collect();
    assert_eq!(
        kinds,
        [Some(1), Some(2), Some(3)],
        "all of it, before the driver stopped"
    );
}

fn an_exception_aborts_the_driver() {
    let master = Master::accepting_all(vec![offers()]);
    let (received, log) = run("throw", &master.address);
    assert!(
        received.ends_with("registered [f-1, true, true]\nDRIVER_ABORTED\n"),
        "{received}"
    );
    assert!(log.contains("IllegalStateException: on purpose"), "{log}");
}

fn a_running_driver_does_not_keep_java_alive() {
    let master = Master::start(|_| MockReply::Events(vec![subscribed()]));
    run("leave", &master.address);
}
