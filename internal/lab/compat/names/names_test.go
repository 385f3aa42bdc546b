package names

import (
	"go/types"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
	"golang.org/x/exp/apidiff"

	"github.com/holdfast-go/holdfast/internal/lab/compat"
)

const checkoutRoot = "../../../.."

func TestReleases(t *testing.T) {
	dependencies := dependenciesOf(t, publicPackages(t, checkoutRoot)...)
	checkout := load(t, checkoutRoot, dependencies)
	for _, release := range compat.Releases() {
		t.Run(release.Name, func(t *testing.T) {
			released := load(t, release.Extract(t), dependencies)
			t.Logf("%d names at package level, now %d", released.Scope().Len(), checkout.Scope().Len())
			for _, change := range apidiff.Changes(released, checkout).Changes {
				switch {
				case !change.Compatible:
					t.Error(change.Message)
				case testing.Verbose():
					t.Log(change.Message)
				}
			}
		})
	}
}

// version has the declarations of a root package, and of an internal one that it imports.
type version struct{ root, inner string }

func (v version) load(t *testing.T, dependencies types.Importer) *types.Package {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, fstest.MapFS{
		"root.go":                 {Data: []byte(`package holdfast; import ("iter"; "` + module + `/internal/inner"); ` + v.root)},
		"internal/inner/inner.go": {Data: []byte("package inner; " + v.inner)},
	}))
	return load(t, dir, dependencies)
}

func TestWhatCountsAsABreak(t *testing.T) {
	const (
		lease = "type Lease struct{ Key string }; func (*Lease) End() {};"
		alias = "type Lease = inner.Lease;"
		user  = "func List(Lease) iter.Seq[Lease]"
	)
	dependencies := dependenciesOf(t, "iter")
	for name, test := range map[string]struct {
		before, after version
		want          string // is empty if the change is compatible
	}{
		"added name":            {version{root: lease}, version{root: lease + user}, ""},
		"moved behind an alias": {version{root: lease + user}, version{alias + user, lease}, ""},
		"moved back":            {version{alias + user, lease}, version{root: lease + user}, ""},
		"removed internal name": {version{inner: lease}, version{}, ""},

		"removed name":            {version{root: lease + user}, version{root: lease}, "List: removed"},
		"changed signature":       {version{root: "func F(int)"}, version{root: "func F(int, ...int)"}, "F: changed"},
		"changed type argument":   {version{root: "func F() iter.Seq[int]"}, version{root: "func F() iter.Seq[bool]"}, "F: changed"},
		"narrower constraint":     {version{root: "func F[T any](T) {}"}, version{root: "func F[T error](T) {}"}, "F: changed"},
		"no longer comparable":    {version{root: "type T struct{}"}, version{root: "type T struct{ f []int }"}, "old is comparable"},
		"larger interface":        {version{root: "type I interface{ A() }"}, version{root: "type I interface{ A(); B() }"}, "B: added"},
		"moved without a method":  {version{root: lease}, version{alias, "type Lease struct{ Key string }"}, "End: removed"},
		"changed behind an alias": {version{alias, lease}, version{alias, "type Lease struct{ Key int }"}, "Key: changed"},
	} {
		t.Run(name, func(t *testing.T) {
			var breaks strings.Builder
			report := apidiff.Changes(test.before.load(t, dependencies), test.after.load(t, dependencies))
			require.NoError(t, report.TextIncompatible(&breaks, false))
			if test.want == "" {
				require.Empty(t, breaks.String())
			}
			require.Contains(t, breaks.String(), test.want)
		})
	}
}
