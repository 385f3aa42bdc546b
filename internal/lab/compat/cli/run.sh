#!/bin/bash
# Runs the command holdfast with the flags of the latest release, and looks at its exit codes and the fields of its JSON.
# It starts and ends its own servers on loopback, and writes temporary files only.
set -eu
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
for program in go redis-server redis-cli timeout; do
	command -v "$program" >/dev/null || { echo "$program is not on the PATH" >&2; exit 1; }
done
tmp=$(mktemp -d)
trap 'kill $(jobs -rp) 2>/dev/null || true; wait; rm -rf "$tmp"' EXIT
go build -C "$here/../../../../cmd/holdfast" -o "$tmp/holdfast" .
go build -o "$tmp/fields" "$here/fields.go"
export PATH="$tmp:$PATH"
unset REDIS_URL REDISCLI_AUTH VALKEYCLI_AUTH HOLDFAST_TOKEN HOLDFAST_PREFIX CRON_TZ
passed=0 failed=0

# tell GOT WANT WHAT
tell() {
	if [ "$1" = "$2" ]; then
		passed=$((passed + 1))
	else
		failed=$((failed + 1))
		printf 'FAILED: %s: got %s, want %s\n' "$3" "$1" "$2"
		sed 's/^/    /' "$tmp/out" "$tmp/err" | head -n 5
	fi
}

# code N COMMAND...: the command must end with this exit code. What it says is in $tmp/out and $tmp/err.
code() {
	local want=$1 got=0
	shift
	"$@" >"$tmp/out" 2>"$tmp/err" </dev/null || got=$?
	tell "$got" "$want" "exit code of $*"
}

# json FIELD...: the last output must have these. There may be more.
json() {
	fields <"$tmp/out" >"$tmp/fields.txt" || true
	for field; do
		tell "$(grep -cxF "$field" "$tmp/fields.txt" | sed 's/^[1-9].*/there/')" there "field $field"
	done
}

# says TEXT: the last output must be this.
says() { tell "$(cat "$tmp/out")" "$1" "output"; }

# await COMMAND...: waits until it succeeds.
await() {
	for _ in $(seq 600); do
		if "$@" >"$tmp/out" 2>"$tmp/err"; then return; fi
		sleep 0.1
	done
	tell 'nothing for a minute' success "$*"
}

# watch ARGUMENTS...: runs holdfast watch until it has said something. Then SIGINT must end it with 0.
watch() {
	: >"$tmp/seen"
	timeout --foreground --preserve-status 120 holdfast watch "$@" >"$tmp/seen" & # which passes SIGINT on
	await test -s "$tmp/seen"
	kill -INT $!
	code 0 wait $!
	cp "$tmp/seen" "$tmp/out"
}

# serve [FLAGS OF redis-server]: sets port.
serve() {
	for _ in 1 2 3 4 5 6 7 8 9; do
		# The port is below those that redistest reserves. A Cluster's bus, 10000 above it, is below those of outgoing connections.
		port=$((10000 + RANDOM % 10000))
		log=$(mktemp "$tmp/redis.XXXXXX") # a shared log would still say that the previous server is ready
		redis-server --port "$port" --bind 127.0.0.1 --save '' --dir "$tmp" --daemonize no "$@" >"$log" &
		pid=$!
		while kill -0 "$pid" 2>/dev/null; do # it ends if the port is another's
			if grep -q 'Ready to accept' "$log"; then return; fi
			sleep 0.05
		done
	done
	echo "redis-server does not start" >&2
	exit 1
}

serve --unixsocket "$tmp/socket"
main=$port
export REDIS_URL=redis://127.0.0.1:$main/0
held() { [ "$(redis-cli -p "$main" EXISTS "$1")" = 1 ]; }
waits() { holdfast inspect "$1" --json | grep -q "\"$2\""; }

# Usage.
code 0 holdfast version
code 0 holdfast version --json
json 'version string' 'go string' 'os string' 'arch string'
code 0 holdfast help
code 0 holdfast help run
code 0 holdfast run -h
code 2 holdfast
code 2 holdfast nonsense
code 2 holdfast ls
code 2 holdfast ls '*' --nonsense
code 2 holdfast inspect
code 2 holdfast guard

# run: the command's own streams, status and environment.
code 0 holdfast run job -- echo done
says 'done'
code 7 holdfast run job -- sh -c 'exit 7'
code 143 holdfast run job -- sh -c 'kill -TERM $$'
code 127 holdfast run job -- no-such-command
code 126 holdfast run job -- "$tmp"
code 2 holdfast run job
code 0 holdfast --url "$REDIS_URL" --timeout 5s run --prefix lock: job --ttl 10s --wait 10s --grace 1s --min-hold 1ms --quiet \
	--holder nightly --label request=17 --label step=a --fence --json -- sh -c 'echo $HOLDFAST_KEY; test $HOLDFAST_TOKEN -gt 0 &&
	test $HOLDFAST_OWNER = "$(redis-cli -p '"$main"' GET lock:job)"'
says job
code 0 holdfast run tick --wait 0 --min-hold 1m -- true
code 75 holdfast run tick --wait 0 --min-hold 1m -- true
code 75 holdfast run tick --wait 3s --quiet -- true
tell "$(cat "$tmp/err")" '' 'what is said with --quiet'

# ls, inspect and break, with a holder and one who waits.
holdfast run order:7 --ttl 10s --holder web-1 --label request=17 --fence -- sleep 60 >/dev/null 2>&1 &
run=$!
await held order:7
holdfast run order:7 --ttl 10s --holder web-2 --fence -- sleep 0.1 >/dev/null 2>&1 &
next=$!
await waits order:7 web-2
code 0 holdfast ls 'order:*'
code 0 holdfast ls --prefix order:
code 0 holdfast ls 'order:*' --json
json 'server string' 'key string' 'held bool' 'holder string' 'owner string' 'ttl_ms number'
code 0 holdfast inspect order:7
code 0 holdfast --json inspect order:7
json 'server string' 'key string' 'held bool' 'holder string' 'owner string' 'ttl_ms number' 'token number' 'since string' 'host string' \
	'pid number' 'labels object' 'labels.request string' 'waiters list' 'waiters[].holder string' 'waiters[].owner string' \
	'waiters[].waits_ms number' 'waiters[].holds list'
code 0 holdfast inspect --json -- -free
json 'held bool' 'waiters list'
watch 'order:*' --every 100ms --json
json 'time string' 'server string' 'key string' 'held bool' 'holder string' 'owner string' 'ttl_ms number' 'waiters number'
watch order:7
code 2 holdfast break order:7
code 1 holdfast break order:7 --owner web-1/other --json
json 'server string' 'key string' 'owner string' 'broken bool'
code 0 holdfast break order:7 --owner "$(redis-cli -p "$main" GET order:7)"
code 70 wait "$run"
code 0 wait "$next"
redis-cli -p "$main" SET "$(printf 'odd\377')" "$(printf 'web\377/0b6d5a8e-52a0-4f0e-9a39-0c6d6f6b1a01')" PX 60000 >/dev/null
code 0 holdfast ls 'odd*' --json
json 'key_base64 string' 'owner_base64 string'

# deadlocks: of two flows, as the first release notes them (see data/redis/live.txt).
code 0 holdfast deadlocks
code 0 holdfast deadlocks --json
says ''
now=$(redis-cli -p "$main" TIME | head -n 1)000
redis-cli -p "$main" >/dev/null <<END
SET a ring-1/52d25171-05d5-4e32-a702-a179dfb68f43 PX 60000
SET b ring-2/00e0f0af-ef31-4cd6-9016-15f1db072eeb PX 60000
HSET {a}:about owner ring-1/52d25171-05d5-4e32-a702-a179dfb68f43 about '{"host":"shop-1","pid":7}' since $now
ZADD {a}:queue $now ring-2/138984a8-fc55-4f82-894f-adbfdcbf5c91
ZADD {b}:queue $now ring-1/114a7c97-8823-42a9-bf1c-1311a9e837e8
HSET {a}:waiters ring-2/138984a8-fc55-4f82-894f-adbfdcbf5c91 "3 $((now + 60000)) 2000 0:b PUBLISH holdfast:1"
HSET {b}:waiters ring-1/114a7c97-8823-42a9-bf1c-1311a9e837e8 "3 $((now + 60000)) 2000 0:a PUBLISH holdfast:2"
END
code 0 holdfast deadlocks
code 0 holdfast deadlocks --json
json 'server string' 'cycle list' 'cycle[].holder string' 'cycle[].owner string' 'cycle[].key string' 'cycle[].waits_for string' \
	'cycle[].since string' 'cycle[].waits_since string'

# Places and readers.
holdfast run api --limit 3 --holder web-1 --label request=17 --fence -- sleep 600 >/dev/null 2>&1 &
run=$!
labelled() { holdfast inspect api --json | grep -q request; }
await labelled
code 0 holdfast run api --limit 3 --wait 0 -- printenv HOLDFAST_SLOT
says 1
code 75 holdfast run api --limit 1 --wait 0 -- true
code 9 holdfast run api --shared --wait 0 --conflict-exit-code 9 -- true
code 2 holdfast run api --limit 1001 -- true
holdfast run api --shared --holder web-2 -- true &
next=$!
await waits api web-2
holdfast run api --limit 3 --holder web-3 -- true &
last=$!
await waits api web-3
group=('limit number' 'places number' 'holders list' 'holders[].holder string' 'holders[].owner string' 'holders[].ttl_ms number'
	'holders[].limit number' 'holders[].slots list' 'holders[].slots[] number')
code 0 holdfast ls api --json
json "${group[@]}"
watch api --json
json "${group[@]}"
code 0 holdfast inspect api --json
json "${group[@]}" 'holders[].token number' 'holders[].since string' 'holders[].host string' 'holders[].pid number' \
	'holders[].labels.request string' 'waiters[].shared bool' 'waiters[].limit number' 'waiters[].places number'
code 0 holdfast break api --owner "$(grep -o 'web-1/[^"]*' "$tmp/out" | head -n 1)"
code 70 wait "$run"
code 0 wait "$next"
code 0 wait "$last"
code 0 holdfast run book --shared -- holdfast run book --shared --wait 0 -- holdfast ls book --json
json 'shared bool' 'holders[].owner string'

# Several keys, ticks and leaders.
code 0 holdfast run to from --fence -- sh -c 'echo $HOLDFAST_KEY $HOLDFAST_KEY_1 $HOLDFAST_KEY_2; test $HOLDFAST_TOKEN_2 -gt 0 &&
	test $HOLDFAST_TOKEN_1 = $HOLDFAST_TOKEN && test -n "$HOLDFAST_OWNER_2"'
says 'to to from'
code 75 holdfast run from -- holdfast run to from --wait 0 -- true
code 3 holdfast run report --tick 87600h -- sh -c 'exit 3'
code 0 holdfast run report --tick 87600h -- true
code 75 holdfast run report --tick 87600h -- true
code 1 holdfast leader boss
code 1 holdfast leader boss --json
json 'server string' 'key string' 'held bool'
code 0 holdfast lead boss --announce web-1:80 --ttl 1m --grace 1s --holder web-1 --label a=b -- sh -c 'test $HOLDFAST_TOKEN -gt 0 &&
	test -n "$HOLDFAST_OWNER" && echo $HOLDFAST_KEY; exit 0'
says boss
holdfast lead boss --announce web-1:80 -- sh -c 'touch "$0"; exec sleep 600' "$tmp/leads" >/dev/null 2>&1 &
run=$!
announced() { test -e "$tmp/leads" && holdfast leader boss | grep -q web-1:80; }
await announced
code 0 holdfast leader boss --json
json 'server string' 'key string' 'held bool' 'holder string' 'owner string' 'term number' 'announcement string'
kill "$run"
code 143 wait "$run"
code 0 holdfast lead boss -- sh -c 'test -e "$0" || { touch "$0"; exit 5; }' "$tmp/failed" # it runs again after a failure
code 127 holdfast lead boss -- no-such-command
for url in "127.0.0.1:$main" "$tmp/socket" "valkey://127.0.0.1:$main" "REDIS://127.0.0.1:$main" "\"$REDIS_URL\""; do
	code 0 holdfast ls '*' --url "$url"
done

# Schedules, the list of jobs, and more ways to connect and to write a duration.
code 0 holdfast run yearly --cron @yearly --tz Europe/Berlin --ttl 5min -- sh -c 'test -n "$HOLDFAST_TICK"'
code 75 holdfast run yearly --cron '0 0 1 1 *' --tz Europe/Berlin --quiet -- true
code 0 holdfast jobs yearly --max-age 60w --json
json 'server string' 'key string' 'last_tick string' 'age_ms number'
code 1 holdfast jobs yearly never --max-age 60w --json
json 'overdue bool'
code 0 holdfast forget yearly --json
json 'server string' 'key string'
code 0 holdfast run yearly --cron @yearly --tz Europe/Berlin --wait '1h 30m' -- true
code 2 holdfast run yearly --cron nonsense -- true
code 0 holdfast ls '*' --timeout 1min
for shell in bash zsh fish; do code 0 holdfast completion $shell; done
code 0 holdfast help serve
serve --requirepass word
echo word >"$tmp/password"
code 0 holdfast ls '*' --url "redis://word@127.0.0.1:$port"
code 0 holdfast ls '*' --url "127.0.0.1:$port" --password-file "$tmp/password"
code 0 env REDISCLI_AUTH=word holdfast ls '*' --url "127.0.0.1:$port"
code 69 holdfast ls '*' --url "127.0.0.1:$port" --tls --timeout 300ms

# More variables and flags to connect, exact ages, failures of jobs, and the grace period.
code 0 env VALKEYCLI_AUTH=word holdfast ls '*' --url "127.0.0.1:$port"
code 0 env REDISCLI_AUTH=word VALKEYCLI_AUTH=wrong holdfast ls '*' --url "127.0.0.1:$port"
code 69 holdfast ls '*' --url "redis://word@127.0.0.1:$port" --sni redis.test --timeout 300ms # each turns TLS on
code 69 holdfast ls '*' --url "redis://word@127.0.0.1:$port" --insecure --timeout 300ms
code 0 env HOLDFAST_PREFIX=shop: holdfast run cart -- redis-cli -p "$main" EXISTS shop:cart
says 1
code 0 env HOLDFAST_PREFIX=shop: holdfast run cart --prefix own: -- redis-cli -p "$main" EXISTS own:cart
says 1
code 0 env HOLDFAST_PREFIX=shop: holdfast run cart --label a=b -- holdfast ls --json
json 'age_ms number' 'age_exact bool' 'waiters number'
code 0 env CRON_TZ=Asia/Tokyo holdfast run tokyo --prefix cron: --cron @yearly -- sh -c 'echo "${HOLDFAST_TICK#*-}"'
says 12-31T15:00:00Z
code 3 holdfast run broken --prefix cron: --cron @yearly -- sh -c 'exit 3'
code 0 holdfast jobs broken --prefix cron: --json
json 'server string' 'key string' 'last_failure string'
code 0 holdfast jobs --prefix cron: --scan --json
json 'last_tick string' 'last_failure string'
code 1 holdfast jobs --prefix cron: --max-age 60w # one has never succeeded
code 0 holdfast forget broken --prefix cron:
code 0 holdfast jobs --prefix cron: --max-age 60w
code 2 holdfast run job --node-timeout 1s -- true
code 2 holdfast serve --listen 127.0.0.1:0 --job backup
: >"$tmp/seen"
holdfast serve --listen 127.0.0.1:0 --job backup=25h --job 'a=b=1w' --leader boss --long-hold 5min --allow-host page.test --allow-break --json >"$tmp/seen" &
run=$!
await grep url "$tmp/seen"
json 'url string'
kill "$run" || true
code 0 wait "$run"
code 0 holdfast doctor --json
tell "$(grep -c '"check":"failover"' "$tmp/out")" 1 'check failover'

# doctor.
code 0 holdfast doctor
code 0 holdfast doctor --fence --json
json 'server string' 'check string' 'level string' 'text string'
redis-cli -p "$main" CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru >/dev/null
code 1 holdfast doctor --json
tell "$(grep -c '"level":"bad"' "$tmp/out" | sed 's/^[1-9].*/there/')" there 'level bad'

# Several servers.
all="--url $REDIS_URL"
for _ in 2 3; do
	serve
	all="$all --url redis://127.0.0.1:$port"
done
code 0 holdfast run job $all --durable --longest-ttl 1m --fence -- sh -c 'test $HOLDFAST_TOKEN -gt 0'
code 0 holdfast ls '*' $all --json
code 0 holdfast run api $all --durable --limit 2 -- true
code 0 holdfast run daily $all --durable --tick 87600h -- true
code 0 holdfast lead boss $all --durable --longest-ttl 1m -- true
code 0 holdfast run job $all --durable --node-timeout 2s -- true
code 0 holdfast lead boss $all --durable --node-timeout 2s -- true

# Other kinds of URLs.
code 0 holdfast ls '*' --url "unix://$tmp/socket?db=0"
# Redis 8.12 starts a Cluster without TLS only if told that its bus is private. Other servers do not know that setting.
bus=cluster-bus-port-protected-mode
if [ -n "$(redis-cli -p "$port" CONFIG GET $bus)" ]; then
	serve --cluster-enabled yes --$bus no
else
	serve --cluster-enabled yes
fi
redis-cli -p "$port" CLUSTER ADDSLOTSRANGE 0 16383 >/dev/null
await holdfast run job --wait 0 --url "redis+cluster://127.0.0.1:$port" -- true
code 0 holdfast run job --url "redis+cluster://127.0.0.1:$port" -- true
# A grace period of a minute, as the fourth release records it on a member of a Cluster.
info() { redis-cli -p "$port" INFO | tr -d '\r' | sed -n "s/^$1://p"; }
now=$(redis-cli -p "$port" TIME | head -n 1)000
redis-cli -p "$port" HSET 'lock:holdfast:primary:{3560}' id "$(info run_id) " node "$(redis-cli -p "$port" CLUSTER MYID)" \
	replication "$(info master_replid)" previous '' previous-since 0 since "$now" began "$now" ends $((now + 60000)) kept 0 lost 0 >/dev/null
code 69 holdfast run job --prefix lock: --wait 1s --url "redis+cluster://127.0.0.1:$port" -- true
# This is no Sentinel, and has no TLS: the URLs are understood, and nothing can be learned.
for url in "redis+sentinel://127.0.0.1:$port/shop/0?sentinel_username=a&sentinel_password=b" "rediss://user:password@127.0.0.1:$port/0" \
	"rediss+sentinel://127.0.0.1:$port/shop" "rediss+cluster://127.0.0.1:$port"; do
	code 69 holdfast ls '*' --url "$url" --timeout 300ms
done

# No server.
kill "$pid"
wait "$pid" 2>/dev/null || true
code 69 holdfast ls '*' --url "redis://127.0.0.1:$port" --timeout 2s
code 69 holdfast run job --wait 0 --url "redis://127.0.0.1:$port" -- true

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ]
