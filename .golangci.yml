version: "2"

run:
  timeout: 10m
  concurrency: 2
  build-tags: [integration, interop, image]

linters:
  default: none
  enable:
    - bodyclose
    - containedctx
    - copyloopvar
    - depguard
    - durationcheck
    - errcheck
    - errname
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - gochecknoglobals
    - gochecknoinits
    - gochecksumtype
    - gocognit
    - gosec
    - govet
    - ineffassign
    - misspell
    - modernize
    - nilerr
    - nilnesserr
    - noctx
    - nolintlint
    - promlinter
    - revive
    - staticcheck
    - thelper
    - unconvert
    - unparam
    - unused
    - usetesting
    - wastedassign
  settings:
    depguard:
      rules:
        # The core decides by values alone: no context, sync, os, net, log.
        election-pure:
          list-mode: strict
          files: ["**/internal/election/*.go", "!$test"]
          allow: [cmp, errors, fmt, maps, math, math/bits, slices, sort, strconv, strings, time]
        lease-pure:
          list-mode: strict
          files: ["**/internal/election/lease/*.go", "!$test"]
          allow: [cmp, errors, slices, time, github.com/pgha/pgha/internal/election$]
        # What a member does goes through interfaces, so that the simulation can drive it.
        member-steps:
          list-mode: strict
          files: ["**/internal/member/*.go", "!$test"]
          allow:
            - bytes
            - cmp
            - context
            - errors
            - fmt
            - slices
            - strconv
            - strings
            - sync
            - syscall
            - time
            - go.uber.org/zap
            - github.com/pgha/pgha/internal/election
            - github.com/pgha/pgha/internal/dcs$
            - github.com/pgha/pgha/internal/fencer$
            - github.com/pgha/pgha/internal/postgres$
            - github.com/pgha/pgha/internal/postgres/wal$
        # The fencer must stay auditable: no etcd, no SQL, no logging library.
        fencer-imports:
          list-mode: strict
          files: ["**/internal/fencer/**", "!$test"]
          allow: [$gostd, golang.org/x/sys, github.com/pgha/pgha/internal/fencer]
        problem-alone:
          list-mode: strict
          files: ["**/internal/problem/*.go", "!$test"]
          allow: [$gostd]
        # Features plug in through internal/feature. The rule covers every package under internal/ except the two that
        # it protects, so a new package needs no entry here.
        features-isolated:
          list-mode: lax
          files: ["**/internal/**", "!**/internal/agent/**", "!**/internal/member/**"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/agent, desc: "use internal/feature, and register the feature in cmd/pgha-agent"}
            - {pkg: github.com/pgha/pgha/internal/member, desc: "features read the member's state through feature.Member"}
        # Every front end uses internal/admin, and the agent uses its validator.
        admin-no-frontend:
          list-mode: lax
          files: ["**/internal/admin/*.go", "!$test"]
          deny:
            - {pkg: os, desc: "admin neither prints nor prompts"}
            - {pkg: github.com/spf13/cobra, desc: "command-line parsing belongs in cmd/pghactl"}
            - {pkg: github.com/pgha/pgha/internal/agent, desc: "the agent imports admin"}
            - {pkg: github.com/pgha/pgha/internal/member, desc: "admin reaches members only through the REST API"}
        kube-alone:
          list-mode: strict
          files: ["**/internal/kube/*.go", "!$test"]
          allow: [$gostd, go.uber.org/zap, github.com/pgha/pgha/internal/problem]
        setup:
          list-mode: strict
          files: ["**/internal/setup/*.go", "!$test"]
          allow: [$gostd, github.com/pgha/pgha/internal/config, github.com/pgha/pgha/internal/postgres]
        config-alone:
          list-mode: strict
          files: ["**/internal/config/*.go", "!$test"]
          allow: [$gostd, go.yaml.in/yaml/v3, github.com/pgha/pgha/internal/pgoptions, github.com/pgha/pgha/internal/logformat]
        logging-alone:
          list-mode: strict
          files: ["**/internal/logging/*.go", "!$test"]
          allow:
            - $gostd
            - go.uber.org/zap
            - gopkg.in/natefinch/lumberjack.v2
            - github.com/pgha/pgha/internal/config
            - github.com/pgha/pgha/internal/logformat
        adapters:
          list-mode: lax
          files: ["**/internal/dcs/**", "**/internal/postgres/**", "**/internal/restapi/**", "**/internal/fencer/**"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/agent, desc: "adapters never import the shell"}
            - {pkg: github.com/pgha/pgha/internal/member, desc: "a member uses adapters, which know nothing of it"}
            - {pkg: github.com/pgha/pgha/internal/config, desc: "cmd maps the configuration to options"}
        agent-any-store:
          list-mode: lax
          files: ["**/internal/agent/**"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/dcs/etcd, desc: "the agent knows a dcs.Store"}
        dcs-alone:
          list-mode: lax
          files: ["**/internal/dcs/**"]
          allow: [github.com/pgha/pgha/internal/postgres/pgtest] # imports nothing of this project
          deny:
            - {pkg: github.com/pgha/pgha/internal/postgres, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/restapi, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/fencer, desc: "adapters never import one another"}
        postgres-alone:
          list-mode: lax
          files: ["**/internal/postgres/**"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/dcs, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/restapi, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/fencer, desc: "adapters never import one another"}
        restapi-alone:
          list-mode: lax
          files: ["**/internal/restapi/**"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/dcs, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/postgres, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/fencer, desc: "adapters never import one another"}
        fencer-alone:
          list-mode: lax
          files: ["**/internal/fencer/**"]
          allow: [github.com/pgha/pgha/internal/postgres/pgtest] # imports nothing of this project
          deny:
            - {pkg: github.com/pgha/pgha/internal/dcs, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/postgres, desc: "adapters never import one another"}
            - {pkg: github.com/pgha/pgha/internal/restapi, desc: "adapters never import one another"}
        etcd-in-one-place:
          list-mode: lax
          files: ["**/*.go", "!**/internal/dcs/etcd/*.go", "!**/internal/dcs/etcdserver/*.go", "!**/test/**", "!$test"]
          deny:
            - {pkg: go.etcd.io/etcd, desc: "only internal/dcs/etcd and etcdserver speak to etcd"}
        one-yaml:
          list-mode: lax
          files: ["**/*.go"]
          deny:
            - {pkg: gopkg.in/yaml, desc: "use go.yaml.in/yaml/v3"}
            - {pkg: io/ioutil, desc: "use io and os"}
    errcheck:
      # Words for a person: a terminal that is gone has nobody to be told.
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln]
    exhaustive:
      default-signifies-exhaustive: true
    gochecksumtype:
      default-signifies-exhaustive: true
    forbidigo:
      analyze-types: true
      forbid:
        - {pattern: '^time\.(Now|Since|Until|After|AfterFunc|Tick|Sleep|NewTimer|NewTicker)$', pkg: '^time$', msg: "wall clock in the core: use View.Now"}
        - {pattern: '^os\.Exit$', msg: "exit only in main"}
        - {pattern: '^exec\.CommandContext$', msg: "SIGKILLs on cancel: helpers of internal/postgres set Cancel, the fencer starts servers"}
        - {pattern: '^zap\.(L|S|ReplaceGlobals)$', msg: "pass a *zap.Logger"}
        - {pattern: '^prometheus\.(MustRegister|DefaultRegisterer)$', msg: "pass a Registerer"}
    gocognit:
      min-complexity: 25
    gosec:
      excludes:
        - G204 # programs named by the configuration are what this project runs
        - G304 # and so are the files
        - G703 # and the paths made from them
        - G103 # pidfd, ppoll and shared memory need unsafe; the fencer's tests cover each use
        - G301 # directories follow the data directory's own mode
        - G702 # a process that starts itself anew is no injection
        - G115 # positions and process ids are converted knowingly; the types say what they hold
        - G705 # answers of the REST interface are JSON, or texts that a browser is told not to read as pages
    govet:
      enable: [nilness, unusedwrite]
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      # Quick fixes of taste (De Morgan, embedded selectors) and comment forms are for the author.
      checks: [all, -QF1001, -QF1008, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022]
    thelper:
      # Cases of a table are functions of their own, and not helpers of each other.
      test: {begin: false}
      benchmark: {begin: false}
      tb: {begin: false, name: false}
  exclusions:
    generated: lax
    rules:
      # A rule of the core may look at nothing of its View; a callback keeps its parameters' names.
      - {linters: [revive], text: unused-parameter}
      # A problem in a configuration is a value that happens to be an error.
      - {linters: [errname], path: '^internal/config/problem\.go$'}
      - {linters: [forbidigo], text: wall clock, path-except: '^internal/(election|member)/'}
      - {linters: [forbidigo], text: wall clock, path: '^internal/member/.*_test\.go$'} # whose clock is a bubble's
      - {linters: [forbidigo], text: exit only, path: '^(cmd|test)/([^/]+/)?main\.go$'}
      # The two places that own child processes; noctx would demand CommandContext there.
      - {linters: [forbidigo, noctx], text: '(?i)(sigkills on cancel|os/exec)', path: '^(internal/postgres|internal/fencer|test)/'}
      - {linters: [gochecknoglobals, gosec, noctx, gocognit, unparam, containedctx, gochecksumtype, durationcheck, exhaustive, usetesting], path: '(_test\.go$|^test/|/sim/|/dcstest/|/pgtest/)'}
      - {linters: [forbidigo], text: '(?i)(sigkills on cancel|exit only)', path: '(_test\.go$|/pgtest/)'}
      - {linters: [errcheck], text: '\.Close. is not checked', path: '(_test\.go$|^test/|/sim/|/dcstest/|/pgtest/)'}

formatters:
  enable: [gofumpt, goimports]
  settings:
    gofumpt:
      extra:
        group-params: true
        clothe-returns: true
    goimports:
      local-prefixes: [github.com/pgha/pgha]

# Show everything at once: a hidden issue costs another run.
issues:
  uniq-by-line: false
  max-issues-per-linter: 0
  max-same-issues: 0
