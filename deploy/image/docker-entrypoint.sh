#!/bin/bash
# The entry point of the drop-in image, under the name by which some Compose files call that of Redis's image.
# Started as root, it gives the server's files to the user redis, and runs the server as that user.

if [[ $1 == -* || $1 == *.conf ]]; then set -- redis-server "$@"; fi
export NUTHATCH_DEFAULT_PROTECTED_MODE=no
# Snapshots are private.
if [[ $(umask) == 0022 ]]; then umask 077; fi

become=(setpriv --no-new-privs --reuid redis --regid redis --clear-groups)
# For find: what Redis, Valkey or Nuthatch keeps in a data directory. `dev` has a folder for each port.
own=(-name '*.rdb' -o -name '*.aof' -o -name appendonlydir -o -name metadata.redb -o -name '*.nuthatch-lock' -o -name 'nuthatch-*.unfinished')
if [[ $1 == dev ]]; then own+=(-o -regex '\./[^/]*[0-9]' -type d); fi

# NFS and read-only mounts refuse this. The server names the directory if that matters.
give() { # path, options of find
  find "$1" -xdev "${@:2}" -not -user redis -execdir chown --quiet --no-dereference redis {} + 2>/dev/null
}

# Prints a file of the directory that fails a test of find.
first_other() { # directory, test...
  find "$1" -mindepth 1 -maxdepth 1 -not \( "${@:2}" \) -print -quit
}

give_directory() { # directory
  local entry other
  other=$(cd "$1" && first_other . "${own[@]}" -o -name '*.conf' -o -name lost+found -o -name '.*keep' -o -name .gitignore)
  # Root loses nothing by it. Any other owner of a shared directory would.
  if [[ -z $other ]] || { [[ -O $1 ]] && ! "${become[@]}" test -x "$1" -a -w "$1"; }; then
    give "$1" -maxdepth 0
  elif ! "${become[@]}" test -x "$1" -a -w "$1"; then
    printf 'Not changing the owner of %q, which also holds %q\n' "$1" "$other" >&2
  fi
  (cd "$1" && find . -mindepth 1 -maxdepth 1 \( "${own[@]}" \) -print0) | while IFS= read -rd '' entry; do
    give "$1/$entry"
  done
}

# Prints the name and the value of each option in the configuration file and the arguments.
options() { # arguments of the server
  { [[ ! -f ${1:-} ]] || cat "$1"; printf ' %s' "$@"; } | sed -E 's/ --([a-z-]+)[= ]/\n\1 /g' | tr -d "\"'\r"
}

# Gives away the data directory, and the files below the working directory that the options name.
give_data() { # arguments of the server
  local name path directory=$PWD files=()
  while read -r name path _; do
    case $name in
      dir) directory=$(cd "$directory" && realpath -m -- "${path:-.}") ;;
      include | appenddirname | *filename | *file) [[ -z $path ]] || files+=("$path") ;;
    esac
  done <<<"$(options "$@")"
  for path in "${files[@]}"; do
    [[ $path == /* ]] || path=$directory/$path
    if [[ -e $path && $(realpath "$path") == "$PWD"/* ]]; then own+=(-o -samefile "$path") && give "$path"; fi
  done
  if [[ -d $directory && $directory == "$PWD"/* ]]; then give_directory "$directory"; fi
  give_directory "$PWD"
}

give_configuration() { # file
  if [[ ! -f $1 ]] || "${become[@]}" test -r "$1"; then return; fi
  # The server's user may have planted a link to any file.
  [[ $(realpath "$1") == "$(realpath --no-symlinks "$1")" ]] || return
  give "$(realpath "$1")"
  local directory
  directory=$(dirname "$1")
  if ! "${become[@]}" test -r "$1" && [[ -z $(first_other "$directory" -samefile "$1") ]]; then give "$directory" -maxdepth 0; fi
}

# After `cap_drop: [ALL]`, root cannot become another user.
if [[ ${1##*/} =~ ^((redis-|valkey-)?server|dev)$ && $EUID == 0 && -z ${SKIP_DROP_PRIVS:-} ]] &&
  "${become[@]}" true 2>/dev/null; then
  if [[ -z ${SKIP_FIX_PERMS:-} ]]; then
    [[ $PWD == / ]] || give_data "${@:2}"
    give_configuration "${2:-}"
  fi
  exec "${become[@]}" nuthatch-entrypoint "$@"
fi
exec nuthatch-entrypoint "$@"
