# Prints "guard JOB NAME=VALUE..." for each job guard that runs on this host. $1 matches the names of the variables to print,
# because the others may hold secrets. Prints "unreadable JOB" for a guard whose files or environment cannot be read.
# shellcheck shell=sh
# The command line of a process that is stuck in the kernel cannot be read, so other programs are ruled out by their name.
grep -lsx -e exe -e metastored /proc/[0-9]*/comm | cut -d / -f 3 | while read -r pid; do
  attempt=$(timeout 10 sed -zn '2{/^guard$/!q}; 3p' "/proc/$pid/cmdline" | tr -d '\0')
  [ -n "$attempt" ] || continue
  job=${attempt%/*}
  unreadable() { [ ! -d "/proc/$pid" ] || echo "unreadable ${job##*/}"; }
  # The attempt's init has the same command line.
  holder=$(timeout 10 head -c 20 "$attempt/lock") || { unreadable; continue; }
  [ "$holder" = "$pid" ] || continue
  environment=$(timeout 10 sed -z 's/\n/ /g' "/proc/$pid/environ" | tr '\0' '\n')
  [ -n "$environment" ] || { unreadable; continue; }
  printf 'guard %s %s\n' "${job##*/}" "$(printf '%s\n' "$environment" | grep -aE "^($1)=" | tr '\n' ' ')"
done 2> /dev/null
echo 'end of guards'
