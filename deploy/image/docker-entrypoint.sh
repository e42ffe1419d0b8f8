#!/bin/bash
# The entry point of the drop-in image, under the name by which some Compose files call that of Redis's image.
# Started as root, it gives the working directory to the user redis, and runs the server as that user.

if [[ $1 == -* || $1 == *.conf ]]; then set -- redis-server "$@"; fi
# Snapshots are private.
if [[ $(umask) == 0022 ]]; then umask 077; fi

become=(setpriv --no-new-privs --reuid redis --regid redis --clear-groups)
# After `cap_drop: [ALL]`, root cannot become another user.
if [[ ${1##*/} =~ ^((redis-|valkey-)?server|dev)$ && $EUID == 0 && -z ${SKIP_DROP_PRIVS:-} ]] &&
  "${become[@]}" true 2>/dev/null; then
  # NFS and read-only mounts refuse this. The server names the directory if that matters.
  if [[ -z ${SKIP_FIX_PERMS:-} && $PWD != / ]]; then
    find . -xdev -not -user redis -execdir chown --quiet --no-dereference redis {} +
  fi
  exec "${become[@]}" nuthatch-entrypoint "$@"
fi
exec nuthatch-entrypoint "$@"
