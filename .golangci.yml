version: "2"

run:
  timeout: 20m
  concurrency: 2
  build-tags: [integration, interop, image, backups, cdc, monitoring, notifications, upgrades, stores, gotestsum]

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
        # The decision core is pure, so it must not import context, sync, os, net or log.
        election-pure:
          list-mode: strict
          files: ["**/internal/election/*.go", "**/internal/base/pgstate/*.go", "**/internal/base/scaled/*.go", "!$test"]
          allow: [cmp, errors, fmt, maps, math, math/bits, slices, sort, strconv, strings, time,
            github.com/pgha/pgha/internal/base/pgstate, github.com/pgha/pgha/internal/base/scaled]
        lease-pure:
          list-mode: strict
          files: ["**/internal/election/lease/*.go", "!$test"]
          allow: [cmp, errors, slices, strings, time, github.com/pgha/pgha/internal/election$,
            github.com/pgha/pgha/internal/base/pgstate]
        # A member performs all I/O through interfaces, so that the simulator can run it.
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
            - github.com/pgha/pgha/internal/base/errhint
            - github.com/pgha/pgha/internal/base/pgstate
            - github.com/pgha/pgha/internal/base/scaled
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
        # The layers, from the lowest. Each lists what it may import from pgha; feature$ is the interface and not a feature.
        base:
          list-mode: lax
          files: ["**/internal/base/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
        config:
          list-mode: lax
          files: ["**/internal/config/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/config
            - github.com/pgha/pgha/internal/profile
        profile: # every layer may import it, so it imports nothing of pgha
          list-mode: strict
          files: ["**/internal/profile/**", "!$test"]
          allow: [crypto, encoding/hex, slices, strings]
        dcs:
          list-mode: lax
          files: ["**/internal/dcs/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/election
            - github.com/pgha/pgha/internal/dcs
        postgres:
          list-mode: lax
          files: ["**/internal/postgres/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/postgres
        api:
          list-mode: lax
          files: ["**/internal/api/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/election
            - github.com/pgha/pgha/internal/api
        restapi:
          list-mode: lax
          files: ["**/internal/restapi/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/election
            - github.com/pgha/pgha/internal/api
        admin:
          list-mode: lax
          files: ["**/internal/admin/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/, desc: "see the layers in docs/development/code-map.md"}]
          allow:
            - github.com/pgha/pgha/internal/base
            - github.com/pgha/pgha/internal/election
            - github.com/pgha/pgha/internal/dcs$
            - github.com/pgha/pgha/internal/dcs/storehistory
            - github.com/pgha/pgha/internal/dcs/storekey
            - github.com/pgha/pgha/internal/api
            - github.com/pgha/pgha/internal/config
            - github.com/pgha/pgha/internal/admin
            - github.com/pgha/pgha/internal/feature$
        agent:
          list-mode: lax
          files: ["**/internal/agent/**", "!$test"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/feature/, desc: "the agent runs features through package feature"}
            - {pkg: github.com/pgha/pgha/internal/command, desc: "the commands import the agent"}
            - {pkg: github.com/pgha/pgha/internal/dcs/, desc: "use the dcs.Store interface"}
          allow: # they define files and keys, and are no stores
            - github.com/pgha/pgha/internal/dcs/storehistory
            - github.com/pgha/pgha/internal/dcs/storekey
        feature:
          list-mode: lax
          files: ["**/internal/feature/**", "!$test"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/agent, desc: "use feature.Env, and register the feature in agentcmd"}
            - {pkg: github.com/pgha/pgha/internal/member, desc: "features read the member's state through feature.Member"}
            - {pkg: github.com/pgha/pgha/internal/command, desc: "the commands import the features"}
        # Features do not import each other. One with subpackages has a rule of its own that allows those.
        features-apart:
          list-mode: lax
          files: ["**/internal/feature/**", "!**/internal/feature/backup/**", "!**/internal/feature/kube/**",
            "!**/internal/feature/majorupgrade/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/internal/feature/, desc: "let agentcmd pass it, or move it below the features"}]
        feature-backup:
          list-mode: lax
          files: ["**/internal/feature/backup/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/internal/feature/, desc: "let agentcmd pass it, or move it below the features"}]
          allow: [github.com/pgha/pgha/internal/feature/backup]
        feature-kube:
          list-mode: lax
          files: ["**/internal/feature/kube/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/internal/feature/, desc: "let agentcmd pass it, or move it below the features"}]
          allow: [github.com/pgha/pgha/internal/feature/kube]
        feature-majorupgrade:
          list-mode: lax
          files: ["**/internal/feature/majorupgrade/**", "!$test"]
          deny: [{pkg: github.com/pgha/pgha/internal/feature/, desc: "let agentcmd pass it, or move it below the features"}]
          allow: [github.com/pgha/pgha/internal/feature/majorupgrade]
        hostfile: # it performs no I/O
          list-mode: lax
          files: ["**/internal/hostfile/**", "!$test"]
          deny:
            - {pkg: os, desc: "read and write the files in internal/command/hostdir"}
            - {pkg: github.com/pgha/pgha/internal/feature, desc: "features import hostfile"}
            - {pkg: github.com/pgha/pgha/internal/command, desc: "the commands import hostfile"}
        # This code runs as root on behalf of postgres, so it must stay small. It starts no program and makes no request.
        root-helper:
          list-mode: strict
          files: ["**/internal/command/roothelper/**", "**/internal/command/hostdir/**", "!$test"]
          allow: [bytes, encoding/json, errors, fmt, io, maps, os$, os/user, path/filepath, slices, strconv, syscall,
            github.com/rogpeppe/go-internal/diff,
            github.com/pgha/pgha/internal/base,
            github.com/pgha/pgha/internal/command/hostdir,
            github.com/pgha/pgha/internal/config,
            github.com/pgha/pgha/internal/feature/pooler$,
            github.com/pgha/pgha/internal/feature/tokenrotation,
            github.com/pgha/pgha/internal/hostfile,
            github.com/pgha/pgha/internal/migrate,
            github.com/pgha/pgha/internal/postgres/proc]
        rest-server:
          list-mode: lax
          files: ["**/internal/**", "!**/internal/agent/**", "!**/internal/command/agentcmd/**", "!$test"]
          deny:
            - {pkg: github.com/pgha/pgha/internal/restapi, desc: "only the agent runs the server; use internal/api"}
        etcd-in-one-place:
          list-mode: lax
          files: ["**/*.go", "!**/internal/dcs/etcd/**", "!**/internal/dcs/etcdserver/*.go", "!**/test/**", "!$test"]
          deny:
            - {pkg: go.etcd.io/etcd, desc: "only internal/dcs/etcd and etcdserver may import etcd"}
        one-yaml:
          list-mode: lax
          files: ["**/*.go"]
          deny:
            - {pkg: gopkg.in/yaml, desc: "use go.yaml.in/yaml/v3"}
            - {pkg: io/ioutil, desc: "use io and os"}
    errcheck:
      # A failed write to the terminal cannot be reported anywhere.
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
        - {pattern: '^exec\.CommandContext$', msg: "SIGKILLs on cancel: run programs through internal/postgres, and start servers through the fencer"}
        - {pattern: '^zap\.(L|S|ReplaceGlobals)$', msg: "pass a *zap.Logger"}
        - {pattern: '^prometheus\.(MustRegister|DefaultRegisterer)$', msg: "pass a Registerer"}
    gocognit:
      min-complexity: 25
    gosec:
      excludes:
        # The next three are harmless because no process stays root: see agentcmd/privileges.go.
        - G204 # pgha runs programs named in the configuration
        - G304 # pgha opens files named in the configuration
        - G703 # pgha builds paths from the configuration
        - G103 # pidfd, ppoll and shared memory need unsafe; the fencer's tests cover each use
        - G301 # directories inherit the mode of the data directory
        - G702 # re-executing the current binary is not command injection
        - G115 # conversions of WAL positions and PIDs are intentional, and their types document the range
    govet:
      enable: [nilness, unusedwrite]
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      # Disable the purely stylistic checks, such as De Morgan's laws, embedded selectors and comment form.
      checks: [all, -QF1001, -QF1008, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022]
    thelper:
      # Functions in test tables are test cases, not helpers.
      test: {begin: false}
      benchmark: {begin: false}
      tb: {begin: false, name: false}
  exclusions:
    generated: lax
    rules:
      # A rule may ignore its View, and callbacks keep their parameter names for readability.
      - {linters: [revive], text: unused-parameter}
      # The harness exports its steps only to the sibling packages.
      - {linters: [revive], text: '^exported: ', path: '^test/integration/harness/'}
      # Cross-site scripting: outside the web UI, responses are JSON, or text that browsers do not render as HTML.
      - {linters: [gosec], text: G705, path-except: '^internal/feature/ui/'}
      # A configuration problem is primarily a value, although it implements error.
      - {linters: [errname], path: '^internal/config/problem\.go$'}
      - {linters: [forbidigo], text: wall clock, path-except: '^(internal/(election|member|base/pgstate)|test/(sim|model))/'}
      - {linters: [forbidigo], text: wall clock, path: '^internal/member/.*_test\.go$'} # synctest's fake clock
      - {linters: [forbidigo], text: exit only, path: '^(cmd|test)/([^/]+/)?main\.go$'}
      # These packages manage child processes directly, where noctx would require CommandContext.
      - {linters: [forbidigo, noctx], text: '(?i)(sigkills on cancel|os/exec)', path: '^(internal/postgres|internal/fencer|test)/'}
      - {linters: [gosec, noctx, gocognit, unparam, containedctx, gochecksumtype, durationcheck, exhaustive, usetesting], path: '(_test\.go$|^test/|/dcstest/|/pgtest/)'}
      - {linters: [forbidigo], text: '(?i)(sigkills on cancel|exit only)', path: '(_test\.go$|/pgtest/|/dumptest/|/harness/)'}
      - {linters: [errcheck], text: '\.Close. is not checked', path: '(_test\.go$|^test/|/dcstest/|/pgtest/)'}

formatters:
  enable: [gofumpt, goimports]
  settings:
    gofumpt:
      extra:
        group-params: true
        clothe-returns: true
    goimports:
      local-prefixes: [github.com/pgha/pgha]

# Report all issues, so that a single run is enough.
issues:
  uniq-by-line: false
  max-issues-per-linter: 0
  max-same-issues: 0
