//! Ends the build on a system other than Linux.
//!
//! Cargo starts first what most crates wait for. In this crate, the check therefore runs before
//! those that would fail with pages of errors.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!("cargo::error=Stoa builds and runs only on Linux.");
    }
}
