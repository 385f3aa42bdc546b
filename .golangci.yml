version: "2"
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - depguard
    - errorlint
    - forbidigo
    - gochecknoinits
    - godoclint
    - revive
  settings:
    depguard:
      rules:
        library: # what users of the root module compile
          list-mode: strict
          files:
            - $all
            - "!$test"
            - "!${config-path}/{cmd,contrib,examples}/**"
            - "!${config-path}/{store/etcd,store/redigo,store/rueidis,store/valkey,store/zookeeper,fencing/s3fence}/**"
            - "!${config-path}/{holdfasttest,fencing/once/oncetest,store/internal/storetest,fencing/internal/fencetest}/**"
            - "!${config-path}/internal/{lab,faultproxy,faulttest,kindtest,leaktest,memredis,redistest,zktest}/**"
          allow:
            - $gostd
            - github.com/google/uuid
            - github.com/holdfast-go/holdfast
            - github.com/redis/go-redis/v9
          deny:
            - {pkg: testing, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/holdfasttest, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/faultproxy, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/faulttest, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/kindtest, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/lab, desc: it is for development}
            - {pkg: github.com/holdfast-go/holdfast/internal/leaktest, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/memredis, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/redistest, desc: it is for tests}
            - {pkg: github.com/holdfast-go/holdfast/internal/zktest, desc: it is for tests}
        modules:
          list-mode: lax
          files:
            - "${config-path}/{cmd,contrib,store/etcd,store/zookeeper,fencing/s3fence}/**"
            - "!$test"
          deny:
            - pkg: github.com/holdfast-go/holdfast/internal
              desc: users update modules one by one, so an older module must compile with a newer root
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^os\.(Getenv|LookupEnv|Environ|Exit)$
          msg: a library reads no environment and does not exit
        - pattern: ^(fmt\.Print|log\.(Print|Fatal|Panic))
          msg: a library writes only to the caller's slog.Logger
        - pattern: ^atomic\.(Add|And|CompareAndSwap|Load|Or|Store|Swap)(Int|Uint)64$
          msg: on 32-bit systems only the types of sync/atomic are sure to be aligned
    godoclint:
      default: none
      enable: [pkg-doc, single-pkg-doc, require-pkg-doc]
    errcheck:
      exclude-functions: # deferred: what their errors tell is logged, or of no use any more
        - (*github.com/holdfast-go/holdfast.Lock).Release
        - (*github.com/holdfast-go/holdfast.Locker).Close
        - (github.com/holdfast-go/holdfast/examples/moving.Both).Close
        - (io.Closer).Close
        - (*github.com/redis/go-redis/v9.Client).Close
        - (*github.com/redis/go-redis/v9.Ring).Close
        - (github.com/redis/go-redis/v9.UniversalClient).Close
        - (*net/http.Server).Close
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
        - name: exported
          arguments: [disable-stuttering-check]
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
    rules:
      - path: internal/lab/compat/ # as users might have written it, so only govet applies
        linters: [depguard, errcheck, errorlint, forbidigo, gochecknoinits, godoclint, ineffassign, revive, staticcheck, unused]
      - path: ^(cmd|examples|internal/(lab|leaktest|redistest|zktest))/ # programs, and helpers of tests
        linters: [forbidigo]
        text: a library
      - path: _test\.go$
        linters: [forbidigo, gochecknoinits]
      - linters: [revive]
        text: should be of the form # a comment may describe a group, or begin with an article
      - path: internal/tests/
        text: dot.imports # of package holdfast, which they test
      - path: (_test\.go|internal/memredis/)
        text: error.strings # they imitate those of servers
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
