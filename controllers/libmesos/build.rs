//! Keeps the library in memory once it is loaded.

fn main() {
    // The JVM unloads a library once garbage collection has removed the classes that use it. Driver
    // threads may still be running then, so forbid unloading.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    println!("cargo::rerun-if-changed=build.rs");
}
