//! Keeps the library in memory once it is loaded.

fn main() {
    // The JVM unloads a library once the classes that use it are collected, but driver threads may
    // still be running.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    println!("cargo::rerun-if-changed=build.rs");
}
