package tests

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The house rules, as tests.
const (
	module = "github.com/holdfast-go/holdfast"

	leastDocLength = 20 // of a package comment
)

// ownHelpers are for tests: library code must not import them.
var ownHelpers = []string{
	module + "/internal/redistest", module + "/internal/leaktest", module + "/internal/faultproxy",
	module + "/internal/zktest", module + "/internal/memredis",
}

// repository is the root of the repository.
var repository = os.DirFS("../..")

// source is one Go file.
type source struct {
	path string // from the root of the repository, with slashes
	text string
	fset *token.FileSet
	file *ast.File
}

func (s *source) line(p token.Pos) int { return s.fset.Position(p).Line }

// sources parses the Go files under dir, of nested modules too, that keep accepts; but not those of
// internal/lab/compat, which are as users might have written them.
func sources(t *testing.T, dir string, keep func(path string) bool) (all []*source) {
	t.Helper()
	err := fs.WalkDir(repository, dir, func(path string, d fs.DirEntry, err error) error {
		require.NoError(t, err)
		if d.IsDir() {
			if name := d.Name(); path != dir && (strings.HasPrefix(name, ".") || name == "testdata" || name == "vendor" || name == "compat") {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(path, ".go") || !keep(path) {
			return nil
		}
		text, err := fs.ReadFile(repository, path)
		require.NoError(t, err)
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, path, text, parser.ParseComments|parser.SkipObjectResolution)
		require.NoError(t, err)
		all = append(all, &source{path, string(text), fset, file})
		return nil
	})
	require.NoError(t, err)
	require.NotEmpty(t, all)
	return all
}

func isTest(path string) bool { return strings.HasSuffix(path, "_test.go") }
func isCode(path string) bool { return !isTest(path) }
func inRoot(path string) bool { return !strings.Contains(path, "/") }

func isRootCode(path string) bool { return inRoot(path) && isCode(path) }

// isLibraryCode reports whether a file is part of a Locker on Redis.
func isLibraryCode(path string) bool {
	packages := regexp.MustCompile(`^(redlock|internal/(bound|settle|turns|redis/(deadlock|link|listen|queue|redisstore)))/`)
	return isCode(path) && (inRoot(path) || packages.MatchString(path))
}

// The root package stands on the standard library, go-redis, uuid and its own
// packages; and these on no more.
func TestImports(t *testing.T) {
	const goRedis = "github.com/redis/go-redis/v9"
	allowed := []string{goRedis, goRedis + "/auth", goRedis + "/maintnotifications", "github.com/google/uuid"}
	done := map[string]bool{}
	var visit func(dir string)
	visit = func(dir string) {
		if done[dir] {
			return
		}
		done[dir] = true
		inDir := func(path string) bool { return isCode(path) && filepath.Dir(path) == filepath.Clean(dir) }
		for _, s := range sources(t, dir, inDir) {
			for _, spec := range s.file.Imports {
				path := strings.Trim(spec.Path.Value, `"`)
				first, _, _ := strings.Cut(path, "/")
				own := strings.TrimPrefix(path, module+"/")
				switch {
				case !strings.Contains(first, "."), slices.Contains(allowed, path): // the standard library
				case own == path || slices.Contains(ownHelpers, path):
					t.Errorf("%s imports %s", s.path, path)
				default:
					visit(own)
				}
			}
		}
	}
	visit(".")
	require.Greater(t, len(done), 3)
}

// Users update modules one by one: an older module of its own must compile with a newer root.
// So what others load uses public names only. Its tests run beside today's root.
func TestModulesUsePublicNames(t *testing.T) {
	for _, dir := range []string{"store/etcd", "store/zookeeper", "fencing/s3fence", "cmd/holdfast"} {
		readFiles(t, dir+"/go.mod")
		for _, s := range sources(t, dir, isCode) {
			for _, spec := range s.file.Imports {
				path := strings.Trim(spec.Path.Value, `"`)
				if strings.HasPrefix(path, module+"/internal/") {
					t.Errorf("%s imports %s", s.path, path)
				}
			}
		}
	}
}

func TestEveryPackageHasComment(t *testing.T) {
	comments := map[string]int{}
	for _, s := range sources(t, ".", isCode) {
		dir := filepath.Dir(s.path)
		comments[dir] += 0
		if text := s.file.Doc.Text(); text != "" {
			comments[dir]++
			require.Greater(t, len(text), leastDocLength, s.path)
			if name := s.file.Name.Name; name != "main" {
				require.True(t, strings.HasPrefix(text, "Package "+name+" "), s.path)
			}
		}
	}
	for dir, n := range comments {
		require.Equal(t, 1, n, "package comments of %s", dir)
	}
}

func TestExportedNamesAreDocumented(t *testing.T) {
	for _, s := range sources(t, ".", isCode) {
		for _, e := range exportedNames(s.file) {
			if e.comment == "" && !isPlainMethod(e) {
				t.Errorf("%s:%d: %s has no comment", s.path, s.line(e.Pos()), e.Name)
			}
		}
	}
}

// isPlainMethod reports whether a method says by its name alone what it does.
func isPlainMethod(e exportedName) bool {
	return e.method && slices.Contains([]string{"Error", "Unwrap", "String", "Len", "Less", "Swap", "Push", "Pop"}, e.Name)
}

// exportedName is a name of a package, or a method of an exported type.
type exportedName struct {
	*ast.Ident
	comment string // its own, before or behind it, and that of its group
	method  bool
}

func exportedNames(f *ast.File) (names []exportedName) {
	for _, d := range f.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			if d.Recv == nil || ast.IsExported(strings.TrimLeft(types.ExprString(d.Recv.List[0].Type), "(*")) {
				names = append(names, exportedName{d.Name, d.Doc.Text(), d.Recv != nil})
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				switch s := spec.(type) {
				case *ast.TypeSpec:
					names = append(names, exportedName{s.Name, d.Doc.Text() + s.Doc.Text(), false})
				case *ast.ValueSpec:
					for _, name := range s.Names {
						names = append(names, exportedName{name, d.Doc.Text() + s.Doc.Text() + s.Comment.Text(), false})
					}
				}
			}
		}
	}
	return slices.DeleteFunc(names, func(e exportedName) bool { return !e.IsExported() })
}

// Each goroutine has a comment, on its line or the one before, that says who ends
// it. A method Go of a WaitGroup, and Start of a group, count as go statements.
func TestGoroutinesSayWhoEndsThem(t *testing.T) {
	starts := 0
	for _, s := range sources(t, ".", isLibraryCode) {
		commented := map[int]bool{}
		for _, group := range s.file.Comments {
			for _, c := range group.List {
				commented[s.line(c.Pos())] = true
			}
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if n == nil || !startsGoroutine(n) {
				return true
			}
			starts++
			if line := s.line(n.Pos()); !commented[line] && !commented[line-1] {
				t.Errorf("%s:%d: who ends this goroutine?", s.path, line)
			}
			return true
		})
	}
	require.NotZero(t, starts)
}

func startsGoroutine(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.GoStmt:
		return true
	case *ast.CallExpr:
		sel, ok := n.Fun.(*ast.SelectorExpr)
		return ok && (sel.Sel.Name == "Go" || sel.Sel.Name == "Start")
	}
	return false
}

// Tests do not wait in real time, except for real servers and sockets: who sleeps
// does so in a bubble, or says in the file on what time it runs.
func TestSleepsAreVirtual(t *testing.T) {
	sleeps := regexp.MustCompile(`\btime\.Sleep\(`)
	for _, s := range sources(t, ".", isTest) {
		if s.path == "internal/tests/guard_test.go" || !sleeps.MatchString(s.text) {
			continue
		}
		virtual := slices.ContainsFunc(
			[]string{`"testing/synctest"`, `/internal/redistest"`, `/server/v3/embed"`, "bubble(t", "Bubble(t", "virtual time"},
			func(mark string) bool { return strings.Contains(s.text, mark) })
		if !virtual {
			t.Errorf("%s sleeps in real time", s.path)
		}
	}
}

// On 32-bit systems only the types of sync/atomic are sure to be aligned, and not any integer of 64
// bits. That the code compiles there is checked by .ci/run.
func TestAtomicsAreTypes(t *testing.T) {
	plain := regexp.MustCompile(`\batomic\.[A-Z][a-zA-Z]*64\(`)
	for _, s := range sources(t, ".", isCode) {
		if found := plain.FindString(s.text); found != "" {
			t.Errorf("%s has %s): use a type of sync/atomic", s.path, found)
		}
	}
}

// Library packages have no init, read no environment, and do not log by package log.
func TestNoHiddenInputs(t *testing.T) {
	forbidden := regexp.MustCompile(`\bos\.(Getenv|LookupEnv|Environ|Exit)\(|\blog\.(Print|Fatal|Panic)|\bfmt\.Print`)
	for _, s := range sources(t, ".", isCode) {
		isHelper := slices.ContainsFunc(ownHelpers, func(path string) bool { return strings.HasPrefix(module+"/"+s.path, path+"/") })
		if s.file.Name.Name == "main" || isHelper || strings.HasPrefix(s.path, "examples/") || strings.HasPrefix(s.path, "internal/lab/") {
			continue
		}
		if found := forbidden.FindString(s.text); found != "" {
			t.Errorf("%s: %s", s.path, found)
		}
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == "init" {
				t.Errorf("%s has an init", s.path)
			}
		}
	}
}

var (
	luaIndex = regexp.MustCompile(`\b(?:KEYS|ARGV)\[[^\]]+\]`)
	luaSpace = strings.NewReplacer(" ", "", "*", "")
)

// luaIndexes returns the keys and arguments that text names, sorted: "ARGV[2i-1]".
func luaIndexes(text string) []string {
	var found []string
	for _, x := range luaIndex.FindAllString(text, -1) {
		found = append(found, luaSpace.Replace(x))
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// Each script begins with its contract: keys, arguments with units, answers.
func TestScripts(t *testing.T) {
	for path, text := range readFiles(t, "lua/*.lua", "fencing/*/lua/*.lua") {
		lines := strings.Split(strings.TrimSpace(text), "\n")
		n := slices.IndexFunc(lines, func(l string) bool { return !strings.HasPrefix(l, "--") })
		require.Positive(t, n, "%s has no header", path)
		header, code := strings.Join(lines[:n], "\n"), strings.Join(lines[n:], "\n")
		require.Contains(t, header, "Returns", path)
		require.Equal(t, luaIndexes(code), luaIndexes(header), "keys and arguments of %s", path)
		if strings.Contains(code, "PX") || strings.Contains(code, "PEXPIRE") {
			require.Contains(t, header, " ms", "units of %s", path)
		}
		// All keys come from KEYS, or a cluster cannot route the script.
		for _, call := range regexp.MustCompile(`redis\.p?call\('\w+', *([^,)]+)`).FindAllStringSubmatch(code, -1) {
			if strings.Contains(call[0], "'PUBSUB'") || strings.Contains(call[0], "'PUBLISH'") {
				continue // channels are no keys
			}
			// Capitals are what queue.lua and group.lua put KEYS into, M the mark of admit.lua.
			ok := strings.HasPrefix(call[1], "KEYS[") || slices.Contains([]string{"K", "Q", "W", "F", "H", "P", "R", "M"}, call[1])
			require.True(t, ok, "%s: %s", path, call[0])
		}
	}
}

// scriptCommands returns the commands that scripts call, in lower case.
func scriptCommands(t *testing.T, wanted func(name string) bool) []string {
	t.Helper()
	var commands []string
	for path, text := range readFiles(t, "lua/*.lua") {
		if !wanted(strings.TrimSuffix(filepath.Base(path), ".lua")) {
			continue
		}
		for _, call := range regexp.MustCompile(`redis\.p?call\('(\w+)'`).FindAllStringSubmatch(text, -1) {
			commands = append(commands, strings.ToLower(call[1]))
		}
	}
	slices.Sort(commands)
	return slices.Compact(commands)
}
