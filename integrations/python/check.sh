#!/usr/bin/env bash
# check.sh [--airflow [VERSION]]: lints the Python package, builds its wheel, and tests that against real clusters.
#
# --airflow also tests the provider in the newest Airflow, which takes about 15 minutes. With a VERSION, the script tests
# only the provider, in that Airflow, with the `python3` on PATH (3.11 or 3.12 for Airflow 2.11 and 3.0). Otherwise it
# needs Python 3.15, the Python of .python-version, which is the newest that Airflow supports, pip and a JDK.
# It uses the binaries in METASTORE_BIN, or else builds them. Its files are in .cache/python.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
root=$(cd ../.. && pwd)
cache=$root/.cache/python
bin=$cache/venv/bin

# Airflow does not limit all of its dependencies, so a VERSION gets those of the days after its release.
# The list has each minor version that pyproject.toml admits, and starts with the oldest release.
case $* in
  '' | --airflow) release= ;;
  '--airflow 2.11') release=2.11.0 day=2025-05-27 ;;
  '--airflow 3.0') release=3.0.6 day=2025-09-01 ;;
  '--airflow 3.1') release=3.1.8 day=2026-03-15 ;;
  '--airflow 3.2') release=3.2.2 day=2026-06-05 ;;
  '--airflow 3.3') release=3.3.2 day=2026-09-24 ;;
  '--airflow 3.4') release=3.4.1 day=2026-12-18 ;;
  *) echo "usage: check.sh [--airflow [2.11|3.0|3.1|3.2|3.3|3.4]]" >&2 && exit 2 ;;
esac

outside=$(mktemp -d)
clean_up() {
  [ ! -e "$outside/cluster/cluster" ] || "$root/deploy/local-cluster.sh" stop --dir "$outside/cluster"
  rm -rf "$outside"
}
trap clean_up EXIT

# uv installs Airflow, whose types mypy needs, in a few seconds. pip takes a minute.
install_uv() {
  local index
  [ -x "$cache/uv/bin/uv" ] || python3 -m pip install --quiet --root-user-action=ignore --target "$cache/uv" uv
  # uv does not read pip's settings.
  index=${PIP_INDEX_URL:-$(python3 -m pip config get global.index-url 2> /dev/null || true)}
  [ -z "$index" ] || export UV_DEFAULT_INDEX=${UV_DEFAULT_INDEX:-$index}
}

uv() { UV_PYTHON_DOWNLOADS=never "$cache/uv/bin/uv" --quiet "$@"; }

# test_operator.py imports Airflow, which has deprecation warnings of its own.
test_operator() { "$1/pytest" --quiet -W ignore tests/provider/test_operator.py; }

# Runs a job outside the checkout, without Airflow, and with the oldest dependencies that are built for the newest Python.
check_wheel() {
  local dispatchers admin=$outside/cluster/secure/users/admin/context.toml
  uv venv --python 3.15 "$outside/venv"
  uv pip install --python "$outside/venv" --resolution lowest-direct --only-binary :all: --requirements pyproject.toml "$wheel"
  cp tests/installed.py "$root/examples/hello.jar" "$outside"
  dispatchers=$("$root/deploy/local-cluster.sh" start --secure --replicas 1 --dispatchers 1 --jobmasters 0 --dir "$outside/cluster" |
    sed -n 's/^dispatchers=//p')
  (cd "$outside" && env -i METACTL_CONTEXT="$admin" METACTL_DISPATCHER="$dispatchers" venv/bin/python installed.py hello.jar)
  "$root/deploy/local-cluster.sh" stop --dir "$outside/cluster"
  python3 "$root/system-tests/systest/harness/own_faults.py" "$outside/cluster"
  echo "the wheel ran a job outside the checkout"
}

# shellcheck disable=SC2016 # The inner shell expands $0.
METASTORE_BIN=$(cd "$OLDPWD" && bash -euc '. "$0" && bin_dir debug' "$root/deploy/lib.sh")
export METASTORE_BIN PYTHONPYCACHEPREFIX=$cache/bytecode AIRFLOW_HOME=$outside/airflow

install_uv
uv build --wheel --python python3 --out-dir "$outside"
wheel=$(echo "$outside"/*.whl)

if [ -n "$release" ]; then
  venv=$cache/airflow-$2
  uv venv --allow-existing --python python3 "$venv"
  uv pip install --python "$venv" --exclude-newer "$day" --reinstall-package metastore-client \
    "${wheel}[airflow]" "apache-airflow==$release" jsonschema pytest
  test_operator "$venv/bin"
  "$venv/bin/pytest" --verbose tests/provider/test_airflow.py
  exit
fi

uv venv --allow-existing --python "$(< "$root/.python-version")" "$cache/venv"
uv pip install --python "$cache/venv" --group check --reinstall-package metastore-client "${wheel}[airflow]"

"$bin/ruff" check --no-cache
"$bin/ruff" format --check --no-cache
"$bin/mypy" --cache-dir "$cache/mypy"
check_wheel
"$bin/pytest" --quiet
test_operator "$bin"
[ $# = 0 ] || "$bin/pytest" --verbose tests/provider/test_airflow.py
