# Sourced by the scripts beside it. It names the clone that they stand in, and its modules.
top=$(cd "$(dirname "$0")/../.." && pwd)
module=$(sed -n 's/^module //p' "$top/go.mod")

# published lists the folders of the nested modules that users load: no replace line may be in their go.mod.
published=$(git -C "$top" ls-files '*/go.mod' ':!examples' ':!internal' | sed 's|/go.mod$||')
