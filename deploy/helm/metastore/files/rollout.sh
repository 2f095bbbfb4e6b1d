#!/usr/bin/env bash
# Replaces the outdated pods of the replicas, and then those of the dispatchers, without taking down a second pod of a role.
#
# Both StatefulSets have the strategy OnDelete, so Kubernetes restarts none of their pods by itself. Each pass reads the
# current state and removes at most one pod. The script keeps no state, so it may be killed or run twice at any time.
#
#   NAME, NAMESPACE, CLUSTER_DOMAIN   the prefix of the release's objects, and the rest of its pods' DNS names
#   SCHEME                            http or https
#   REPLICA_SPEC, DISPATCHER_SPEC     COUNT:CHECKSUM of the StatefulSet that this revision of the release applies
set -uo pipefail

: "${ACCOUNT_DIR:=/var/run/secrets/kubernetes.io/serviceaccount}" "${TLS_DIR:=/etc/metastore/metrics}"
# The readiness probe tests for this file, which makes `helm upgrade --wait` wait for the rollout.
: "${COMPLETE_FILE:=/tmp/complete}"
readonly POLL_SECONDS=3
declare -rA PORTS=([replica]=2379 [dispatcher]=8081)

last_message=''
log() {
  [ "$*" = "$last_message" ] || printf '%(%FT%T%z)T %s\n' -1 "$*"
  last_message=$*
}

# api METHOD PATH [CONTENT_TYPE BODY]: prints the response as indented JSON, or the cause of a failure.
api() {
  [ -r "$ACCOUNT_DIR/token" ] || { echo "the pod has no service account token in $ACCOUNT_DIR"; return 1; }
  local host=$KUBERNETES_SERVICE_HOST body=()
  [[ $host != *:* ]] || host="[$host]"
  [ $# -lt 4 ] || body=(--header "Content-Type: $3" --data "$4")
  # The kubelet renews the token, so it is read for each request.
  printf 'Authorization: Bearer %s\n' "$(< "$ACCOUNT_DIR/token")" |
    curl --silent --show-error --fail-with-body --globoff --noproxy '*' --max-time 10 --cacert "$ACCOUNT_DIR/ca.crt" \
      --header @- --request "$1" "${body[@]}" --url-query pretty=true "https://$host:$KUBERNETES_SERVICE_PORT$2" 2>&1
}

# field JSON DEPTH KEY: prints the last scalar with this key at this depth. An object's status follows its spec.
field() {
  local value
  value=$(sed -En "s|^ {$(($2 * 2))}\"$3\": \"?(.*[^\",])\"?,?\$|\1|p" <<< "$1")
  [ -n "$value" ] && printf '%s' "${value##*$'\n'}"
}

cause() { field "$1" 1 message || printf '%s' "${1%%$'\n'*}"; }

# request ROLE ORDINAL PATH [CURL_FLAG]...
request() {
  local url=$SCHEME://$NAME-$1-$2.$NAME-$1.$NAMESPACE.svc.$CLUSTER_DOMAIN:${PORTS[$1]}$3
  curl --silent --fail --noproxy '*' --max-time 5 "${@:4}" "$url"
}

# Like the kubelet's probes, this one sends no credential and verifies none.
probe() { request "$@" --insecure > /dev/null; }

# Prints the number of the store's voting members, if one of the first COUNT replicas reports it.
voters() {
  local i tls=() pattern=$'\nmetastore_raft_voters ([0-9]+)'
  [ "$SCHEME" = http ] || tls=(--cacert "$TLS_DIR/ca.crt" --cert "$TLS_DIR/tls.crt" --key "$TLS_DIR/tls.key")
  for ((i = 0; i < $1; i++)); do
    [[ $(request replica "$i" /metrics "${tls[@]}") =~ $pattern ]] && echo "${BASH_REMATCH[1]}" && return
  done
}

# health ROLE ORDINAL POD_JSON: prints one of these.
#   ready      Kubernetes and the process agree that it serves. Kubernetes alone notices a lost host only after a minute.
#   unready    it does not serve, but it may vote or be about to recover
#   down       it contributes nothing
#   replacing  it is being deleted
health() {
  local is_ready='"type": "Ready",[^}]*"status": "True"'
  if field "$3" 2 deletionTimestamp > /dev/null; then
    echo replacing
  elif [[ $3 =~ $is_ready ]]; then
    if probe "$1" "$2" /readyz; then echo ready; else echo unready; fi
  elif [ "$1" = replica ] && probe "$1" "$2" /livez; then
    echo unready
  else
    echo down
  fi
}

# choose AGE:HEALTH...: takes the states of a role's pods, and prints `evict ORDINAL`, `delete ORDINAL` or `wait`.
choose() {
  local states=("$@") i unavailable=0 last_old='' last_down='' last_unavailable=''
  for i in "${!states[@]}"; do
    case ${states[i]} in
      # The new revision may be broken, so no further pod gets it: an old one could still recover.
      *:replacing | new:down) echo wait && return ;;
      old:ready) last_old=$i ;;
      old:down) last_down=$i last_unavailable=$i ;;
      old:unready) last_unavailable=$i ;;
    esac
    [[ ${states[i]} = *:ready ]] || ((unavailable += 1))
  done
  if [ "$unavailable" = 0 ] && [ -n "$last_old" ]; then
    echo "evict $last_old"
  elif [ "$unavailable" = 1 ] && [ -n "$last_unavailable" ]; then
    echo "evict $last_unavailable"
  elif [ -n "$last_down" ]; then
    # The disruption budget rejects every eviction by now, and this upgrade may be the repair.
    echo "delete $last_down"
  else
    echo wait
  fi
}

# remove evict|delete POD POD_JSON: the preconditions reject the request if the pod has changed since it was read.
remove() {
  local path=/api/v1/namespaces/$NAMESPACE/pods/$2 options response
  printf -v options '{"preconditions": {"uid": "%s", "resourceVersion": "%s"}}' \
    "$(field "$3" 2 uid)" "$(field "$3" 2 resourceVersion)"
  if [ "$1" = evict ]; then
    # An eviction shares the disruption budget with a concurrent drain.
    response=$(api POST "$path/eviction" application/json \
      "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$2\"}, \"deleteOptions\": $options}")
  else
    response=$(api DELETE "$path" application/json "$options")
  fi || { log "failed to $1 $2; retrying: $(cause "$response")"; return; }
  log "replacing $2"
}

# all_available SET_JSON COUNT: tests whether that many pods have been ready for minReadySeconds.
all_available() { (($(field "$1" 2 availableReplicas || echo 0) >= $2)); }

# replace_next ROLE COUNT SET_JSON: removes one outdated pod, if that is safe.
replace_next() {
  local role=$1 count=$2 i pod age revision pods=() states=() summary='' action ordinal members
  revision=$(field "$3" 2 updateRevision)
  for ((i = 0; i < count; i++)); do
    pod=$(api GET "/api/v1/namespaces/$NAMESPACE/pods/$NAME-$role-$i") ||
      { log "failed to read $NAME-$role-$i; retrying: $(cause "$pod")"; return; }
    age=old
    [ "$(field "$pod" 3 controller-revision-hash)" != "$revision" ] || age=new
    pods+=("$pod") states+=("$age:$(health "$role" "$i" "$pod")")
    summary+=" $NAME-$role-$i=${states[i]}"
  done
  [[ ${states[*]} = *old:* ]] || return
  read -r action ordinal < <(choose "${states[@]}")
  if [ "$action" = wait ]; then
    log "waiting until every $role is ready:$summary"
    return
  fi
  if [ "${states[ordinal]}" = old:ready ]; then
    all_available "$3" "$count" || return
    if [ "$role" = replica ] && members=$(voters "$count") && ((members > count)); then
      log "waiting: the store has $members voters but $count pods; remove the others with metactl member remove"
      return
    fi
  fi
  remove "$action" "$NAME-$role-$ordinal" "${pods[ordinal]}"
}

# advance ROLE COUNT:CHECKSUM: takes one step for a role. Returns 0 if all its pods are current and available.
advance() {
  local role=$1 count=${2%:*} path=/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$NAME-$1 set response
  set=$(api GET "$path") || { log "failed to read StatefulSet $NAME-$role; retrying: $(cause "$set")"; return 1; }
  if [ "$(field "$set" 3 checksum/spec)" != "${2#*:}" ]; then
    log "waiting: StatefulSet $NAME-$role belongs to another revision of the release"
    return 1
  fi
  if [ "$(field "$set" 3 type)" != OnDelete ]; then
    # See metastore.updateStrategy. Under Helm's name, the change does not conflict with a later rollback.
    response=$(api PATCH "$path?fieldManager=helm" application/merge-patch+json \
      '{"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}') ||
      log "failed to set the strategy of StatefulSet $NAME-$role to OnDelete; retrying: $(cause "$response")"
    return 1
  fi
  [ "$(field "$set" 2 observedGeneration)" = "$(field "$set" 2 generation)" ] || return 1
  if [ "$(field "$set" 2 updatedReplicas)" != "$(field "$set" 2 replicas)" ]; then
    replace_next "$role" "$count" "$set"
    return 1
  fi
  all_available "$set" "$count" || { log "waiting until every $role is ready; none is outdated"; return 1; }
}

pass() {
  advance replica "$REPLICA_SPEC" && advance dispatcher "$DISPATCHER_SPEC" || return
  log "all replicas and dispatchers are current and available"
}

main() {
  # As PID 1, bash would ignore the signal.
  trap 'exit 0' TERM
  while true; do
    if pass; then : > "$COMPLETE_FILE"; else rm -f "$COMPLETE_FILE"; fi
    sleep "$POLL_SECONDS" &
    wait $!
  done
}

[ "${BASH_SOURCE[0]}" != "$0" ] || main
