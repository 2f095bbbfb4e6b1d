#!/usr/bin/env bash
# record.sh ETCD: writes out-of-range.txt beside it: what an empty etcd answers to the calls of the test out_of_range.
# raft-tests/conformance/get-etcd.sh gets one.
set -euo pipefail
etcd=$(realpath "$1") here=$(cd "$(dirname "$0")" && pwd) work=$(mktemp -d)
trap 'kill "$pid" 2> /dev/null; wait; rm -rf "$work"' EXIT

"$etcd" --name alone --data-dir "$work/data" --log-level error \
  --initial-cluster alone=http://127.0.0.1:12385 --initial-advertise-peer-urls http://127.0.0.1:12385 \
  --listen-peer-urls http://127.0.0.1:12385 --listen-client-urls http://127.0.0.1:12375 \
  --advertise-client-urls http://127.0.0.1:12375 &
pid=$!
until curl -sf http://127.0.0.1:12375/health > /dev/null; do kill -0 "$pid"; sleep 0.1; done
cd "$here"
RECORD_OUT_OF_RANGE_FROM=127.0.0.1:12375 cargo test -p replica --test replica out_of_range
