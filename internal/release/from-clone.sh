# Sourced by the scripts beside it. From here on the go command takes this project from the clone that
# the script stands in, with its HEAD as the branch main, as if it had been published. The environment
# alone says so: nobody's configuration of git or Go is touched.
. "$(dirname "$0")/modules.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ "$(git -C "$top" rev-parse --is-shallow-repository)" = true ]; then
	echo "this clone is shallow: the versions that modules require are commits of its history" >&2
	exit 1
fi
git clone --quiet --bare "$top" "$work/published.git"
git -C "$work/published.git" update-ref refs/heads/main "$(git -C "$top" rev-parse HEAD)"

n=${GIT_CONFIG_COUNT:-0}
export "GIT_CONFIG_KEY_$n=url.file://$work/published.git.insteadOf" "GIT_CONFIG_VALUE_$n=https://$module"
export GIT_CONFIG_COUNT=$((n + 1))
export GONOPROXY="$module" GONOSUMDB="$module" GOWORK=off GOFLAGS="${GOFLAGS:-} -mod=mod"

# A tag that is not pushed may yet be deleted and made again, and a module cache would keep its first contents.
# So tagged versions go into a temporary cache, which takes the dependencies from the usual one.
if [ -n "$(git -C "$top" tag --points-at HEAD --list '*v[0-9]*')" ]; then
	GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
	export GOPROXY GOMODCACHE="$work/modules" GOFLAGS="$GOFLAGS -modcacherw"
fi
