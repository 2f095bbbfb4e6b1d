# Sourced by process.sh: the TLS files of the processes on this machine, in secrets/NAME.
# shellcheck shell=bash disable=SC2154,SC2034 # the variables of process.sh and lib.sh

# install_secrets NAME: reads a tar archive from standard input. A running process reloads the files.
install_secrets() {
  local dir=$home/secrets/$1 staged file
  [[ $1 =~ ^[A-Za-z0-9][A-Za-z0-9._-]*$ ]] || die_usage "\"$1\" is not a process name"
  take_lock "$1"
  umask 077
  staged=$dir/.staged
  rm -rf "$staged"
  mkdir -p "$staged"
  tar -xmpf - --no-same-owner -C "$staged" || { rm -rf "$staged"; die "failed to receive the files of $1"; }
  sync "$staged"/*
  # The directory itself is never replaced, because running jobs have a mount over it.
  for file in crl.pem ca.crt config.toml tls.key tls.crt; do
    if cmp -s "$staged/$file" "$dir/$file"; then rm "$staged/$file"; else mv -f "$staged/$file" "$dir/$file"; fi
  done
  [ ! -e "$staged/secrets.key" ] || mv -f "$staged/secrets.key" "$dir/secrets.key"
  mv -f "$staged/PROCESSES" "$home/secrets/PROCESSES"
  rmdir "$staged"
  [[ -z ${METASTORE_REMOTE:-} || ! -e $home/secure/ca ]] ||
    say "warning: the host of $1 has the CA's key in $home/secure; keep that directory off the servers"
}

# value_in CONFIG KEY: prints the value of KEY in the output of --print-config, without the quotes of a string.
value_in() { sed -nE "s/^${2//./\\.} = (.*)  # .*/\\1/p" <<< "$1" | sed -E "s/^[\"'](.*)[\"']\$/\\1/"; }

# secured_settings ROLE NAME: fills $secured with the KEY=VALUE that secrets/NAME adds to conf/ROLE.toml.
secured_settings() {
  local dir=$home/secrets/$2 printed hidden path
  secured=()
  if [ ! -e "$dir/config.toml" ]; then
    [ ! -e "$home/secrets/PROCESSES" ] ||
      die "$2 has no files in $dir: run start-cluster.sh on the machine that has the cluster directory"
    return 0
  fi
  printed=$("$home/bin/metastored" "$1" --config "$dir/config.toml" --print-config) || exit 1
  mapfile -t secured < <(grep -F "  # $dir/config.toml:" <<< "$printed" |
    sed -nE '/^tls\.(cert|key|ca|crl)-file /d; s/^((tls|security)\.[^ ]+) = (.*)  # .*/\1=\3/p')
  secured+=("tls.cert-file=$dir/tls.crt" "tls.key-file=$dir/tls.key" "tls.ca-file=$dir/ca.crt" "tls.crl-file=$dir/crl.pem")
  [ "$1" != replica ] || return 0
  printed=$("$home/bin/metastored" "$1" --config "$home/conf/$1.toml" --print-config) || exit 1
  [[ ! -e $dir/secrets.key || -n $(value_in "$printed" secrets.key-file) ]] || secured+=("secrets.key-file=$dir/secrets.key")
  hidden=$(value_in "$printed" job.sandbox.hidden-paths | sed -E 's/^\[(.*)\]$/\1/')
  for path in "$home/secrets" "${METASTORE_SECURE_DIR:-$home/secure}" "$data" "$home/log"; do
    path=${path//\\/\\\\}
    hidden+="${hidden:+, }\"${path//\"/\\\"}\""
  done
  secured+=("job.sandbox.hidden-paths=[$hidden]")
}

# choose_probe NAME: if the command in $words serves only TLS, changes $url to https and sets $tls_probe.
choose_probe() {
  local printed key ca host
  printed=$("${words[@]}" --print-config 2> /dev/null) || return 0
  [[ -n $(value_in "$printed" tls.cert-file) && $(value_in "$printed" tls.mode) = require ]] || return 0
  key=$(port_key "$1")
  ca=$(value_in "$printed" tls.ca-file) host=$(value_in "$printed" "advertise.${key#listen.}")
  url=https://${url#*://}
  tls_probe=("$home/bin/metactl" cluster probe ${ca:+--trust "$ca"} ${host:+--server-name "${host%:*}"})
}
