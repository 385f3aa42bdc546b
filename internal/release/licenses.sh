#!/bin/sh
# licenses.sh OS/ARCH... prints the licenses of holdfast, of Go, and of each module that the command links on one of
# these systems. It fails if one has no license file.
set -eu
cd "$(dirname "$0")/../.."

# section NAME DIR prints a heading, and the licenses and notices in DIR.
section() {
	printf '== %s\n\n' "$1"
	found=
	for file in "$2"/LICEN[CS]E* "$2"/COPYING*; do
		[ -f "$file" ] && [ -s "$file" ] || continue
		found=yes
		cat "$file"
		echo
	done
	if [ -z "$found" ]; then
		echo "$1 has no license file in $2" >&2
		exit 1
	fi
	for file in "$2"/NOTICE* "$2"/PATENTS; do
		[ -f "$file" ] || continue
		cat "$file"
		echo
	done
}

# Each line has a module's path and its folder. A pipe would hide a failure of go list.
modules=$(for target; do
	CGO_ENABLED=0 GOOS=${target%/*} GOARCH=${target#*/} go list -deps \
		-f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' ./cmd/holdfast || exit
done)

# Some packages of Go install its license outside GOROOT. golang.org/x/sys has the same text.
go_dir=$(go env GOROOT)
[ -f "$go_dir/LICENSE" ] || go_dir=$(go list -m -f '{{.Dir}}' golang.org/x/sys)

section "$(GOWORK=off go list -m)" .
section Go "$go_dir"
printf '%s\n' "$modules" | LC_ALL=C sort -u | while read -r path dir; do
	[ -z "$path" ] || section "$path" "$dir"
done
