#!/usr/bin/env bash
# record.sh ETCD: writes beside it what tests compare with: flags.txt, the flags with their defaults; http.txt, the answers
# of a member alone; http-no-leader.txt, those of one of three whose others are gone; metrics.txt, names and kinds.
set -euo pipefail
etcd=$1 here=$(cd "$(dirname "$0")" && pwd) work=$(mktemp -d) pids=()
trap 'kill "${pids[@]}" 2> /dev/null; wait; rm -rf "$work"' EXIT

start() { # NAME NUMBER CLUSTER
  local client=http://127.0.0.1:1237$2 peer=http://127.0.0.1:1238$2
  "$etcd" --name "$1" --data-dir "$work/$1" --initial-cluster "$3" --log-level error \
    --listen-client-urls "$client" --advertise-client-urls "$client" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --metrics extensive &
  pids+=($!)
}

# The lines of checks come in any order: they are sorted.
ask() { # METHOD PATH
  printf '== %s %s\n' "$1" "$2"
  curl -sS -X "$1" -o "$work/body" -w '%{http_code} %{content_type}\n' "http://127.0.0.1:12370$2"
  { grep '^\[' "$work/body" | LC_ALL=C sort -k1.4; grep -v '^\[' "$work/body"; } || true
  printf '\n'
}

ready() { until curl -sf "http://127.0.0.1:1237$1/health" > /dev/null; do sleep 0.1; done; }

"$etcd" --help 2>&1 | sed -nE "s/^  (--[a-z0-9-]+) ?'?([^']*)'?$/\1 \2/p" | sed 's/ $//' > "$here/flags.txt"

start alone 0 alone=http://127.0.0.1:12380
ready 0
for path in /version /health '/health?serializable=true' '/health?exclude=NOSPACE' /livez '/livez?verbose' \
  /readyz '/readyz?verbose' '/readyz?verbose&exclude=linearizable_read&exclude=non_learner' '/readyz?exclude=nonsense' \
  /livez/serializable_read /readyz/data_corruption /readyz/serializable_read /readyz/linearizable_read \
  '/readyz/non_learner?verbose' /livez/nonsense /v2/keys /; do ask GET "$path"; done > "$here/http.txt"
for path in /version /health /livez /readyz; do ask POST "$path"; done >> "$here/http.txt"
kill "${pids[0]}"; wait "${pids[0]}" || true; pids=()

three=a=http://127.0.0.1:12380,b=http://127.0.0.1:12381,c=http://127.0.0.1:12382
start a 0 "$three"; start b 1 "$three"; start c 2 "$three"
ready 0; ready 1; ready 2
curl -sS -d '{"key":"YQ=="}' http://127.0.0.1:12370/v3/kv/put > /dev/null
curl -sS http://127.0.0.1:12370/metrics > "$work/metrics"
kill "${pids[1]}" "${pids[2]}"
until [ "$(curl -s http://127.0.0.1:12370/health)" = '{"health":"false","reason":"RAFT NO LEADER"}' ]; do sleep 0.1; done
until curl -sS http://127.0.0.1:12370/metrics > "$work/later" && grep -q _peer_round_trip "$work/later" &&
  grep -q _peer_sent_failures "$work/later"; do sleep 0.1; done
grep -E '_peer_(round_trip|sent_failures)' "$work/later" | cat - "$work/metrics" | sed -n 's/^# TYPE //p' |
  LC_ALL=C sort -u > "$here/metrics.txt"
# The first to read hears that the leader changed.
curl -s http://127.0.0.1:12370/readyz > /dev/null
for path in /health '/health?serializable=true' '/livez?verbose' /readyz \
  '/readyz?exclude=linearizable_read'; do ask GET "$path"; done > "$here/http-no-leader.txt"
