#!/bin/bash
# get-flink.sh DIR VERSION: a real Flink from PyPI into DIR/flink-VERSION; prints that folder. Needs Python with pip.
set -euo pipefail
mkdir -p "$1"
home=$(cd "$1" && pwd)/flink-$2
if [ ! -x "$home/bin/flink" ]; then
  python3 -m pip --version > /dev/null 2>&1 || { echo "python3 with pip is not installed: install python3-pip" >&2; exit 1; }
  tmp=$(mktemp -d)
  trap 'rm -rf "$tmp"' EXIT
  # The scripts are in one package, the JARs in the other; neither needs the Python around them.
  # Every supported Flink has a wheel for Python 3.10 on x86-64, and its scripts run anywhere. Left to choose for a newer
  # Python or for arm64, pip would find no wheel, and compile Apache Beam.
  export PIP_REQUIRE_VIRTUALENV=0 PIP_ROOT_USER_ACTION=ignore
  python3 -m pip install -q --disable-pip-version-check --no-deps --no-compile --no-user --target "$tmp" \
    --ignore-requires-python --implementation cp --python-version 3.10 --abi cp310 \
    --platform manylinux2014_x86_64 "apache-flink==$2" "apache-flink-libraries==$2" >&2
  mkdir -p "$home"
  for part in conf lib opt plugins bin; do mv "$tmp/pyflink/$part" "$home/"; done
  chmod +x "$home"/bin/*.sh "$home/bin/flink"
fi
echo "$home"
