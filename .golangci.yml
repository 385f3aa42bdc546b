version: "2"
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - errorlint
    - revive
  settings:
    errcheck:
      exclude-functions: # deferred: what their errors tell is logged, or of no use any more
        - (*github.com/holdfast-go/holdfast.Lock).Release
        - (*github.com/holdfast-go/holdfast.Locker).Close
        - (io.Closer).Close
        - (*github.com/redis/go-redis/v9.Client).Close
        - (*github.com/redis/go-redis/v9.Ring).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - os.RemoveAll
        - (*database/sql.DB).Close
        - (*database/sql.Tx).Rollback
        - (*go.etcd.io/etcd/client/v3.Client).Close
        - (*go.etcd.io/etcd/client/v3/concurrency.Session).Close
    staticcheck:
      checks: [all, -QF*, -ST1000, -ST1003, -ST1008, -ST1015, -ST1020, -ST1021, -ST1022, -ST1023]
    revive:
      rules: # its defaults, less those that only ask for another shape
        - name: blank-imports
        - name: context-as-argument
          arguments:
            - allow-types-before: "*testing.T,testing.TB"
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: increment-decrement
        - name: indent-error-flow
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
  exclusions:
    paths:
      - internal/lab/compat # as users might have written it
    rules:
      - path: internal/tests/
        text: dot.imports # of package holdfast, which they test
      - path: (_test\.go|internal/memredis/)
        text: error.strings # they imitate those of servers
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
