//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const (
	startLimit = 3 * time.Minute  // for a server to be made and to answer
	stopLimit  = 10 * time.Second // for a server to end by itself
	pollPause  = 20 * time.Millisecond
	maxSocket  = 100 // bytes in the path of a unix socket, on every system
)

// errMissing says that a program is not installed.
var errMissing = errors.New("not installed")

// server is a database server in a folder of its own, which listens on a unix socket there. Tests only read it.
type server struct {
	dialect     sqlfence.Dialect
	driver, dsn string
	err         error // why it does not run

	dir  string
	cred *syscall.Credential // nil: as this process
}

var (
	postgres = server{dialect: sqlfence.PostgreSQL, driver: "pgx"}
	mariadb  = server{dialect: sqlfence.MySQL, driver: "mysql"}

	children sync.WaitGroup // the processes of the servers
)

// with returns the server with more parameters for its connections.
func (s server) with(params string) server {
	s.dsn += params
	return s
}

// makeDir makes the folder. Where this process is root it is given to a user
// who is not: PostgreSQL refuses to run as root.
func (s *server) makeDir(owner string) (err error) {
	if os.Geteuid() == 0 {
		if s.cred, err = credential(owner, "nobody"); err != nil {
			return err
		}
	}
	for _, parent := range []string{os.TempDir(), "/tmp", "/var/tmp"} {
		if !usable(parent, s.cred != nil) {
			continue
		}
		if s.dir, err = os.MkdirTemp(parent, "sqltest"); err != nil {
			continue
		}
		if s.cred != nil {
			err = os.Chown(s.dir, int(s.cred.Uid), int(s.cred.Gid))
		}
		return err
	}
	return errors.Join(errors.New("no folder for temporary files that a server can use"), err)
}

func credential(users ...string) (*syscall.Credential, error) {
	for _, name := range users {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
		gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
		if err1 == nil && err2 == nil && uid != 0 {
			return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
		}
	}
	return nil, fmt.Errorf("none of the users %q exists to run a server", users)
}

// usable reports whether a socket may lie below dir, and others may reach it.
func usable(dir string, others bool) bool {
	if len(dir)+len("/sqltest1234567890/.s.PGSQL.5432") > maxSocket {
		return false
	}
	for ; others; dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil || info.Mode().Perm()&1 == 0 {
			return false
		}
		if dir == filepath.Dir(dir) {
			break
		}
	}
	return true
}

// run runs a program to its end, or to that of ctx. quit is the signal by which it ends
// at once, with all that it has started.
func (s *server) run(ctx context.Context, quit syscall.Signal, name string, args ...string) error {
	runtime.LockOSThread() // on Linux the child would be killed with the thread
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), "LC_ALL=C", "TZ=UTC", "HOME="+s.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	redistest.DieWithParent(cmd)
	cmd.SysProcAttr.Credential = s.cred
	cmd.Cancel = func() error { return cmd.Process.Signal(quit) }
	cmd.WaitDelay = stopLimit // also for a child of the child, which may hold the output
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return nil
}

// start runs the command install, then starts the command serve and waits until it answers. ctx ends the server.
func (s *server) start(ctx context.Context, quit syscall.Signal, install, serve []string) error {
	ctx, giveUp := context.WithCancel(ctx)
	defer time.AfterFunc(startLimit, giveUp).Stop()
	if err := s.run(ctx, syscall.SIGKILL, install[0], install[1:]...); err != nil {
		return err
	}
	db, err := sql.Open(s.driver, s.dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	ended := make(chan error, 1)
	children.Go(func() { ended <- s.run(ctx, quit, serve[0], serve[1:]...) }) // ends with ctx, at the latest
	for err := db.PingContext(ctx); err != nil; err = db.PingContext(ctx) {
		select {
		case why := <-ended:
			return fmt.Errorf("%s has ended without an answer: %w", serve[0], errors.Join(err, why))
		case <-time.After(pollPause):
		}
	}
	return nil
}

// find returns the path of a program: on the PATH, else where a pattern finds it, the last of
// several.
func find(name string, patterns ...string) (string, error) {
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	for _, pattern := range patterns {
		if found, _ := filepath.Glob(pattern); len(found) > 0 { // the patterns are valid
			return slices.Max(found), nil
		}
	}
	return "", fmt.Errorf("%s: %w", name, errMissing)
}

// startPostgres makes a database and starts its server.
func (s *server) startPostgres(ctx context.Context) error {
	initdb, err1 := find("initdb", "/usr/lib/postgresql/*/bin/initdb", "/usr/pgsql-*/bin/initdb")
	program, err2 := find("postgres", "/usr/lib/postgresql/*/bin/postgres", "/usr/pgsql-*/bin/postgres")
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if err := s.makeDir("postgres"); err != nil {
		return err
	}
	data := filepath.Join(s.dir, "data")
	s.dsn = "host=" + s.dir + " port=5432 user=postgres dbname=postgres sslmode=disable"
	return s.start(ctx, syscall.SIGQUIT,
		[]string{initdb, "-D", data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync"},
		[]string{program, "-D", data, "-k", s.dir, "-p", "5432",
			"-c", "listen_addresses=", "-c", "fsync=off", "-c", "shared_buffers=32MB", "-c", "max_connections=200"})
}

// startMariaDB makes a database and starts its server.
func (s *server) startMariaDB(ctx context.Context) error {
	install, err1 := find("mariadb-install-db", "/usr/bin/mariadb-install-db", "/usr/local/*/scripts/mariadb-install-db")
	mariadbd, err2 := find("mariadbd", "/usr/sbin/mariadbd", "/usr/libexec/mariadbd", "/usr/local/*/bin/mariadbd")
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if err := s.makeDir("mysql"); err != nil {
		return err
	}
	data, socket := filepath.Join(s.dir, "data"), filepath.Join(s.dir, "s")
	s.dsn = "root@unix(" + socket + ")/test?timeout=5s"
	// Little memory and no syncs: what is tested is not how it survives a crash.
	small := []string{"--no-defaults", "--datadir=" + data, "--tmpdir=" + s.dir, "--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M"}
	return s.start(ctx, syscall.SIGKILL,
		slices.Concat([]string{install}, small, []string{"--auth-root-authentication-method=normal", "--skip-name-resolve"}),
		slices.Concat([]string{mariadbd}, small, []string{"--socket=" + socket, "--skip-networking",
			"--pid-file=" + filepath.Join(s.dir, "pid"), "--innodb-flush-log-at-trx-commit=0", "--skip-name-resolve",
			"--innodb-lock-wait-timeout=20", "--max-connections=200"}))
}
