# Builds and tests pgha. Run `make` for a list of targets.
#
# `make test` and `make demo` install what they need on Debian 12 or 13, or on Ubuntu, with Go.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory --no-builtin-rules
.NOTPARALLEL:

# Root's PATH often lacks Go and the sbin directories.
export PATH := $(PATH):/usr/local/go/bin:/usr/local/sbin:/usr/sbin:/sbin

# The build, the tests and the linter use the same flags, so that they share the build cache.
export GOFLAGS := -trimpath -buildvcs=false -ldflags=-w
export CGO_ENABLED := 0

# STACK=bookworm, trixie or testing runs a target with the programs of that Debian release, in a cached root (see
# tools/stack.sh). For the container targets it selects the base image instead. Targets that need several versions of
# PostgreSQL do not install them on the host.
CONTAINER_TARGETS := image-test package-test kube kube-smoke kube-figures
STACK ?= $(or $(PGHA_STACK),$(if $(filter versions upgrade-test minor-upgrade ci-current,$(MAKECMDGOALS)),testing))
ROOT_GOALS := $(filter-out $(CONTAINER_TARGETS) help,$(MAKECMDGOALS))

ifneq ($(and $(ROOT_GOALS),$(filter-out $(PGHA_STACK),$(STACK))),)

.PHONY: $(MAKECMDGOALS)
$(MAKECMDGOALS):
	@$(if $(filter $@,$(ROOT_GOALS)),tools/stack.sh $(STACK) make,$(MAKE)) $@

else

VERSION := $(shell tools/version.sh)
COMMANDS := pgha-agent pghactl

LINT := go tool -modfile=tools/go.mod golangci-lint
STAGE := tools/stage.sh

# The race detector recompiles every dependency, so by default it covers only the packages with the most concurrency.
# For all packages: make race RACE_PKGS=./...
RACE_PKGS ?= ./internal/election ./internal/agent/... ./internal/member ./internal/restapi/... ./internal/feature \
	./internal/config/... ./internal/dcs ./internal/dcs/memory/...
# The unit tests of these packages take minutes, mostly with real servers. `make ci` runs them and `make test` does not.
# go test starts packages in the order given, so list the slowest first.
SLOW_PKGS := ./internal/postgres ./internal/dcs/etcd ./internal/fencer/daemon ./internal/dcs/etcdserver \
	./internal/backup/repo ./test/model ./test/cluster
SIM_PKGS := ./test/sim/...
UNIT_PKGS := ./cmd/... ./deploy/... ./internal/... $(filter-out ./test/sim ./test/browser ./test/image ./test/packaging,$(sort $(patsubst %/,./%,$(dir $(wildcard test/*/*_test.go)))))
# Tests with real servers use /dev/shm if it is large enough, because each base backup syncs its whole file system.
IN_MEMORY := free=$$(df --output=avail /dev/shm 2>/dev/null | tail -1); \
	if [ "$${free:-0}" -gt 8000000 ]; then export TMPDIR=/dev/shm; fi;

# make sim SEEDS=1000 runs that many new seeds, and make sim SEED=8123 replays one. LONG_RUNS is the number of additional
# runs that simulate about half a day. Each costs as much as a hundred seeds, so the default is one per hundred seeds.
SEEDS ?= 1000
LONG_RUNS ?= $(shell echo $$((($(SEEDS) + 99) / 100)))
SEED ?=
# The first new seed is derived from the committed sources, so each change tests new seeds and a run is reproducible.
# Without git, or with an empty FIRST, it is random.
FIRST ?= $(shell h=$$(git rev-parse --short=12 HEAD:internal 2>/dev/null) && echo $$((0x$$h >> 4)))
FUZZTIME ?= 30s
STATES ?= 1000000
# Integration tests are split into three sets: main.txt for `make test`, long.txt for `make integration-all` only, and
# the rest for `make ci`.
test-list = $(shell grep -o '^Test[A-Za-z0-9_]*' test/integration/$(1).txt | paste -sd '|')
MAIN := $(call test-list,main)
LONG := $(call test-list,long)
# PG=19 selects a major version of PostgreSQL. The default is that of the system or the STACK.
PG ?=
ifneq ($(and $(ROOT_GOALS),$(PG)$(PGHA_STACK)),)
export PGHA_PG_BIN := $(or $(shell tools/postgres.sh --install $(PG)),$(error could not provide PostgreSQL $(PG)))
endif
export STACK PG
BENCH_ARGS ?=
# make chaos MINUTES=30 MODE=quorum SEED=7 injects random faults into a real cluster.
MINUTES ?= 10
MODE ?= quorum
STORE ?= etcd
CHAOS_ARGS ?=
DEMO_ARGS ?=
TEST_ARGS ?=

.PHONY: help
help: ## Show this help
	@echo 'pgha $(VERSION): targets'
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sort | \
		awk -F ':.*## ' '{printf "  %-16s %s\n", $$1, $$2}'
	@echo 'Variables: PG=$(PG) SEEDS=$(SEEDS) LONG_RUNS=$(LONG_RUNS) SEED= FUZZTIME=$(FUZZTIME) MINUTES=$(MINUTES) MODE=$(MODE) BENCH_ARGS= DEMO_ARGS= TEST_ARGS='

.PHONY: deps
deps: ## Install the missing system packages (Debian 12, as root)
	@tools/deps.sh

.PHONY: build
build: ## Build bin/pgha-agent and bin/pghactl
	@$(STAGE) build go build -ldflags '-s -w -X github.com/pgha/pgha/internal/buildinfo.version=$(VERSION)' \
		-o bin/ $(addprefix ./cmd/,$(COMMANDS))

# pgha-dump is a separate module, and not part of `make build`, because its cloud SDKs take minutes to compile. The tag
# leaves out the service mesh support of Google's SDK.
DUMP_MODULE := -C cmd/pgha-dump -tags disable_grpc_modules

.PHONY: build-dump
build-dump: ## Build bin/pgha-dump, which logical dumps need
	@$(STAGE) build-dump go build $(DUMP_MODULE) \
		-ldflags '-s -w -X github.com/pgha/pgha/internal/buildinfo.version=$(VERSION)' -o $(CURDIR)/bin/ .

.PHONY: dumps
dumps: build-dump ## Test logical dumps with emulators of S3, Google Cloud Storage and Azure (as root; needs npm)
	@tools/deps.sh dumps >/dev/null
	@azurite=$$(tools/azurite.sh); PATH=$$azurite:$$PATH $(STAGE) dumps go test $(DUMP_MODULE) -count=1 -timeout 20m .

# Run this on an idle machine.
.PHONY: bench-dump
bench-dump: deps build-dump ## Compare a logical dump with pg_dump | gzip, and measure its memory at two sizes
	@$(STAGE) bench-dump go test $(DUMP_MODULE) -run '^$$' -bench . -benchtime 3x -timeout 30m .

.PHONY: test
test: deps build unit-and-sim integration-main ## Build, then run the fast unit tests, a short simulation and the main scenarios (as root)

# The unit tests often wait for servers, so the simulation runs concurrently at the lowest priority.
.PHONY: unit-and-sim
unit-and-sim:
	@log=$$(mktemp); trap 'rm -f "$$log"' EXIT; nice -n 19 $(MAKE) sim SEEDS=100 LONG_RUNS=0 TEST_ARGS='-run "TestFreshSeeds|TestScenarios"' >"$$log" 2>&1 & \
	status=0; $(MAKE) unit-fast || status=$$?; wait $$! || status=$$?; cat "$$log"; exit $$status

.PHONY: ci
ci: unit-slow tidy-check check-gen lint lint-workflows docs race sim chart monitoring notifications ui-test stores kube-smoke integration-rest ## Run the checks that CI adds to make test (as root)

.PHONY: tidy
tidy: ## Update go.mod and go.sum
	@go mod tidy
	@go -C cmd/pgha-dump mod tidy
	@go -C deploy/grafana mod tidy
	@go -C test/browser mod tidy

.PHONY: tidy-check
tidy-check: ## Fail if go.mod or go.sum is not tidy
	@$(STAGE) tidy-check go mod tidy -diff
	@$(STAGE) tidy-check-dump go -C cmd/pgha-dump mod tidy -diff

.PHONY: fmt
fmt: ## Format all Go code
	@$(LINT) fmt

.PHONY: fmt-check
fmt-check: ## Fail if Go code is not formatted
	@$(STAGE) fmt-check $(LINT) fmt --diff

.PHONY: fix
fix: ## Apply the linter's automatic fixes
	@$(LINT) run --fix ./...

.PHONY: vet
vet: ## Run go vet on everything, integration tests included
	@$(STAGE) vet go vet -tags 'integration interop image backups monitoring notifications upgrades stores' ./...

.PHONY: lint
lint: ## Run golangci-lint at the version pinned in tools/go.mod, including the format check
	@$(STAGE) lint $(LINT) run ./...

# `make lint` runs vet. In go test, it would also analyze every dependency when the build cache is empty.
UNIT = $(IN_MEMORY) $(STAGE) $@ go test -vet=off -p 4 -parallel 3 -timeout 8m $(TEST_ARGS)

.PHONY: unit
unit: ## Run all unit tests
	@$(UNIT) $(SLOW_PKGS) $(UNIT_PKGS)

.PHONY: unit-fast
unit-fast:
	@$(UNIT) $(filter-out $(SLOW_PKGS),$(patsubst $(shell go list -m)/%,./%,$(shell go list -e $(UNIT_PKGS))))

.PHONY: unit-slow
unit-slow:
	@$(UNIT) $(SLOW_PKGS)

# deploy/helm is a separate module, so that the Kubernetes API types do not become dependencies of pgha.
.PHONY: chart
chart: ## Lint and render the Helm chart with helm, and validate the manifests and configuration files
	@tools/deps.sh >/dev/null
	@helm=$$(tools/kube-tools.sh helm); PATH=$${helm%/*}:$$PATH $(STAGE) chart go test -C deploy/helm $(TEST_ARGS) .

.PHONY: race
race: ## Run the tests of RACE_PKGS with the race detector
	@CGO_ENABLED=1 $(STAGE) race go test -race -timeout 20m $(TEST_ARGS) $(RACE_PKGS)

.PHONY: sim
sim: ## Simulate whole clusters: the seed corpus, SEEDS new seeds and LONG_RUNS long runs, or one SEED
	@PGHA_SIM_SEEDS='$(SEEDS)' PGHA_SIM_LONG_RUNS='$(LONG_RUNS)' PGHA_SIM_SEED='$(SEED)' PGHA_SIM_FIRST='$(FIRST)' \
		$(STAGE) sim go test -vet=off -v -count=1 -timeout 24h $(TEST_ARGS) $(SIM_PKGS) | \
		grep --line-buffered -Ev '^(=== (RUN|PAUSE|CONT|NAME)| *--- PASS|    [a-z]*_test\.go:[0-9]+: seed [0-9]+: [IL][-0-9])'

.PHONY: check-model
check-model: ## Run the model checker, with up to STATES states per configuration
	@PGHA_MODEL_STATES='$(STATES)' $(STAGE) check-model go test -v -count=1 -timeout 24h $(TEST_ARGS) ./test/model

# Test clusters mostly wait, so more of them run at once than there are CPUs. The chaos tests run alone (-p 1), because
# their clients keep up their load on a slow machine.
INTEGRATION = $(IN_MEMORY) $(STAGE) --last $@ go test -vet=off -tags integration -count=1 -p 1 -parallel 5 -timeout 40m
INTEGRATION_PKGS := ./test/chaos ./test/integration

.PHONY: integration-main
integration-main: build
	@$(INTEGRATION) -run '^($(MAIN))$$' $(TEST_ARGS) ./test/integration

.PHONY: integration-rest
integration-rest: build
	@$(INTEGRATION) -skip '^($(MAIN)|$(LONG))$$' $(TEST_ARGS) $(INTEGRATION_PKGS)

.PHONY: integration
integration: build ## Run the tests against real PostgreSQL, etcd and HAProxy, except the long ones (as root)
	@$(INTEGRATION) -skip '^($(LONG))$$' $(TEST_ARGS) $(INTEGRATION_PKGS)

.PHONY: integration-all
integration-all: build ## Run all integration tests (as root)
	@$(INTEGRATION) $(TEST_ARGS) $(INTEGRATION_PKGS)

# make interop PATRONI_REPO=/src/patroni uses that clone instead of Debian's Patroni.
PATRONI_REPO ?=
.PHONY: interop
interop: build ## Test mixed clusters and migration with Patroni, and backups with Barman and pgBackRest (as root)
	@tools/deps.sh interop
	@PATRONI_REPO='$(PATRONI_REPO)' $(STAGE) --last interop go test -tags 'integration interop' -count=1 -timeout 40m -run '^Test(Patroni|Barman|PgBackRest)_' -v $(TEST_ARGS) ./test/integration

.PHONY: backups
backups: build dumps ## Test backups, restores and dumps with real repositories; needs npm, and micromamba or weed (as root)
	@tools/deps.sh
	@weed=$$(tools/seaweedfs.sh); $(IN_MEMORY) PGHA_WEED=$$weed $(STAGE) --last backups \
		go test -tags 'integration backups' -count=1 -parallel 3 -timeout 60m -run '^TestBackup_' $(TEST_ARGS) ./test/integration

# Provides the servers of the consensus stores other than etcd.
OTHER_STORES = tools/deps.sh zookeeper >/dev/null; api=$$(tools/kube-tools.sh kube-apiserver); export PATH=$$PATH:$${api%/*};

.PHONY: stores
stores: build ## Test ZooKeeper and the Kubernetes API as consensus stores; needs micromamba or kube-apiserver (as root)
	@$(OTHER_STORES) $(IN_MEMORY) $(STAGE) stores go test -tags stores -count=1 -timeout 20m $(TEST_ARGS) ./test/stores

# Run this on an idle machine.
.PHONY: bench-stores
bench-stores: build ## Compare outages and idle cost on etcd, the Kubernetes API and ZooKeeper (as root)
	@$(OTHER_STORES) go run ./test/bench -compare-stores $(BENCH_ARGS)

# The scenarios that must pass on every consensus store.
STORE_SCENARIOS := $(call test-list,stores)

.PHONY: store-scenarios
store-scenarios: build ## Run the kill, freeze, partition and switchover scenarios on STORE zookeeper or kubernetes (as root)
	@[ '$(STORE)' != etcd ] || { echo 'set STORE=kubernetes or STORE=zookeeper; make integration uses etcd' >&2; exit 2; }
	@$(OTHER_STORES) export PGHA_TEST_STORE=$(STORE); $(INTEGRATION) -parallel 3 -run '^($(STORE_SCENARIOS))$$' $(TEST_ARGS) ./test/integration
	@$(OTHER_STORES) $(INTEGRATION) -tags 'integration interop stores' -run '^TestStores_/$(STORE)' $(TEST_ARGS) ./test/integration

.PHONY: monitoring
monitoring: build ## Test the alerts and dashboards with promtool, and with a real Prometheus and Alertmanager (as root)
	@tools/deps.sh monitoring >/dev/null
	@$(STAGE) alerts promtool test rules deploy/prometheus/*_test.yml
	@$(STAGE) dashboards go test -C deploy/grafana .
	@$(IN_MEMORY) $(STAGE) monitoring go test -tags 'integration monitoring' -count=1 -timeout 15m -run '^TestMonitoring_' $(TEST_ARGS) ./test/integration

.PHONY: bench-archive
bench-archive: deps build ## Compare a failover with a hung backup repository to one without archiving (as root)
	@go test -tags 'integration backups bench' -count=1 -timeout 60m -run '^TestBench_HungRepository' -v $(TEST_ARGS) ./test/integration

.PHONY: bench-routing
bench-routing: deps build ## Measure the delay that HAProxy adds to a role change, with the shipped and with polling checks (as root)
	@go test -tags 'integration bench' -count=1 -timeout 10m -run '^TestBench_Routing' -v $(TEST_ARGS) ./test/integration

.PHONY: versions
versions: build ## Test failover with each PostgreSQL version from 14 to 18 (as root)
	@tools/deps.sh
	@tools/postgres.sh --install 14 15 16 17 18 19 >/dev/null
	@$(IN_MEMORY) PGHA_VERSIONS=/usr/lib/postgresql $(STAGE) --last versions \
		go test -tags 'integration interop' -count=1 -timeout 40m -run '^TestVersions_' -v $(TEST_ARGS) ./test/integration

.PHONY: minor-upgrade
minor-upgrade: deps build ## Test a rolling upgrade from PostgreSQL 17.9 to 17.10 under load; needs micromamba (as root)
	@bins=$$(tools/postgres.sh --install 17.9 17.10); $(IN_MEMORY) PGHA_MINORS="$${bins//\/bin/}" $(STAGE) --last minor-upgrade \
		go test -tags 'integration interop' -count=1 -timeout 15m -run '^TestMinorUpgrade_' -v $(TEST_ARGS) ./test/integration

.PHONY: upgrade-test
upgrade-test: build ## Upgrade from PostgreSQL 15 to 18, interrupted at every step; needs micromamba (as root)
	@tools/deps.sh upgrade
	@tools/postgres.sh --install 14 15 18 19 >/dev/null
	@$(IN_MEMORY) PGHA_VERSIONS=/usr/lib/postgresql $(STAGE) --last upgrade-test \
		go test -tags 'integration upgrades' -count=1 -parallel 2 -timeout 40m -run '^TestMajorUpgrade_' -v $(TEST_ARGS) ./test/integration

# make bench-upgrade UPGRADE_MB=100 UPGRADE_TABLES=50 uses less data than the default of 1 GB in 1,000 tables.
.PHONY: bench-upgrade
bench-upgrade: build ## Measure the write outage of a major upgrade through the pooler; needs micromamba (as root)
	@tools/deps.sh
	@tools/postgres.sh --install 15 18 >/dev/null
	@PGHA_VERSIONS=/usr/lib/postgresql UPGRADE_MB=$(UPGRADE_MB) UPGRADE_TABLES=$(UPGRADE_TABLES) \
		go test -tags 'integration upgrades bench' -count=1 -timeout 20m -run '^TestBench_MajorUpgrade' -v $(TEST_ARGS) ./test/integration

# make acceptance PATRONI_REPO=DIR FEATURES='recovery standby_cluster' JOBS=2
.PHONY: acceptance
acceptance: build ## Run Patroni's acceptance tests from the clone at PATRONI_REPO against pgha (as root)
	@tools/deps.sh acceptance
	@PATRONI_REPO='$(PATRONI_REPO)' FEATURES='$(FEATURES)' JOBS='$(JOBS)' SLOW='$(SLOW)' $(STAGE) --last acceptance test/acceptance/run

.PHONY: image-test
image-test: build ## Build the container image with podman; run it alone, as a cluster and with the compose file (as root)
	@tools/deps.sh image
	@$(STAGE) image tools/image.sh
	@eval "$$(tools/image.sh env)"; \
	$(STAGE) --last image-test go test -tags image -count=1 -parallel 4 -timeout 30m -v $(TEST_ARGS) ./test/image

# These targets start a Kubernetes cluster on this machine (tools/kube.sh), run tests on it and remove it.
KUBE_TEST = go test -C deploy/helm -tags kube -exec '$(CURDIR)/tools/kube.sh run' -count=1 -v

.PHONY: kube-image
kube-image:
	@tools/deps.sh kube
	@$(STAGE) image tools/image.sh

# More than two releases at a time saturate two cores, and HAProxy's health checks then time out.
.PHONY: kube
kube: kube-image ## Install, upgrade and break the Helm chart on a real Kubernetes with NetworkPolicies enforced (as root)
	@tools/deps.sh monitoring >/dev/null
	@$(STAGE) image-major tools/image.sh major
	@$(STAGE) --last kube $(KUBE_TEST) -parallel 2 -timeout 90m -run '^TestKube' $(TEST_ARGS) .

# The image is built without pgha-dump, which this test does not use.
.PHONY: kube-smoke
kube-smoke: export WITH_DUMP := no
kube-smoke: kube-image ## Install the Helm chart on a real Kubernetes and fail over once, without NetworkPolicies (as root)
	@PGHA_KUBE_POLICIES=no $(STAGE) --last kube-smoke $(KUBE_TEST) -timeout 20m -run '^TestSmoke$$' $(TEST_ARGS) .

# Run this on an idle machine.
RUNS ?= 5
.PHONY: kube-figures
kube-figures: kube-image ## Measure the outage that clients see for each fault on Kubernetes, RUNS times (as root)
	@PGHA_RUNS='$(RUNS)' $(STAGE) --last kube-figures $(KUBE_TEST) -timeout 4h -run 'Figures|CPULimit' $(TEST_ARGS) .

# test/browser is a separate module, so that chromedp does not become a dependency of pgha.
BROWSER_TEST = go test -C test/browser -count=1 -timeout 15m

.PHONY: ui-test
ui-test: build ## Test the web UI in Chromium against a real cluster, and check its accessibility (as root)
	@tools/deps.sh ui
	@axe=$$(tools/axe.sh); $(IN_MEMORY) PGHA_AXE=$$axe PGHA_BIN=$(CURDIR)/bin $(STAGE) --last ui-test $(BROWSER_TEST) $(TEST_ARGS) .

# Run this on an idle machine.
.PHONY: bench-ui
bench-ui: build ## Measure the web UI: page size, delay of a role change, effect on health checks and on etcd
	@tools/deps.sh ui >/dev/null
	@PGHA_BIN=$(CURDIR)/bin $(BROWSER_TEST) -tags bench -run '^TestBench' -v . $(BENCH_ARGS)

.PHONY: screenshots
screenshots: build ## Take the screenshots of the web UI in docs/images from a real cluster
	@tools/deps.sh ui >/dev/null
	@PGHA_BIN=$(CURDIR)/bin $(BROWSER_TEST) -tags screenshots -run '^TestScreenshots$$' .

.PHONY: chaos
chaos: deps build ## Inject random faults into a real cluster for MINUTES, in MODE async, sync or quorum, on STORE
	@$(if $(filter-out etcd,$(STORE)),$(OTHER_STORES)) $(STAGE) --last chaos go run ./test/chaos -minutes $(MINUTES) -mode $(MODE) -store $(STORE) $(if $(SEED),-seed $(SEED)) $(CHAOS_ARGS)

.PHONY: bench
bench: build ## Compare outages and idle cost with Patroni, and update docs/performance.md and the README (as root)
	@tools/deps.sh interop >/dev/null
	@$(STAGE) --last bench go run ./test/bench $(BENCH_ARGS)

.PHONY: bench-fleet
bench-fleet: deps build ## Run up to 3,000 clusters on one etcd, and update docs/performance.md
	@$(STAGE) --last bench-fleet go run ./test/fleet $(BENCH_ARGS)

.PHONY: bench-syncfs
bench-syncfs: deps ## Measure a crash restart on a file system that another program has written to (as root)
	@$(STAGE) --last bench-syncfs tools/bench-syncfs.sh $(BENCH_ARGS)

.PHONY: bench-tls
bench-tls: deps build ## Compare switchover and quorum failover with and without TLS (as root)
	@$(STAGE) --last bench-tls go run ./test/bench -compare-tls $(BENCH_ARGS)

.PHONY: demo
demo: deps build ## Start a cluster, kill its primary, and show what a client sees
	@go run ./test/demo $(DEMO_ARGS)

.PHONY: demo-restore
demo-restore: deps build ## Start a cluster, drop a table, and bring it back while a client keeps writing
	@go run ./test/demo --restore $(DEMO_ARGS)

.PHONY: bench-role-change
bench-role-change: deps build ## Compare the recorded phases of role changes with the outage that a client sees (as root)
	@go test -tags 'integration bench' -count=1 -timeout 10m -run '^TestBench_RoleChange' -v $(TEST_ARGS) ./test/integration

# The data must be on a disk, so this target does not use /dev/shm. Each unit of SCALE is 15 MB.
SCALE ?= 40
.PHONY: bench-prewarm
bench-prewarm: deps build ## Measure how soon pgbench is back at 90% after a switchover, with and without pgha.prewarm (as root)
	@PGHA_SCALE=$(SCALE) go test -tags 'integration bench' -count=1 -timeout 30m -run '^TestBench_Prewarm' -v $(TEST_ARGS) ./test/integration

.PHONY: bench-restore
bench-restore: deps build ## Compare a restore with a switchover and with pgBackRest alone (as root)
	@go test -tags 'integration backups bench' -count=1 -timeout 60m -run '^TestBench_Restore' -v $(TEST_ARGS) ./test/integration

.PHONY: notifications
notifications: build ## Test pgha.notify with a real ntfy server and Alertmanager; needs micromamba or ntfy (as root)
	@tools/deps.sh notifications >/dev/null
	@ntfy=$$(tools/ntfy.sh); $(IN_MEMORY) PGHA_NTFY=$$ntfy $(STAGE) notifications \
		go test -tags 'integration notifications' -count=1 -timeout 15m -run '^TestNotifications_' $(TEST_ARGS) ./test/integration

.PHONY: pooler-test
pooler-test: deps build ## Run 50 switchovers under pgbench through two PgBouncers, and print the added latency (as root)
	@go test -tags integration -count=1 -timeout 20m -run '^TestPooler_FiftySwitchovers$$' -v $(TEST_ARGS) ./test/integration

.PHONY: bench-doctor
bench-doctor: deps build ## Measure pghactl doctor, on a healthy cluster and with a frozen member (as root)
	@go test -tags 'integration bench' -count=1 -timeout 10m -run '^TestBench_Doctor' -v $(TEST_ARGS) ./test/integration

.PHONY: gen
gen: ## Regenerate the generated references and man pages
	@$(STAGE) gen go generate ./...
	@$(STAGE) gen-dashboards go run -C deploy/grafana .
	@cp deploy/prometheus/alerts.yml deploy/grafana/dashboards/*.json deploy/helm/pgha/monitoring

.PHONY: check-gen
check-gen: ## Fail if a generated file differs from what the code generates
	@$(STAGE) check-gen tools/check-gen.sh

.PHONY: docs
docs: ## Build the documentation site in dist/site; fail on broken links
	@tools/deps.sh docs >/dev/null
	@$(STAGE) docs mkdocs build --strict
	@$(STAGE) docs-links go test ./internal -run '^TestDocs_'

.PHONY: fuzz
fuzz: ## Run every fuzzer for FUZZTIME
	@$(STAGE) fuzz tools/fuzz.sh $(FUZZTIME)

.PHONY: clean
clean: ## Remove build output
	rm -rf bin dist

# Releases and hosted CI. The tools are pinned in two modules, because nFPM and actionlint need different YAML versions.
ARCHES ?= amd64 arm64
ci-tool = "$$(go -C tools/ci tool -n $(1))"

.PHONY: dist
dist: ## Build packages, archives, SBOMs and checksums for ARCHES in dist/
	@VERSION='$(VERSION)' ARCHES='$(ARCHES)' $(STAGE) dist tools/dist.sh

.PHONY: package-test
package-test: ## Follow the quick start with the .deb on three systemd containers; upgrade, fail over and purge (as root)
	@tools/deps.sh image
	@$(STAGE) host-image tools/image.sh host
	@export ARCHES=$$(go env GOHOSTARCH) FORMATS=deb; \
	VERSION=0.0.1 $(STAGE) old-package tools/dist.sh dist/package-test/old; \
	VERSION=0.0.2 $(STAGE) new-package tools/dist.sh dist/package-test/new
	@eval "$$(tools/image.sh env)"; \
	$(STAGE) --last package-test go test -tags image -count=1 -timeout 30m -v $(TEST_ARGS) ./test/packaging

.PHONY: lint-workflows
lint-workflows: ## Check the GitHub workflows with actionlint
	@$(STAGE) lint-workflows $(call ci-tool,actionlint) .github/workflows/*.yml

.PHONY: vulncheck
vulncheck: ## Check the programs against the Go vulnerability database (needs network access)
	@$(STAGE) vulncheck $(call ci-tool,govulncheck) ./cmd/...
	@$(STAGE) vulncheck-dump $(call ci-tool,govulncheck) $(DUMP_MODULE) .

endif # STACK
