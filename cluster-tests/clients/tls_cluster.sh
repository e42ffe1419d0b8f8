#!/usr/bin/env bash
# Real clients against a TLS-only cluster with users, and replication with redis-server over TLS.
#
# usage: tls_cluster.sh BINARY FIRST_PORT CLIENT...
#
# A client is a command line, which also gets a port and a number of keys. .ci/conformance and .ci/npm name them.
# The certificates come from OpenSSL, through an intermediate CA. Each node has another key format, and all have CRLF files.
set -euo pipefail
caller=$PWD binary=$(realpath "$1") first=$2 clients=("${3:?name a client}" "${@:4}")
work=$(mktemp -d)
started=()
finish() {
  [ "$?" = 0 ] || tail -n 15 "$work"/*.log >&2
  kill -KILL "${started[@]}" || true
  wait 2>/dev/null
  rm -rf "$work"
}
trap finish EXIT
trap 'echo "tls_cluster.sh: line $LINENO failed" >&2' ERR
cd "$work"

issue() { # name, issuer, extensions
  openssl req -new -key "$1.key" -subj "/CN=$1" \
    | openssl x509 -req -CA "$2.crt" -CAkey "$2.key" -days 1 -extfile <(printf '%b' "$3") -out "$1.crt"
}
{
  for name in ca intermediate sec1 tls; do openssl ecparam -name prime256v1 -genkey -out "$name.key"; done
  openssl genrsa -traditional -out pkcs1.key 2048
  openssl genpkey -algorithm ed25519 -out pkcs8.key
  openssl req -x509 -key ca.key -subj /CN=ca -days 1 -addext keyUsage=keyCertSign -out ca.crt
  issue intermediate ca 'basicConstraints=critical,CA:true\nkeyUsage=keyCertSign'
  for name in pkcs1 pkcs8 sec1 tls; do
    issue "$name" intermediate 'subjectAltName=IP:127.0.0.1,DNS:localhost'
    cat intermediate.crt >>"$name.crt"
  done
  sed -i 's/$/\r/' {pkcs1,pkcs8,sec1}.{crt,key}
} 2>openssl.log

cli() { REDISCLI_AUTH=admin-password redis-cli --tls --cacert ca.crt --cert tls.crt --key tls.key "$@"; }
await() { # pattern, arguments of redis-cli...
  local pattern=$1 end=$((SECONDS + 60))
  shift
  until [[ $(cli "$@" 2>&1) =~ $pattern ]]; do
    [ "$SECONDS" -lt "$end" ] || { echo "no '$pattern' from: $*" >&2; return 1; }
    sleep 0.1
  done
}
serve() { # port, certificate, command...
  local port=$1 name=$2
  shift 2
  mkdir "$port"
  "$@" --bind 127.0.0.1 --dir "$work/$port" --port 0 --tls-port "$port" --tls-cluster yes --tls-replication yes \
    --tls-ca-cert-file "$work/ca.crt" --tls-cert-file "$work/$name.crt" --tls-key-file "$work/$name.key" \
    --requirepass admin-password --masterauth admin-password >"$port.log" 2>&1 &
  started+=("$!")
  await PONG -p "$port" ping
}

ports=()
for name in pkcs1 pkcs8 sec1; do
  ports+=($((first + ${#ports[@]})))
  serve "${ports[-1]}" "$name" "$binary" server --cluster-enabled yes --cluster-failover-timeout 30000
done
cli --cluster create "${ports[@]/#/127.0.0.1:}" --cluster-yes >create.log
cli -e -p "$first" acl setuser app on '>app-password' '~*' +@all -@admin >/dev/null
for port in "${ports[@]}"; do
  await cluster_state:ok -p "$port" cluster info
  await app -p "$port" acl users
done

export TLS_DIR=$work REDIS_USER=app REDIS_PASSWORD=app-password
for client in "${clients[@]}"; do
  env -C "$caller" sh -c "$client $first 2000"
done

# The key is in slot 0.
cli -c -p "${ports[2]}" set '{06S}' moved >/dev/null
cli --cluster reshard "127.0.0.1:$first" --cluster-slots 10 --cluster-yes \
  --cluster-from "$(cli -p "$first" cluster myid)" --cluster-to "$(cli -p "${ports[1]}" cluster myid)" >reshard.log
await '^moved$' -p "${ports[1]}" get '{06S}'
await 'All 16384 slots covered' --cluster check "127.0.0.1:$first"
echo 'redis-cli: created and resharded the cluster'

serve $((first + 3)) pkcs1 "$binary" server
serve $((first + 4)) sec1 redis-server --save '' --repl-diskless-sync-delay 0 --replicaof 127.0.0.1 $((first + 3))
serve $((first + 5)) sec1 "$binary" server --replicaof 127.0.0.1 $((first + 4))
cli -p $((first + 3)) set key relayed >/dev/null
await '^relayed$' -p $((first + 5)) get key
echo 'redis-server: replicated in both directions'
