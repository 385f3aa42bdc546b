#!/usr/bin/env bash
# Prints what each lock library adds to a program that already uses its Redis client: the growth of the stripped binary, and
# the lines of Go and Lua, with comments, in the packages of its own that the program imports.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT

# build BODY IMPORT... builds a program, and prints its size in bytes.
build() {
	local body=$1
	shift
	{
		echo 'package main'
		printf 'import "%s"\n' context "$@"
		echo "func main() { ctx := context.Background(); $body }"
	} >"$tmp/main.go"
	CGO_ENABLED=0 go build -ldflags='-s -w' -o "$tmp/program" "$tmp/main.go" && wc -c <"$tmp/program"
}

# measure CLIENT USE-OF-CLIENT LIBRARY USE-OF-LIBRARY [IMPORT] prints the row of a library.
measure() {
	local client=$1 use_client=$2 library=$3 use_library=$4 without with lines
	shift 4
	without=$(build "$use_client" "$client")
	with=$(build "$use_client; $use_library" "$client" "$library" "$@")
	local files='{{range .GoFiles}}{{println $.ImportPath (print $.Dir "/" .)}}{{end}}'
	lines=$(go list -deps -f "$files${files/GoFiles/EmbedFiles}" "$tmp/main.go" |
		while read -r package file; do if [[ $package == "$library"* ]]; then cat "$file"; fi; done | wc -l)
	echo "| $library | $((without / 1000)) kB | $(((with - without) / 1000)) kB | $lines |"
}

goredis=(github.com/redis/go-redis/v9 'c := redis.NewClient(&redis.Options{}); c.Ping(ctx)')
rueidis=(github.com/redis/rueidis 'c, _ := rueidis.NewClient(rueidis.ClientOption{}); c.Do(ctx, c.B().Ping().Build())')

echo '| Library | Binary with only the client | It grows by | Lines |'
echo '|---|--:|--:|--:|'
measure "${goredis[@]}" github.com/holdfast-go/holdfast 'l, _ := holdfast.New(c); k, _ := l.Acquire(ctx, "k"); k.Release(); l.Close()'
measure "${goredis[@]}" github.com/go-redsync/redsync/v4 'm := redsync.New(goredis.NewPool(c)).NewMutex("k"); m.LockContext(ctx); m.Unlock()' \
	github.com/go-redsync/redsync/v4/redis/goredis/v9
measure "${goredis[@]}" github.com/bsm/redislock 'k, _ := redislock.New(c).Obtain(ctx, "k", 1e9, nil); k.Release(ctx)'
measure "${rueidis[@]}" github.com/redis/rueidis/rueidislock \
	'l, _ := rueidislock.NewLocker(rueidislock.LockerOption{}); _, release, _ := l.WithContext(ctx, "k"); release(); l.Close()'
