#!/bin/bash
# get-flink.sh DIR VERSION: a real Flink from PyPI into DIR/flink-VERSION; prints that folder. Needs Python with pip.
set -euo pipefail
mkdir -p "$1"
home=$(cd "$1" && pwd)/flink-$2
if [ ! -x "$home/bin/flink" ]; then
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  # The scripts are in one package, the JARs in the other; neither needs the Python around them.
  python3 -m pip install -q --no-deps --target "$tmp" "apache-flink==$2" "apache-flink-libraries==$2" >&2
  mkdir -p "$home"
  for part in conf lib opt plugins bin; do mv "$tmp/pyflink/$part" "$home/"; done
  chmod +x "$home"/bin/*.sh "$home/bin/flink"
fi
echo "$home"
