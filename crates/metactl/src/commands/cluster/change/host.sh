# The operations on a host's files and units, for hosts.rs. It is sent over ssh, because the host may have an earlier
# release or none. Each can be repeated after it was interrupted.
# shellcheck shell=sh
set -eu
home=$METASTORE_HOME
staged=$home/bin/.staged

# unpack DIRECTORY: fills it with the tar archive on standard input, and nothing else.
unpack() {
  rm -rf "$1"
  mkdir -p "$1"
  tar -xmpf - --no-same-owner -C "$1"
  find "$1" -type f -exec sync {} +
}

# set_aside DIRECTORY NAME: renames the data of a removed process. A mount point cannot be renamed.
set_aside() {
  [ ! -e "$1" ] || mv -T "$1" "${1%/*}/removed-$2-$(date +%s)" || echo "warning: delete $1 before you reuse it" >&2
}

operation=$1
shift
case $operation in
  stage) unpack "$staged" ;;
  staged) echo "$1" > "$staged/.digest" ;;
  install)
    digest=$(cat "$staged/.digest")
    # The new scripts need the new metactl and lib.sh, so those go first.
    for file in "$staged/metactl" "$staged/lib.sh" "$staged"/*; do
      [ ! -e "$file" ] || mv -f "$file" "$home/bin/"
    done
    echo "$(stat -Lc %i-%s-%Y "$home/bin/metastored") $digest" > "$home/bin/.release"
    rm -r "$staged"
    sync "$home/bin"
    ;;
  pack) tar -chf - -C "$home" --exclude 'bin/.*' bin conf ;;
  provision)
    unpack "$home/.provisioned"
    [ -e "$home/conf" ] || mv "$home/.provisioned/conf" "$home/"
    mv -T "$home/.provisioned/bin" "$home/bin"
    rm -r "$home/.provisioned"
    ;;
  lists)
    unpack "$home/conf/.lists"
    mv -f "$home/conf/.lists"/* "$home/conf/"
    rmdir "$home/conf/.lists"
    ;;
  retire) # NAME
    "$home/bin/process.sh" stop "$1"
    rm -f "$home/secrets/$1/tls.key" "$home/secrets/$1/secrets.key"
    data=${METASTORE_DATA:-$home/data}
    [ "${data%%/*}" != '~' ] || [ -e "$data" ] || data=$HOME${data#?}
    set_aside "$data/$1" "$1"
    ;;
  write) # FILE: replaces its content with standard input, if that has the size $2. It keeps its owner and mode.
    file=$(readlink -f "$1")
    cp -p "$file" "$file.new"
    cat > "$file.new"
    [ "$(wc -c < "$file.new")" = "$2" ]
    sync "$file.new"
    mv "$file.new" "$file"
    ;;
  configure-unit) # ROLE CONFIG [SECRETS]: installs config.toml, and any other files in SECRETS.
    systemctl cat "metastore-$1" > /dev/null
    user=$(systemctl show --property User --value "metastore-$1")
    mkdir -p "${2%/*}"
    if [ -z "${3:-}" ]; then
      unpack "$2.new"
      mv "$2.new/config.toml" "$2"
      rmdir "$2.new"
    else
      (umask 022 && mkdir -p "${3%/*}")
      (umask 077 && unpack "$3")
      rm "$3/PROCESSES"
      chown -R "${user:-root}:" "$3"
      ln -sfn "$3/config.toml" "$2"
    fi
    ;;
  retire-unit) # ROLE CONFIG NAME DATA [KEY-FILE]...
    systemctl disable --quiet --now "metastore-$1"
    config=$2 name=$3
    case $4 in /*) set_aside "${4%/}" "$name" ;; esac
    shift 4
    rm -f -- "$@"
    mv "$config" "$config.removed-$name"
    ;;
  *) exit 2 ;;
esac
