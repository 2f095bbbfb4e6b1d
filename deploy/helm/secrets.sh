#!/usr/bin/env bash
# Prints the Secrets that the chart needs with tls.source=secrets.
#
#   secrets.sh --dir DIR [--name metastore] [--namespace default] [--cluster-domain cluster.local]
#              [--replicas 3] [--dispatchers 2] [--nodes 2] [--rest-names NAME,...] | kubectl apply --server-side -f -
#
# DIR is a cluster directory. If it has no cluster, `metactl cluster init` creates one; otherwise the pods that it lacks
# are added. --name is the release's name, or its fullnameOverride. --rest-names applies only to a new directory.
# Run it again after a change by `metactl cluster cert` or `rotate-ca`. The output holds private keys, but not the CA's.
set -euo pipefail

usage() { sed -n '2,9s/^# \{0,1\}//p' "${BASH_SOURCE[0]}" >&2; exit 2; }
die() { echo "secrets.sh: $*" >&2; exit 1; }

dir='' name=metastore namespace=default domain=cluster.local rest_names=''
declare -A counts=([replica]=3 [dispatcher]=2 [node]=2)
declare -A flags=([replica]=--replicas [dispatcher]=--dispatchers [node]=--jobmasters)
while [ $# -gt 0 ]; do
  [ $# -ge 2 ] || usage
  case $1 in
    --dir) dir=$2 ;;
    --name) name=$2 ;;
    --namespace) namespace=$2 ;;
    --cluster-domain) domain=$2 ;;
    --rest-names) rest_names=,$2 ;;
    --replicas | --dispatchers | --nodes)
      [[ $2 =~ ^[1-9][0-9]{0,2}$ ]] || die "$1 needs a number from 1 to 999, not '$2'"
      role=${1#--}
      counts[${role%s}]=$2
      ;;
    *) usage ;;
  esac
  shift 2
done
[ -n "$dir" ] || usage
command -v metactl > /dev/null || die "metactl is not on the PATH"

missing=()
for role in replica dispatcher node; do
  for ((i = 0; i < counts[$role]; i++)); do
    pod=$name-$role-$i
    host=$pod.$name-$role.$namespace.svc.$domain
    if [ -d "$dir/processes/$pod" ]; then
      grep -qwF "$host" "$dir/PROCESSES" || die "$dir has $pod with another address than $host: check --namespace and --cluster-domain"
    elif [ -e "$dir/cluster.json" ] && [ ! -d "$dir/processes/$name-replica-0" ]; then
      die "$dir holds a cluster without $name-replica-0: check --name, or use another directory"
    else
      missing+=("${flags[$role]}" "$pod=$host")
    fi
  done
done

service=$name.$namespace
if [ ! -e "$dir/cluster.json" ]; then
  metactl cluster init --dir "$dir" "${missing[@]}" \
    --rest-names "$name,$service,$service.svc,$service.svc.$domain,localhost$rest_names" >&2
elif [ "${#missing[@]}" != 0 ]; then
  metactl cluster add-host --dir "$dir" "${missing[@]}" >&2
fi
# Renewing replaces keys, so it is left to the operator.
known=$(tr -d ' \n"' < "$dir/cluster.json" | sed -n 's/.*rest-names:\[\([^]]*\)].*/\1/p')
if [[ ,$known, != *,"$service",* ]]; then
  echo "secrets.sh: the dispatchers' certificates lack the name $service. To add it, run this and then the script again:" >&2
  echo "  metactl cluster cert renew --dir ${dir@Q} --rest-names ${known:+$known,}$service" >&2
fi
[ -d "$dir/users/prometheus" ] || metactl cluster cert issue prometheus --role viewer --dir "$dir" >&2

# secret SUFFIX [KEY FILE]...
secret() {
  local content
  printf -- '---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: %s-%s-tls\n  namespace: "%s"\ndata:\n' "$name" "$1" "$namespace"
  shift
  set -- ca.crt "$dir/ca.crt" "$@"
  while [ $# -gt 0 ]; do
    content=$(base64 < "$2" | tr -d '\n')
    printf '  %s: %s\n' "$1" "$content"
    shift 2
  done
}

# Every process in the directory, so that a call with smaller counts takes no key from a running pod.
for role in replica dispatcher node; do
  files=(crl.pem "$dir/crl.pem")
  for process in "$dir/processes/$name-$role"-*; do
    files+=("${process##*/}.crt" "$process/tls.crt" "${process##*/}.key" "$process/tls.key")
  done
  secret "$role" "${files[@]}"
done
secret admin tls.crt "$dir/users/admin/tls.crt" tls.key "$dir/users/admin/tls.key"
secret metrics tls.crt "$dir/users/prometheus/tls.crt" tls.key "$dir/users/prometheus/tls.key"
