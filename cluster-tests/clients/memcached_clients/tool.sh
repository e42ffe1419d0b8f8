#!/usr/bin/env bash
# Stores an item, and runs each mode of memcached-tool. A mode that hangs fails the script.
set -euo pipefail
port=$1

show() { # mode, awk program
  local result
  result=$(timeout 60 /usr/share/memcached/scripts/memcached-tool "127.0.0.1:$port" "$1" | awk "$2" | tr -s '\r\n' ' ')
  echo "$1: [${result% }]"
}

exec 3<>"/dev/tcp/127.0.0.1/$port"
printf 'set key 5 0 5\r\nhello\r\nget key absent\r\nquit\r\n' >&3
echo "get: $(tr -s '\r\n' ' ' <&3)"

# shellcheck disable=SC2016 # The variables are awk's.
{
  show stats '$1 ~ /^(cmd_[gs]et|get_(hits|misses)|(curr|total)_items|evictions|limit_maxbytes)$/ { print $1, $2 }'
  show settings '$1 ~ /^(maxbytes|maxconns|evictions|cas_enabled|item_size_max)$/ { print $1, $2 }'
  show display 'NR > 1 { print $5 }'
  show sizes 'NR > 1 { print $1, $2 }'
  show keys '{ print $1, $2 }'
  show dump '{ print }'
}
