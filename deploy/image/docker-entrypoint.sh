#!/bin/bash
# The entry point of the drop-in image, under the name by which some Compose files call that of Redis's image.
# Started as root, it gives the server's files to the user redis, and runs the server as that user.

if [[ $1 == -* || $1 == *.conf ]]; then set -- redis-server "$@"; fi
# Snapshots are private.
if [[ $(umask) == 0022 ]]; then umask 077; fi

become=(setpriv --no-new-privs --reuid redis --regid redis --clear-groups)
# For find: what Redis, Valkey or Nuthatch keeps in a data directory. `dev` has a folder for each port.
own=(\( -name '*.rdb' -o -name '*.aof' -o -name appendonlydir -o -name '*.acl' -o -name metadata.redb
  -o -name 'nuthatch*' -o -name '*.nuthatch-lock' -o -regex '\./\(redis\|valkey\)[^/]*\.\(log\|pid\)')
if [[ $1 == dev ]]; then own+=(-o -type d); fi
own+=(\))

# NFS and read-only mounts refuse this. The server names the directory if that matters.
give() { chown --quiet --no-dereference redis "$@"; }

# Prints a file of the directory that fails a test of find.
first_other() { # directory, test...
  find "$1" -mindepth 1 -maxdepth 1 -not \( "${@:2}" \) -print -quit
}

give_data() {
  local entry other
  other=$(first_other . "${own[@]}" -o -name '*.conf' -o -name lost+found -o -name '.*keep' -o -name .gitignore)
  if [[ -z $other ]]; then
    give .
  elif ! "${become[@]}" test -x . -a -w .; then
    # The directory is shared. Any owner but root would lose access to it.
    if [[ -O . ]]; then give .; else printf 'Not changing the owner of %q, which also holds %q\n' "$PWD" "$other" >&2; fi
  fi
  find . -mindepth 1 -maxdepth 1 "${own[@]}" -print0 | while IFS= read -rd '' entry; do
    find "$entry" -xdev -not -user redis -execdir chown --quiet --no-dereference redis {} +
  done
}

give_configuration() { # file
  if [[ ! -f $1 ]] || "${become[@]}" test -r "$1"; then return; fi
  give "$(realpath "$1")"
  local directory
  directory=$(dirname "$1")
  if ! "${become[@]}" test -r "$1" && [[ -z $(first_other "$directory" -samefile "$1") ]]; then give "$directory"; fi
}

# After `cap_drop: [ALL]`, root cannot become another user.
if [[ ${1##*/} =~ ^((redis-|valkey-)?server|dev)$ && $EUID == 0 && -z ${SKIP_DROP_PRIVS:-} ]] &&
  "${become[@]}" true 2>/dev/null; then
  if [[ -z ${SKIP_FIX_PERMS:-} ]]; then
    [[ $PWD == / ]] || give_data
    give_configuration "${2:-}"
  fi
  exec "${become[@]}" nuthatch-entrypoint "$@"
fi
exec nuthatch-entrypoint "$@"
