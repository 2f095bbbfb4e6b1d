# Replaces the command with which one of Flink's scripts starts its JVM. exec_hook.rs explains why.
# bash reads this file through BASH_ENV before it runs a script.
# shellcheck shell=bash disable=SC1090,SC2154,SC2317 # The node sets the variables, and the trap defines exec().
[ -z "${METASTORE_BASH_ENV:-}" ] || . "$METASTORE_BASH_ENV"

# Prints one line of an argument file.
metastore_quote() {
  local word=${1//\\/\\\\}
  word=${word//\"/\\\"}
  word=${word//$'\n'/\\n}
  printf '"%s"\n' "${word//$'\r'/\\r}"
}

# metastore_exec JAVA ARGUMENT...
metastore_exec() {
  local java=$1 file=$METASTORE_TMP_DIR/metastore-arguments class_path=() shown=()
  shift
  (umask 077 && : > "$file") || exit
  while [ $# -gt 0 ]; do
    if [ ${#shown[@]} = 0 ]; then
      case $1 in
        -classpath) class_path=("$1" "$2") && shift ;;
        # java does not expand an argument file within another.
        @*) cat "${1#@}" && echo ;;
        org.apache.flink.*) shown=("$1") && metastore_quote "$1" ;;
        *) metastore_quote "$1" ;;
      esac
    else
      case $1 in
        metastore-private:settings | metastore-private:arguments) cat "$METASTORE_LAUNCH_DIR/${1#*:}" ;;
        *) shown+=("$1") && metastore_quote "$1" ;;
      esac
    fi || exit
    shift
  done > "$file"
  if [ -n "${METASTORE_BASH_ENV:-}" ]; then BASH_ENV=$METASTORE_BASH_ENV; else unset BASH_ENV; fi
  unset METASTORE_BASH_ENV METASTORE_LAUNCH_DIR METASTORE_TMP_DIR
  # See put_own_jvm_first in argument_file.rs.
  if [[ ${LD_LIBRARY_PATH:-} =~ lib/(server|client) ]]; then
    local lib
    lib=$(readlink -f "$(command -v "$java")") && lib=${lib%/*/*}/lib
    [ ! -d "$lib/server" ] || LD_LIBRARY_PATH=$lib/server:$lib:$LD_LIBRARY_PATH
  fi
  builtin exec "$java" "${class_path[@]}" "-Dmetastore.command=${shown[*]}" "@$file"
}

# The function exists only for that one command, because `exec 200< FILE` would not work through it.
trap '[[ $BASH_COMMAND != exec\ *JAVA_RUN* ]] || exec() { metastore_exec "$@"; }' DEBUG
