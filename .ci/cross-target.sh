# Sourced by the scripts that compile for another target. It installs the standard library of `$triple`, and sets the array
# `flags` for cargo.

# A directory of its own lets this run beside another build.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/arm64
flags=(--locked --target "$triple" --target-dir "$target")
export CARGO_INCREMENTAL=0

# The library works only with the compiler of its own version, so conda-forge has to provide both. That pair is older
# than the workspace's rust-version.
use_conda_forge() {
  local version=1.94.0
  export RUSTC=$target/rust-$version-$triple/bin/rustc
  flags+=(--ignore-rust-version)
  # The only other dependency is a C toolchain, which the host has.
  [[ -x $RUSTC ]] || micromamba create --yes --quiet --no-deps --prefix "$target/rust-$version-$triple" --channel conda-forge \
    "rust=$version" "rust-std-x86_64-unknown-linux-gnu=$version" "rust-std-$triple=$version"
}
[[ -d $(rustc --print target-libdir --target $triple) ]] || rustup target add $triple 2> /dev/null || use_conda_forge

# A check links nothing, so it needs neither C code nor optimised build scripts and macros.
check_types() {
  export "CC_${triple//-/_}=true" "AR_${triple//-/_}=true"
  exec cargo check --config profile.dev.package.serde_json.opt-level=0 "${flags[@]}" "$@"
}
