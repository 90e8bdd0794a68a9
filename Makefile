# pgha: build, test and show. `make` alone prints what there is.
#
# `make test` and `make demo` do all set-up themselves and need nothing but a Debian 12 with Go.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory --no-builtin-rules
.NOTPARALLEL:

# Root's PATH often lacks Go's own directory and the administrators' ones.
export PATH := $(PATH):/usr/local/go/bin:/usr/local/sbin:/usr/sbin:/sbin

# One set of flags for everything, so that build, tests and linter share one build cache. Nobody debugs what runs here once.
export GOFLAGS := -trimpath -buildvcs=false -ldflags=-w
export CGO_ENABLED := 0

VERSION := $(shell tools/version.sh)
COMMANDS := pgha-agent pghactl

LINT := go tool -modfile=tools/go.mod golangci-lint
STAGE := tools/stage.sh

# The race detector costs a second compilation of every dependency, so `make test` runs it where
# goroutines meet in one process: the core, the shell around it, the API. The simulation is a stage
# of its own, and all other packages run without. For all of them: make race RACE_PKGS=./...
RACE_PKGS ?= ./internal/election ./internal/agent/... ./internal/member ./internal/restapi/... \
	./internal/config/... ./internal/dcs ./internal/dcs/memory/...
# These take the longest, and go tests packages in the order given.
LONGEST_PKGS := ./internal/postgres ./internal/fencer/daemon ./internal/dcs/etcd
SIM_PKGS := ./test/sim/...
# Tests with real servers keep their data in memory where there is enough: each fresh copy has the kernel write out
# the file system that it shares with all others.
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
# The integration tests that `make integration` skips, as a regular expression. `make integration-all` runs them.
LONG := $(shell grep -o '^Test[A-Za-z0-9_]*' test/integration/long.txt | paste -sd '|')
# make integration PG=17 has that version in place of the system's, as has each other target with servers.
PG ?=
ifneq ($(PG),)
export PGHA_PG_BIN := $(or $(shell tools/postgres.sh $(PG)),$(error no PostgreSQL $(PG)))/$(PG)/bin
endif
BENCH_ARGS ?=
# make chaos MINUTES=30 MODE=quorum SEED=7 breaks a real cluster at random for so long.
MINUTES ?= 10
MODE ?= quorum
CHAOS_ARGS ?=
DEMO_ARGS ?=
TEST_ARGS ?=

.PHONY: help
help: ## Show this help
	@echo 'pgha $(VERSION): targets'
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sort | \
		awk -F ':.*## ' '{printf "  %-14s %s\n", $$1, $$2}'
	@echo 'Variables: PG=$(PG) SEEDS=$(SEEDS) LONG_RUNS=$(LONG_RUNS) SEED= FUZZTIME=$(FUZZTIME) MINUTES=$(MINUTES) MODE=$(MODE) BENCH_ARGS= DEMO_ARGS= TEST_ARGS='

.PHONY: deps
deps: ## Install the missing system packages (Debian 12, as root)
	@tools/deps.sh

.PHONY: build
build: ## Build bin/pgha-agent and bin/pghactl
	@$(STAGE) build go build -ldflags '-s -w -X github.com/pgha/pgha/internal/buildinfo.version=$(VERSION)' \
		-o bin/ $(addprefix ./cmd/,$(COMMANDS))

# What tells most in the least time comes first. The linter is as large as all the rest together: on a fresh machine it is compiled
# beside the tests, which wait for their servers much of the time.
.PHONY: test
test: deps build linter tidy-check check-gen race unit-and-sim chart lint integration ## Everything that CI runs

# Unit tests wait for their servers half of the time, and the simulation takes what they leave of the processors.
.PHONY: unit-and-sim
unit-and-sim:
	@log=$$(mktemp); trap 'rm -f "$$log"' EXIT; nice -n 19 $(MAKE) sim >"$$log" 2>&1 & \
	status=0; $(MAKE) unit || status=$$?; wait $$! || status=$$?; cat "$$log"; exit $$status

.PHONY: linter
linter:
	@(nice -n 19 $(LINT) version >/dev/null 2>&1 &)

.PHONY: ci
ci: test ## The same as test

.PHONY: tidy
tidy: ## Write go.mod and go.sum anew
	@go mod tidy

.PHONY: tidy-check
tidy-check: ## Fail if go.mod or go.sum is not what the imports need
	@$(STAGE) tidy-check go mod tidy -diff

.PHONY: fmt
fmt: ## Format all Go code
	@$(LINT) fmt

.PHONY: fmt-check
fmt-check: ## Fail if Go code is not formatted
	@$(STAGE) fmt-check $(LINT) fmt --diff

.PHONY: fix
fix: ## Let the linter mend what it can, and format
	@$(LINT) run --fix ./...

.PHONY: vet
vet: ## Run go vet on everything, integration tests included
	@$(STAGE) vet go vet -tags 'integration interop image' ./...

.PHONY: lint
lint: ## Run golangci-lint, at the version pinned in tools/go.mod; it tells of unformatted files too
	@$(STAGE) lint $(LINT) run ./...

.PHONY: unit
unit: ## Run the unit tests of the packages that race and sim leave out
	@$(IN_MEMORY) all=$$(go list ./...); others=$$(go list $(RACE_PKGS) $(SIM_PKGS)); \
	$(STAGE) unit go test -p 4 -parallel 3 -timeout 8m $(TEST_ARGS) $(LONGEST_PKGS) $$(comm -23 <(sort <<<"$$all") <(sort <<<"$$others"))

# deploy/helm is a separate module, so that the Kubernetes API types do not become dependencies of pgha.
.PHONY: chart
chart: ## Lint and render the Helm chart with helm, and validate the manifests and configuration files
	@tools/deps.sh >/dev/null
	@helm=$$(tools/kube-tools.sh helm); PATH=$${helm%/*}:$$PATH $(STAGE) chart go test -C deploy/helm $(TEST_ARGS) .

.PHONY: race
race: ## Run the tests of the core and the shell with the race detector
	@CGO_ENABLED=1 $(STAGE) race go test -race -timeout 8m $(TEST_ARGS) $(RACE_PKGS)

.PHONY: sim
sim: ## Simulate whole clusters: the seed corpus, SEEDS new seeds and LONG_RUNS long runs, or one SEED
	@PGHA_SIM_SEEDS='$(SEEDS)' PGHA_SIM_LONG_RUNS='$(LONG_RUNS)' PGHA_SIM_SEED='$(SEED)' PGHA_SIM_FIRST='$(FIRST)' \
		$(STAGE) sim go test -v -count=1 -timeout 24h $(TEST_ARGS) $(SIM_PKGS) | \
		grep --line-buffered -Ev '^(=== (RUN|PAUSE|CONT|NAME)| *--- PASS|    [a-z]*_test\.go:[0-9]+: seed [0-9]+: [IL][-0-9])'

.PHONY: check-model
check-model: ## Run the model checker, with up to STATES states per configuration
	@PGHA_MODEL_STATES='$(STATES)' $(STAGE) check-model go test -v -count=1 -timeout 24h $(TEST_ARGS) ./test/model

# The last stage of `make test`: nothing is printed after Go's own result lines. Its clusters mostly wait, so
# there are more of them at once than processors. The storms have the machine for themselves: their
# clients do not give up when it is slow.
.PHONY: integration
integration: build ## Run the tests against real PostgreSQL, etcd and HAProxy (as root)
	@$(IN_MEMORY) $(STAGE) --last integration go test -tags integration -count=1 -p 1 -parallel 5 -timeout 25m \
		$(if $(LONG),-skip '^($(LONG))$$') $(TEST_ARGS) ./test/chaos ./test/integration

.PHONY: integration-all
integration-all: LONG :=
integration-all: integration ## The same with the stories that take too long for each change

# make interop PATRONI_REPO=/src/patroni takes the Patroni of a clone, and not Debian's.
PATRONI_REPO ?=
.PHONY: interop
interop: build ## Live with real Patronis in one cluster, move it over to pgha and back, and back it up with Barman and pgBackRest (as root)
	@tools/deps.sh interop
	@PATRONI_REPO='$(PATRONI_REPO)' $(STAGE) --last interop go test -tags 'integration interop' -count=1 -timeout 40m -run '^Test(Patroni|Barman|PgBackRest)_' -v $(TEST_ARGS) ./test/integration

.PHONY: versions
versions: build ## Live through a failover with each PostgreSQL from 14 to 18 (as root)
	@tools/deps.sh
	@dir=$$(tools/postgres.sh); $(IN_MEMORY) PGHA_VERSIONS=$$dir $(STAGE) --last versions \
		go test -tags 'integration interop' -count=1 -timeout 40m -run '^TestVersions_' -v $(TEST_ARGS) ./test/integration

# make acceptance PATRONI_REPO=DIR FEATURES='recovery standby_cluster' JOBS=2
.PHONY: acceptance
acceptance: build ## Run Patroni's own acceptance tests, from a clone of it at PATRONI_REPO, against pgha (as root)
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

.PHONY: kube
kube: kube-image ## Install, upgrade and break the Helm chart on a real Kubernetes with NetworkPolicies enforced (as root)
	@$(STAGE) --last kube $(KUBE_TEST) -parallel 3 -timeout 40m -run '^TestKube' $(TEST_ARGS) .

.PHONY: kube-smoke
kube-smoke: kube-image ## Install the Helm chart on a real Kubernetes and fail over once, without NetworkPolicies (as root)
	@PGHA_KUBE_POLICIES=no $(STAGE) --last kube-smoke $(KUBE_TEST) -timeout 20m -run '^TestSmoke$$' $(TEST_ARGS) .

# Run this on an idle machine.
RUNS ?= 5
.PHONY: kube-figures
kube-figures: kube-image ## Measure the outage that clients see for each fault on Kubernetes, RUNS times (as root)
	@PGHA_RUNS='$(RUNS)' $(STAGE) --last kube-figures $(KUBE_TEST) -timeout 4h -run 'Figures|CPULimit' $(TEST_ARGS) .

.PHONY: chaos
chaos: deps build ## Break a real cluster at random for MINUTES, in MODE async, sync or quorum
	@$(STAGE) --last chaos go run ./test/chaos -minutes $(MINUTES) -mode $(MODE) $(if $(SEED),-seed $(SEED)) $(CHAOS_ARGS)

.PHONY: bench
bench: deps build ## Measure the outage of each kind of fault, in milliseconds
	@$(STAGE) --last bench go run ./test/bench $(BENCH_ARGS)

.PHONY: demo
demo: deps build ## Start three members, break them, and show what clients see
	@go run ./test/demo $(DEMO_ARGS)

.PHONY: gen
gen: ## Write the generated files anew (docs/rules.md and the like)
	@$(STAGE) gen go generate ./...

.PHONY: check-gen
check-gen: ## Fail if a generated file differs from what the code generates
	@$(STAGE) check-gen tools/check-gen.sh

.PHONY: fuzz
fuzz: ## Run every fuzzer for FUZZTIME
	@$(STAGE) fuzz tools/fuzz.sh $(FUZZTIME)

.PHONY: clean
clean: ## Remove what was built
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
