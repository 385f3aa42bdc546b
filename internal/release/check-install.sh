#!/bin/sh
# check-install.sh [VERSION] installs a version of the clone as a user would, from an empty folder: each library module
# with go get, and the command with go install. Each must come from the right commit, and run. The default is HEAD.
set -eu
. "$(dirname "$0")/from-clone.sh"
version=${1:-main}

# commit MODULE: the commit that the go command finds for the version.
commit() { go list -m -f '{{.Origin.Hash}}' "$1@$version"; }

# wanted_commit MODULE: the commit that it should find.
wanted_commit() {
	tag=${1#"$module"}/$version
	if [ "$version" = main ]; then git -C "$top" rev-parse HEAD; else git -C "$top" rev-parse "${tag#/}^{commit}"; fi
}

for dir in $published; do
	if grep -q '^replace' "$top/$dir/go.mod"; then
		echo "$dir/go.mod has a replace line: nobody can install it" >&2
		exit 1
	fi
done
for file in $(git -C "$top" ls-files go.mod '*/go.mod'); do
	diff=$(go -C "$top/$(dirname "$file")" mod tidy -diff) || { printf '%s: go mod tidy is due:\n%s\n' "$file" "$diff" >&2; exit 1; }
done

for program in "$top"/internal/release/testdata/*/main.go; do
	path=$(sed -n 's|^// go get \(.*\)@main$|\1|p' "$program")
	mkdir "$work/service"
	cp "$program" "$work/service"
	(
		cd "$work/service"
		go mod init example.com/service
		go get "$path@$version"
		go mod tidy # for what the program itself imports beside it
	) 2>"$work/log" || { cat "$work/log" >&2; exit 1; }
	got=$(go -C "$work/service" list -m -f '{{.Version}}' "$path")
	want=$(go list -m -f '{{.Version}}' "$path@$version")
	if [ "$got" != "$want" ] || [ "$(commit "$path")" != "$(wanted_commit "$path")" ]; then
		echo "go get $path@$version: got $got, want $want of commit $(wanted_commit "$path")" >&2
		exit 1
	fi
	go -C "$work/service" run .
	rm -r "$work/service"
done

GOBIN=$work go install "$module/cmd/holdfast@$version"
said=$("$work/holdfast" version)
want=$(go list -m -f '{{.Version}}' "$module/cmd/holdfast@$version")
case $said in
"holdfast $want "*) echo "$said" ;;
*) echo "holdfast version says: $said; want $want" >&2 && exit 1 ;;
esac
