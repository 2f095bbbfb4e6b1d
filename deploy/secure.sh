# Sourced by lists.sh: takes the processes of a secured cluster from the directory that `metactl cluster init` wrote,
# and sends each host the files of its own processes.
# shellcheck shell=bash disable=SC2154,SC2034,SC2004 # the variables and associative arrays of lists.sh and names.sh

# The cluster directory. Empty if this machine has none: the hosts then keep the files that they have.
secure_dir=''
# The list of processes. Empty if the cluster is not secured.
inventory=''
# jobmanager.jobmaster.single.enable, as the list implies it.
inventory_single=true

# may_hold DIR NAME...: true if DIR has one of these entries, or if this user cannot tell.
may_hold() {
  local name
  for name in "${@:2}"; do [ ! -e "$1/$name" ] || return 0; done
  [[ -d $1 && ! -x $1 ]]
}

# find_inventory: true if the cluster is secured.
find_inventory() {
  local dir
  dir=$(absolute_path "${METASTORE_SECURE_DIR:-$home/secure}")
  if [ -n "${METASTORE_SECURE_DIR:-}" ] || may_hold "$dir" PROCESSES cluster.json .staging .commit; then
    [ ! -e "$dir/.commit" ] ||
      die "a metactl command on $dir was interrupted: run 'metactl cluster cert list --dir $dir' to complete it"
    [ -r "$dir/PROCESSES" ] || die "cannot read $dir/PROCESSES: run 'metactl cluster init', as the user who runs this script"
    secure_dir=$dir inventory=$dir/PROCESSES
    [ -z "${METASTORE_SECURE_DIR:-}" ] || export METASTORE_SECURE_DIR=$dir
  elif may_hold "$home/secrets" PROCESSES; then
    inventory=$home/secrets/PROCESSES
    [ -r "$inventory" ] || die "cannot read $inventory: run this script as the user who started the cluster"
  fi
  [ -n "$inventory" ]
}

# read_inventory: fills the same arrays as the lists of conf/.
read_inventory() {
  local name role host port api_port place list
  while read -r name role host port api_port; do
    [[ -n $name && $name != '#'* ]] || continue
    [[ $name = "$role"-* ]] || die_usage "$inventory: these scripts need the name $role-... for a $role, not $name"
    place=0
    [[ $role != dispatcher || $api_port = - ]] || place=$(((api_port - hosting_port) / 10)) inventory_single=false
    add_process "$name" "$host" "$port" "$place" || die_usage "$inventory: $name has the invalid port $port"
    case $role in
      replica) replicas+=("$name") ;;
      dispatcher) dispatchers+=("$name") ;;
      jobmaster) jobmasters+=("$name") ;;
    esac
  done < "$inventory"
  for list in REPLICAS DISPATCHERS JOB_MASTERS; do
    [[ -z $secure_dir || ! $home/conf/$list -nt $inventory ]] ||
      say "warning: a secured cluster does not use conf/$list; change its hosts with 'metactl cluster add-host'"
  done
}

# match_inventory: gives each process the record of its name. Names are fixed by the certificates, so a process must
# not start on an empty directory when its host has its data under another name.
match_inventory() {
  local name host other address rest id twin
  for name in "${replicas[@]}" "${dispatchers[@]}" "${jobmasters[@]}"; do
    host=$(same_host "${host_of[$name]}") twin=''
    record_of[$name]='' problem_of[$name]=${survey_error[$host]:-}
    while read -r other address rest; do
      id=${rest##* }
      if [ "$other" = "$name" ]; then
        record_of[$name]="$other $address $rest"
      elif [[ $other = "${name%%-*}"-* && $address = "${address_on[$host]:-}:${port_of[$name]}" && $id != [-0] ]]; then
        twin=$other
      fi
    done <<< "${records_on[$host]:-}"
    [[ -z $twin || -n ${record_of[$name]} ]] || problem_of[$name]="$host has the data directory $twin for port \
${port_of[$name]}, but the certificate is for $name: give 'metactl cluster init' the host as $twin=$host, or move the \
unused directory out of the data directory"
  done
}

# push_secrets NAME: installs its key, certificate, CA bundle, CRL, config and keys for secrets on its host.
push_secrets() {
  [ -n "$secure_dir" ] || return 0
  local from=$secure_dir/processes/$1 keys=()
  [ ! -e "$from/secrets.key" ] || keys=(secrets.key)
  [ -d "$from" ] || { say "$1 has no certificate: add it with 'metactl cluster add-host'"; return 1; }
  tar -cf - -C "$from" tls.key tls.crt ca.crt crl.pem config.toml "${keys[@]}" -C "$secure_dir" PROCESSES |
    replace='' ssh_input=yes on_host "${host_of[$1]}" process.sh install "$1"
}

push_process() {
  push_secrets "$1" && printf 'installed the files of %s on %s\n' "$1" "${host_of[$1]}"
}

# keep_inventory: lets the scripts on this machine work while the cluster directory is stored offline.
keep_inventory() {
  [ -z "$secure_dir" ] || (umask 077 && mkdir -p "$home/secrets" && cp -f "$inventory" "$home/secrets/PROCESSES")
}
