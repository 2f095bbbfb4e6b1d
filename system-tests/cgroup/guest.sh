#!/usr/bin/env bash
# Runs in the guest of boot.sh: starts the shipped systemd units, and checks that the kernel enforces the limits of jobs.
set -euo pipefail

export PATH=/opt/metastore/bin:$PATH METACTL_COMMAND_TIMEOUT=60s
unit=/sys/fs/cgroup/system.slice/metastore-jobmaster.service
jar=/opt/metastore/bin/hello.jar

fail() {
  echo "FAILED: $*"
  journalctl --no-pager --output cat --lines 30 --unit 'metastore-*'
  exit 1
}

# eventually WHAT PATTERN COMMAND...: waits until the output of COMMAND matches.
eventually() {
  local output end=$((SECONDS + 90))
  until output=$("${@:3}" 2>&1 || true) && grep -qE "$2" <<< "$output"; do
    ((SECONDS < end)) || fail "$1: $output"
    sleep 1
  done
  echo "ok: $1"
}

# submit TRIGGER SCRIPT FLAG...: runs a shell script as the job's main().
submit() { metactl run submit --trigger-id "$1" "${@:3}" "$jar" "$2" > /dev/null || fail "submitting $1"; }

# used TRIGGER FIELD: prints a figure of the run's attempt.
used() { metactl -o json run describe "$1" | grep -oE "\"$2\":[0-9]+" | cut -d: -f2; }

useradd --system metastore || true
mkdir -p /etc/metastore "/etc/systemd/system/${unit##*/}.d"
cat > /opt/metastore/bin/java <<'JAVA'
#!/bin/bash
[ "$1" = -version ] || exec sh -c "${*: -1}"
echo 'openjdk version "17.0.0"' >&2
JAVA
chmod +x /opt/metastore/bin/java
echo 'data-dir = "/var/lib/metastore/replica"' > /etc/metastore/replica.toml
cat > /etc/metastore/dispatcher.toml <<'TOML'
node.name = "dispatcher"
work-dir = "/var/lib/metastore/dispatcher"
node.lease = "60s"
jobmanager.jobmaster.single.enable = true
TOML
cat > /etc/metastore/jobmaster.toml <<'TOML'
node.name = "node"
node.lease = "60s"
node.slots = 4
node.reattach-timeout = "45s"
work-dir = "/var/lib/metastore/node"
icp.min-free = 0
engine.process.java = "/opt/metastore/bin/java"
job.sandbox.mode = "required"
TOML
# The limits of a container, or of a slice that the node shares with other services.
printf '[Service]\nMemoryMax=768M\nCPUQuota=150%%\n' > "/etc/systemd/system/${unit##*/}.d/limits.conf"
systemctl daemon-reload
systemctl start metastore-{replica,dispatcher,jobmaster}

eventually "the node detects its limits and cgroup v2" '0B/512\.00MiB +0/1\.5 +cgroup-v2' metactl node list
submit held 'exec sleep 600' --memory 64MiB --cpus 0.5
eventually "a job has its limits" '^67108864 50000 100000$' bash -c "cat $unit/metastore-job-*/{memory,cpu}.max | xargs"

submit greedy 'head -c 300000000 /dev/zero | tail -n 1; sleep 600' --memory 48MiB
eventually "a job above its memory limit fails" 'memory limit' metactl run status greedy
eventually "the kernel has killed it" '^oom_kill [1-9]' cat "$unit/memory.events"
peak=$(used greedy peak-memory-bytes)
((peak > 40 << 20 && peak <= 48 << 20)) || fail "its peak memory is $peak bytes"
eventually "the node and its other job are unharmed" '^0 active$' \
  bash -c "systemctl show --value -p NRestarts -p ActiveState metastore-jobmaster | xargs"
eventually "that job is still in its first attempt" '^1 +node .*running' metactl run describe held

submit busy 'timeout 10 sh -c "while :; do :; done"; true' --cpus 0.2
metactl run wait busy --timeout 5m > /dev/null || fail "a throttled job: $(metactl run status busy)"
time=$(used busy cpu-time-ms)
((time > 500 && time < 4000)) || fail "a job with 0.2 CPUs used $time ms of CPU time in 10 s"
echo "ok: a job with 0.2 CPUs used $time ms of CPU time in 10 s"

# systemd cannot start a process in a group that still has controllers enabled for its children.
owner() { metactl get --prefix /job-owner/ --print-value-only; }
for command in "kill --kill-who=main --signal=KILL" restart; do
  pid=$(pgrep -xf 'sleep 600') before=$(owner)
  # shellcheck disable=SC2086 # The command has several words.
  systemctl $command metastore-jobmaster
  is_resumed() { now=$(owner) && [ -n "$now" ] && [ "$now" != "$before" ] && echo yes; }
  eventually "after systemctl $command, the next process has the job" '^yes$' is_resumed
  eventually "it is the same process" "^$pid\$" pgrep -xf 'sleep 600'
  eventually "with its limits" '^67108864 50000 100000$' bash -c "cat $unit/metastore-job-*/{memory,cpu}.max | xargs"
done
metactl run cancel held > /dev/null
eventually "no group of a job is left" '^0$' bash -c "ls $unit | grep -c metastore-job-"

printf '[Service]\nDelegate=no\n' >> "/etc/systemd/system/${unit##*/}.d/limits.conf"
systemctl daemon-reload
systemctl restart metastore-jobmaster
eventually "without delegation the node says so" 'memory=sampling,cpu=none' metactl node list
submit sampled 'head -c 150000000 /dev/zero | tail -n 1 | sleep 600' --memory 48MiB
eventually "and still kills a job above its memory limit" 'memory limit' metactl run status sampled
echo "all checks passed"
