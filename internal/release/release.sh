#!/bin/sh
# release.sh VERSION makes the commits and tags of a release in this clone, and prints the command that publishes them.
# It pushes nothing. If a step fails, it puts the clone back as it was.
set -eu
. "$(dirname "$0")/modules.sh"
cd "$top"
version=${1:-}
releases=internal/lab/compat/releases.txt

refuse() {
	echo "release: $*" >&2
	exit 2
}

# From v2 on, a module needs another path.
number='(0|[1-9][0-9]*)'
word="($number|[0-9]*[A-Za-z-][0-9A-Za-z-]*)"
printf '%s' "$version" | tr '\n' ' ' | grep -Eqx "v[01]\.$number\.$number(-$word(\.$word)*)?" ||
	refuse "\"$version\" is not a version of the form v0.1.0 or v1.2.3-rc.1: run make release VERSION=v0.1.0"

nested_tags=$(for dir in $published; do echo "$dir/$version"; done)
for tag in "$version" $nested_tags; do
	[ -z "$(git tag --list "$tag")" ] || refuse "the tag $tag exists"
done
cut -d ' ' -f 2 $releases | grep -Fqx "$version" && refuse "$releases already lists $version"
[ -z "$(git status --porcelain --untracked-files=normal)" ] || refuse "the tree has uncommitted changes: see git status"
[ "$(git branch --show-current)" = main ] || refuse "the current branch is not main"
[ "$(git rev-parse --is-shallow-repository)" = false ] || refuse "the clone is shallow: run git fetch --unshallow"
git var GIT_COMMITTER_IDENT >/dev/null || refuse "git cannot make commits"
grep '^## ' CHANGELOG.md | grep -Fqw "${version%%-*}" || refuse "CHANGELOG.md has no section for ${version%%-*}"

# If the remote is ahead, it rejects the push. A pull would then let the push through, with tags that lack the pulled
# commits. A clone without a remote, and a remote without main, have nothing to compare.
remote=$(git config branch.main.remote || git remote | grep -x origin || git remote | head -n 1)
if [ -n "$remote" ]; then
	remote_refs=$(git ls-remote --heads "$remote") || refuse "cannot read $remote to check that main is up to date"
	remote_commit=$(echo "$remote_refs" | awk '$2 == "refs/heads/main" {print $1}')
	if [ -n "$remote_commit" ] && ! git merge-base --is-ancestor "$remote_commit" HEAD 2>/dev/null; then
		refuse "main is behind $remote: run git pull --no-rebase $remote main"
	fi
fi

echo "== make test"
make --no-print-directory test
[ -z "$(git status --porcelain --untracked-files=normal)" ] || refuse "the tree has changed during the tests: see git status"

start=$(git rev-parse HEAD)
pages=$(git grep -l "$module.*@main" -- '*.md' || true)

# undo removes the tags and commits. It keeps what somebody has edited meanwhile in other files.
undo() {
	git tag --delete $(git tag --list "$version" $nested_tags) >/dev/null
	git checkout --quiet HEAD -- $pages $releases $(git ls-files '*go.mod' '*go.sum')
	git reset --quiet --keep "$start"
	echo "release: $version has failed, and its commits and tags are removed" >&2
}
trap undo EXIT
trap 'exit 1' HUP INT TERM

# Before the first tag, the manual installs the branch.
for page in $pages; do
	text=$(sed "s|\($module[a-z0-9/]*\)@main|\1@latest|g" "$page")
	printf '%s\n' "$text" >"$page"
done
git commit --quiet --allow-empty -m "release: $version" -- $pages

# The root comes first, because the go.sum of each nested module holds its checksum.
echo "== pin and tag"
git tag -m "$version" "$version"
internal/release/pin.sh
echo "$(git rev-parse HEAD) $version" >>$releases
git commit --quiet -m "release: pin the root module at $version" -- $releases $(git ls-files '*go.mod' '*go.sum')
for tag in $nested_tags; do
	git tag -m "$tag" "$tag"
done

echo "== install each module at its tag"
(. .ci/buildflags && internal/release/check-install.sh "$version")
trap - EXIT

# Without main, "@main" of a nested module would resolve to a version below its tag.
echo
echo "$version is tagged, and nothing is pushed. Publish it with:"
echo
echo git push --atomic "${remote:-origin}" main "$version" $nested_tags
