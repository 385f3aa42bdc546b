#!/usr/bin/env bash
# Prints how much processor time Redis needs for a TLS connection, by the key of its certificate: handshakes.sh [FREE PORT]
set -euo pipefail
port=${1:-26390}
connections=500
tmp=$(mktemp -d)
trap 'admin shutdown nosave 2>/dev/null || true; rm -rf "$tmp"' EXIT

admin() { redis-cli -s "$tmp/socket" "$@"; }

cpu_seconds() { admin info cpu | awk -F: '/^used_cpu_(sys|user):/ { sum += $2 } END { print sum }'; }

# measure NAME KEY... prints the row of a key, which is given as for "openssl req -newkey".
measure() {
	local name=$1 server before
	shift
	openssl req -x509 -nodes -subj /CN=localhost -keyout "$tmp/key" -out "$tmp/cert" -newkey "$@" 2>/dev/null
	redis-server --bind 127.0.0.1 --port 0 --unixsocket "$tmp/socket" --dir "$tmp" --save '' \
		--tls-port "$port" --tls-cert-file "$tmp/cert" --tls-key-file "$tmp/key" --tls-auth-clients no >"$tmp/log" &
	server=$!
	until admin ping >/dev/null 2>&1; do
		kill -0 "$server" 2>/dev/null || { cat "$tmp/log" >&2; exit 1; }
		sleep 0.1
	done
	before=$(cpu_seconds)
	redis-benchmark -p "$port" --tls --cacert "$tmp/cert" -k 0 -c 10 -n "$connections" -q ping >/dev/null 2>&1
	awk "BEGIN { printf \"| $name | %.1f |\n\", ($(cpu_seconds) - $before) * 1000 / $connections }"
	admin shutdown nosave
	wait "$server"
}

echo '| Key | ms for each connection |'
echo '|---|--:|'
measure 'ECDSA P-256' ec -pkeyopt ec_paramgen_curve:P-256
measure 'RSA 2048' rsa:2048
measure 'RSA 4096' rsa:4096
