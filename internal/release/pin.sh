#!/bin/sh
# Lets the published modules require the root module as it is at HEAD, and tidies all modules.
# If HEAD has a tag, they require that. It is read from the clone, so it need not have been pushed.
set -eu
. "$(dirname "$0")/from-clone.sh"
version=$(go list -m -f '{{.Version}}' "$module@main")
for dir in $published; do
	go -C "$top/$dir" mod edit -require="$module@$version"
done
for file in $(git -C "$top" ls-files go.mod '*/go.mod'); do
	go -C "$top/$(dirname "$file")" mod tidy
done
echo "published modules require $module $version"
