# The operations on the files of a host's processes. Each can be repeated after it was interrupted.
# shellcheck shell=sh disable=SC2154 # common.sh sets the variables.

# set_aside DIRECTORY NAME: renames the data of a removed process. A mount point cannot be renamed.
set_aside() {
  [ ! -e "$1" ] || mv -T "$1" "${1%/*}/removed-$2-$(date +%s)" || echo "warning: delete $1 before you reuse it" >&2
}

# keep_unknown_keys FILE IDS: before a file with keys for secrets is replaced or deleted, keeps a copy of it if the text
# IDS lacks the id of one of its keys. That may be the key's last copy.
keep_unknown_keys() {
  [ -f "$1" ] || return 0
  sed 's/#.*//' "$1" | tr -cs 'A-Za-z0-9+/=' '\n' | while read -r key || [ -n "$key" ]; do
    [ -n "$key" ] || continue
    case $2 in *"$(printf %s "$key" | base64 -d 2> /dev/null | sha256sum | cut -c -8)"*) continue ;; esac
    kept=$1.kept-$(sha256sum < "$1" | cut -c -8)
    cp -p "$1" "$kept"
    sync "$kept"
    echo "warning: $(uname -n) has a key for secrets that the cluster directory lacks, and keeps it in $kept" >&2
    break
  done
}

lists() {
  unpack "$home/conf/.lists"
  mv -f "$home/conf/.lists"/* "$home/conf/"
  rmdir "$home/conf/.lists"
}

# retire NAME KEY-IDS
retire() {
  "$home/bin/process.sh" stop "$1"
  keep_unknown_keys "$home/secrets/$1/secrets.key" "$2"
  rm -f "$home/secrets/$1/tls.key" "$home/secrets/$1/secrets.key"
  data=${METASTORE_DATA:-$home/data}
  [ "${data%%/*}" != '~' ] || [ -e "$data" ] || data=$HOME${data#?}
  set_aside "$data/$1" "$1"
}

# retire_unit ROLE NAME DATA [SECRETS-DIRECTORY KEY-IDS]
retire_unit() {
  systemctl disable --quiet --now "metastore-$1"
  config=$METASTORE_UNITS/$1.toml name=$2
  case $3 in /*) set_aside "${3%/}" "$name" ;; esac
  if [ -n "${4:-}" ]; then
    keep_unknown_keys "$4/secrets.key" "$5"
    rm -f -- "$4/tls.key" "$4/secrets.key"
  fi
  mv "$config" "$config.removed-$name"
}

# write FILE SIZE: replaces its content with standard input, if that has the size. It keeps its owner and mode.
write() {
  file=$(readlink -f "$1")
  cp -p --remove-destination "$file" "$file.new"
  cat > "$file.new"
  [ "$(wc -c < "$file.new")" = "$2" ]
  sync "$file.new"
  mv "$file.new" "$file"
}

# show_secrets DIRECTORY: prints the certificate, the revocations and the keys for secrets. Each ends with a NUL.
show_secrets() {
  for file in tls.crt crl.pem secrets.key; do
    [ ! -e "$1/$file" ] || cat "$1/$file"
    printf '\0'
  done
}

# install_secrets ROLE DIRECTORY [FILE=PATH]...: puts the changed files of the tar archive on standard input into the
# directory. It ignores the archive's config, and leaves links alone, because those are the host's own. Then it fails
# unless each PATH has the content of its FILE.
install_secrets() {
  if [ ! -d "$2" ]; then
    user=$(systemctl show --property User --value "metastore-$1")
    (umask 022 && mkdir -p "${2%/*}")
    install -d -m 700 -o "${user:-root}" -g "$(id -g "${user:-root}")" "$2"
  fi
  # The directory itself stays, because running jobs have a mount over it.
  staged=${2%/*}/.staged-${2##*/}
  (umask 077 && unpack "$staged")
  [ -s "$staged/PROCESSES" ] || die 'the files have not arrived completely'
  sums=$(cd "$staged" && sha256sum -- *)
  key_ids=$(sed -n 's/.*#//p' "$staged/secrets.key" 2> /dev/null || true)
  [ ! -e "$staged/secrets.key" ] || [ -L "$2/secrets.key" ] || keep_unknown_keys "$2/secrets.key" "$key_ids"
  # A certificate follows its key.
  for file in crl.pem ca.crt secrets.key tls.key tls.crt; do
    if [ ! -e "$staged/$file" ] || [ -L "$2/$file" ] || cmp -s "$staged/$file" "$2/$file"; then
      continue
    elif [ -e "$2/$file" ]; then
      chown --reference "$2/$file" "$staged/$file"
      chmod --reference "$2/$file" "$staged/$file"
    else
      chown --reference "$2/" "$staged/$file"
      chmod 600 "$staged/$file"
    fi
    mv -fT "$staged/$file" "$2/$file"
  done
  rm -r "$staged"
  sync "$2"
  # A previous run of start-cluster.sh --push may have left the keys in the archive, where no unit reads them.
  unused=$home/secrets/${2##*/}
  if [ "$(realpath -m "$unused")" != "$(realpath "$2")" ]; then
    keep_unknown_keys "$unused/secrets.key" "$key_ids"
    rm -f "$unused/tls.key" "$unused/secrets.key"
  fi
  shift 2
  for pair in "$@"; do
    file=${pair%%=*} path=${pair#*=}
    [ -n "$path" ] || die "its config does not name $file"
    printf '%s\n' "$sums" | grep -qxF "$(sha256sum < "$path" | cut -d ' ' -f 1)  $file" ||
      die "its config names $path, which is not the current $file"
  done
}

# is_directory PATH: prints yes if it is one.
is_directory() { [ ! -d "$1" ] || echo yes; }
