#!/usr/bin/env bash
# build.sh DIR: cross-builds metastored and metactl for arm64 below DIR, and prints the directory that has them.
#
# It uses the installed Rust if that has the target, and otherwise conda-forge's build of the oldest Rust that we support.
set -euo pipefail

readonly target=aarch64-unknown-linux-gnu
mkdir -p "$1"
dir=$(realpath "$1")
cd "$(dirname "$0")/../.."

if [ ! -d "$(rustc --print target-libdir --target $target)" ]; then
  version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
  rust=$dir/rust-$version
  [ -d "$rust/lib/rustlib/$target" ] ||
    micromamba create --quiet --yes --prefix "$rust" --channel conda-forge "rust=$version" "rust-std-$target=$version" >&2 ||
    { echo "failed to install Rust for arm64 with micromamba; with rustup, run: rustup target add $target" >&2 && exit 1; }
  PATH=$rust/bin:$PATH
fi

CARGO_INCREMENTAL=0 CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
  cargo build --locked --target $target --target-dir "$dir/build" --package metastored --package metactl >&2
echo "$dir/build/$target/debug"
