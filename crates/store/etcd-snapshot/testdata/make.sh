#!/usr/bin/env bash
# Writes the test data into the current directory with real etcd binaries. README.md describes the files.
#
#   make.sh DIR_OF_ETCD_3_7 DIR_OF_ETCD_3_4 CLIENT_PORT PEER_PORT
set -euo pipefail
new=$1 old=$2 client=http://127.0.0.1:$3 peer=http://127.0.0.1:$4
work=$(mktemp -d) pid=''
trap '[ -z "$pid" ] || kill "$pid"; rm -rf "$work"' EXIT
member=(--name a --initial-cluster "a=$peer" --initial-advertise-peer-urls "$peer")

ctl() { "$new/etcdctl" --endpoints "$client" "$@" > /dev/null; }

# start BINARIES DIRECTORY [FLAG]...
start() {
  "$1/etcd" "${member[@]}" --data-dir "$work/$2" --listen-peer-urls "$peer" --listen-client-urls "$client" \
    --advertise-client-urls "$client" --bcrypt-cost 4 "${@:3}" 2> "$work/log" &
  pid=$!
  ctl --command-timeout 30s --dial-timeout 30s get k
}

stop() { kill "-$1" "$pid"; wait "$pid" || true; pid=''; }

# keep DIRECTORY: copies the database and the WAL, without most of their preallocated space.
keep() {
  mkdir -p "$1/member/snap" "$1/member/wal"
  head -c 32768 "$work/$1/member/snap/db" > "$1/member/snap/db"
  for file in "$work/$1"/member/wal/*.wal; do head -c 2048 "$file" > "$1/member/wal/${file##*/}"; done
}

# fill BINARIES FILE
fill() {
  start "$1" "$2"
  ctl put k 1; ctl put k 2; ctl put gone x; ctl del gone; ctl put old x                  # revisions 2 to 6
  printf '\ndel old\nput k 3\n\n\n' | ctl txn                                            # 7
  ctl put k 4                                                                            # 8
  { echo; for i in {10..69}; do printf 'put many/%s %0100d\n' "$i" "$i"; done; printf '\n\n'; } | ctl txn # 9
  ctl put large "$(printf '%09000d' 0)"                                                  # 10
  ctl put held v --lease "$("$new/etcdctl" --endpoints "$client" lease grant 3600 | cut -d ' ' -f 2)" # 11
  ctl del many/6 --prefix                                                                # 12
  ctl compact --physical 7
  ctl user add root:secret; ctl user grant-role root root; ctl user add app:word; ctl user add cert --no-password
  ctl role add reader; ctl role grant-permission reader read many/ --prefix; ctl role grant-permission reader readwrite k
  ctl user grant-role app reader; ctl auth enable
  ctl --user root:secret snapshot save "$2"
  stop TERM
}

fill "$new" v3.7.db
fill "$old" v3.4.db

start "$new" stopped; ctl put k 1; ctl put k 2; ctl snapshot save "$work/plain.db"; stop TERM; keep stopped
"$new/etcdutl" snapshot restore "$work/plain.db" "${member[@]}" --data-dir "$work/bumped" --bump-revision 1000 --mark-compacted
keep bumped
start "$new" bumped; ctl put k 3; ctl put /job/nightly 'not a record'; ctl snapshot save bumped.db
ctl put /node/n1 '{"v":1}' --lease "$("$new/etcdctl" --endpoints "$client" lease grant 3600 | cut -d ' ' -f 2)"
ctl snapshot save records.db; stop TERM
start "$new" killed --backend-batch-interval 1h; ctl put k 1; ctl put k 2; stop KILL; keep killed

start "$old" stopped-3.4; ctl put k 1; ctl put k 2; ctl user add root:secret; ctl user grant-role root root
ctl lease grant 3600; ctl lease revoke "$("$new/etcdctl" --endpoints "$client" lease grant 3600 | cut -d ' ' -f 2)"
ctl del none; printf 'value("k") = "1"\n\nput k 3\n\n\n' | ctl txn; ctl compact --physical 3; ctl auth enable
stop TERM; keep stopped-3.4
start "$old" killed-3.4 --backend-batch-interval 1h; ctl lease grant 3600; stop KILL; keep killed-3.4
