# Prints "guard JOB NAME=VALUE..." for each job guard that runs on this host. $1 matches the names of the variables to print,
# because the others may hold secrets.
# shellcheck shell=sh
# The command line of a process that is stuck in the kernel cannot be read, so other programs are ruled out by their name.
grep -lsx -e exe -e metastored /proc/[0-9]*/comm | cut -d / -f 3 | while read -r pid; do
  attempt=$(timeout 10 sed -zn '2{/^guard$/!q}; 3p' "/proc/$pid/cmdline" | tr -d '\0')
  [ -n "$attempt" ] || continue
  # The attempt's init has the same command line.
  [ "$(timeout 10 head -c 20 "$attempt/lock")" = "$pid" ] || continue
  # The environment of a guard that has just exited is empty.
  environment=$(timeout 10 tr '\0\n' '\n ' < "/proc/$pid/environ")
  [ -n "$environment" ] || continue
  job=${attempt%/*}
  printf 'guard %s %s\n' "${job##*/}" "$(printf '%s\n' "$environment" | grep -aE "^($1)=" | tr '\n' ' ')"
done 2> /dev/null
echo 'end of guards'
