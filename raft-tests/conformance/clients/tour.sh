#!/usr/bin/env bash
# tour.sh DIR ETCD_DIR [CLIENT...]: the same tour with each client through three replicas, whose leader is killed on the
# way. DIR takes what is fetched and written; ETCD_DIR has etcdctl. One line a client: ok, FAILED, or what it lacks.
# The tour: put, get, a transaction, a lease and its renewal, a watch from before the leader's death to after it,
# a revoke, and a read of what was compacted away, which has to be refused.
# Exit code 1 if a client failed, 3 if none could run.
set -uo pipefail
here=$(cd "$(dirname "$0")" && pwd) dir=$1
PATH=$2:$PATH
shift 2
[ $# -gt 0 ] || set -- etcdctl go python etcd3gw patroni rust java node
local_cluster=$here/../../../deploy/local-cluster.sh

# fetch_CLIENT gets its packages; what it prints on standard error says what is missing. run_CLIENT is the tour.
fetch_etcdctl() { command -v etcdctl; }
run_etcdctl() { timeout 180 bash "$here/etcdctl-commands.sh" && timeout 120 bash "$here/etcdctl.sh"; }

fetch_go() { (cd "$here/.." && go build -o "$dir/go-client" ./clients/go); }
run_go() { timeout 120 "$dir/go-client"; }

fetch_python() {
  [ -x "$dir/python/bin/python" ] || python3 -m venv "$dir/python" || return
  # Its generated code is older than protobuf 4.
  "$dir/python/bin/pip" install --quiet etcd3==0.12.0 'protobuf<4' setuptools
}
run_python() { timeout 120 "$dir/python/bin/python" "$here/tour.py"; }

# These two use only the JSON gateway.
fetch_etcd3gw() { python3 -m pip install --quiet --upgrade --target "$dir/etcd3gw" etcd3gw==2.8.0; }
run_etcd3gw() { PYTHONPATH=$dir/etcd3gw timeout 120 python3 "$here/tour_etcd3gw.py"; }

fetch_patroni() { python3 -m pip install --quiet --upgrade --target "$dir/patroni" 'patroni[etcd3,psycopg2-binary]==4.1.5'; }
run_patroni() { PYTHONPATH=$dir/patroni timeout 120 python3 "$here/tour_patroni.py"; }

# Its build wants protoc: Python's does.
fetch_rust() {
  local python
  if ! command -v protoc > /dev/null; then
    python=$(bash "$here/../get-python.sh" "$dir/..") || return
    printf '#!/bin/sh\nexec "%s" -m grpc_tools.protoc "$@"\n' "$python" > "$dir/protoc" && chmod +x "$dir/protoc" || return
    export PROTOC=$dir/protoc
  fi
  cargo build --quiet --manifest-path "$here/rust/Cargo.toml" --target-dir "$dir/rust"
}
run_rust() { timeout 120 "$dir/rust/debug/rust-client"; }

fetch_java() { mvn --quiet --batch-mode -f "$here/pom.xml" dependency:copy-dependencies -DoutputDirectory="$dir/java"; }
run_java() { timeout 120 java -cp "$dir/java/*" "$here/Tour.java"; }

fetch_node() { mkdir -p "$dir/node" && cp "$here/tour.mjs" "$dir/node/" && npm install --silent --prefix "$dir/node" etcd3@1.1.2; }
run_node() { timeout 120 node "$dir/node/tour.mjs"; }

start_killed() {
  local name
  for name in replica-1 replica-2 replica-3; do
    # Not kill -0: what was killed may wait to be reaped.
    grep -q . "/proc/$(cat "$dir/cluster/$name.pid")/cmdline" 2> /dev/null ||
      "$local_cluster" start "$name" --dir "$dir/cluster"
  done
}

mkdir -p "$dir"
dir=$(realpath "$dir")
rm -rf "$dir/cluster"
ENDPOINTS=$("$local_cluster" start --replicas 3 --dispatchers 0 --jobmasters 0 --dir "$dir/cluster" |
  sed -n 's/^endpoints=//p') || exit 1
trap '"$local_cluster" stop --dir "$dir/cluster"' EXIT
export ENDPOINTS KILL_LEADER="'$local_cluster' kill leader --dir '$dir/cluster'"
ran=0 failed=0
for client in "$@"; do
  if ! "fetch_$client" > "$dir/$client.log" 2>&1 < /dev/null; then
    echo "$client: left out, $(grep -v '^ *$' "$dir/$client.log" | tail -n 1)"
    continue
  fi
  ran=$((ran + 1)) start=$SECONDS
  if "run_$client" > "$dir/$client.log" 2>&1 < /dev/null; then
    echo "$client: ok, $((SECONDS - start)) s"
  else
    echo "$client: FAILED, see $dir/$client.log: $(tail -n 1 "$dir/$client.log")"
    failed=$((failed + 1))
  fi
  start_killed >> "$dir/$client.log" 2>&1 || { echo "the killed replica does not start: $dir/$client.log"; exit 1; }
done
[ "$failed" = 0 ] || exit 1
[ "$ran" -gt 0 ] || exit 3
