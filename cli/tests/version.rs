//! Starts the binary. Cargo builds a package's binary only for an integration test, and the system
//! tier needs it, so one such test must stay in the quick tier.
#![expect(clippy::disallowed_methods, reason = "the test starts the program")]

use std::process::Command;

#[test]
fn the_binary_prints_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_stoa"))
        .arg("--version")
        .output()
        .expect("the binary starts");

    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(
        text.starts_with(concat!("stoa ", env!("CARGO_PKG_VERSION"))),
        "{text}"
    );
}
