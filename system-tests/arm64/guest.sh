#!/bin/bash
# Runs in the guest of boot.sh: runs a job in the sandbox of a secured cluster, and then the demo.
set -euo pipefail

export JAVA_HOME=/usr/lib/jvm/java-17-openjdk-arm64 HOME=/root
export PATH=/opt/metastore/bin:$JAVA_HOME/bin:/usr/bin:/bin
readonly cluster=/var/lib/cluster

fail() {
  echo "FAILED: $*"
  tail -n 15 /tmp/metastore-demo.*/*.log "$cluster"/*.log 2> /dev/null
  exit 1
}

# Does the work of an init system, and of the packages' installation scripts.
set_up_host() {
  busybox mount -t proc proc /proc
  busybox mount -t sysfs sys /sys
  busybox mount -t cgroup2 cgroup /sys/fs/cgroup
  busybox ip link set lo up
  busybox hostname localhost
  mkdir -p /dev/shm
  ln -s /proc/self/fd /dev/fd
  ln -s mawk /usr/bin/awk
  echo '127.0.0.1 localhost' > /etc/hosts
  printf '%s\n' root:x:0:0::/root:/bin/bash nobody:x:65534:65534::/:/bin/false > /etc/passwd
}

job_has_started() { metactl run logs sandboxed 2> /dev/null | grep '^step 1 of'; }

set_up_host
uname -srm
[ "$(uname -m)" = aarch64 ] || fail "the guest is not arm64"

printf '\n== A job in the sandbox of a secured cluster\n'
local-cluster.sh start --secure --replicas 1 --dispatchers 1 --jobmasters 1 --dir $cluster --set job.sandbox.mode=required ||
  fail "starting the cluster"
export METACTL_CONTEXT=$cluster/secure/users/admin/context.toml METACTL_COMMAND_TIMEOUT=60s
metactl run submit --trigger-id sandboxed /opt/metastore/examples/hello.jar 20 1000 || fail "submitting the job"
deadline=$((SECONDS + 180))
until job_has_started; do
  ((SECONDS < deadline)) || fail "the job did not start: $(metactl run describe sandboxed)"
  sleep 1
done

jvm=/proc/$(busybox pidof java)
key=$cluster/secure/processes/jobmaster-1/tls.key
grep -E '^Uid:\s+65534' "$jvm/status" || fail "the job runs as the node's user"
grep -E '^Seccomp:\s+2' "$jvm/status" || fail "the job has no filter of system calls"
grep -E '^NSpid:\s+[0-9]+\s+[0-9]+' "$jvm/status" || fail "the job has no PID namespace"
[[ -e $key && ! -e $jvm/root$key ]] || fail "the job sees its node's key"
metactl run wait sandboxed --timeout 5m || fail "the job did not finish"
metactl doctor || fail "doctor"
local-cluster.sh stop --dir $cluster

demo.sh --no-install || fail "the demo"
echo "all checks passed"
