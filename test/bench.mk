# The benchmarks: make bench NAME=restore. The Makefile includes this file. Run them as root on an idle machine.

BENCH_ARGS ?=
BENCH_TEST = go test -count=1 -timeout 60m -v $(TEST_ARGS)
BENCHMARKS := $(shell sed -n 's|^bench/\([a-z-]*\):.*|\1|p' test/bench.mk)

.PHONY: bench $(addprefix bench/,$(BENCHMARKS))
bench: $(filter $(addprefix bench/,$(BENCHMARKS)),bench/$(NAME)) ## Compare with Patroni, or run the benchmark NAME; NAME=list shows all
ifeq ($(filter $(NAME),$(BENCHMARKS)),)
	@[ '$(NAME)' = list ] || echo 'unknown benchmark NAME=$(NAME); use one of:'
	@sed -n 's|^bench/\([a-z-]*\):.*## |\1\t|p' test/bench.mk | awk -F '\t' '{printf "  %-12s %s\n", $$1, $$2}'
	@[ '$(NAME)' = list ]
endif

bench/patroni: build ## Outages against a tuned Patroni; resumes, and updates the documents
	@tools/deps.sh interop >/dev/null
	@$(STAGE) bench go run ./test/bench $(BENCH_ARGS)

# The disks are in memory, so that the clusters do not wait for each other's flushes.
bench/disturbances: build ## Pauses, cuts, stalls and crashes against Patroni; resumes, and updates the documents
	@tools/deps.sh interop >/dev/null
	@$(STAGE) bench go run -exec 'env TMPDIR=/dev/shm' ./test/bench -disturbances -n 3 $(BENCH_ARGS)

bench/interfaces: build ## Commands, routes, pages and the idle cost against Patroni; updates the documents
	@tools/deps.sh interop >/dev/null
	@$(STAGE) bench go run -exec 'env TMPDIR=/dev/shm' ./test/bench -interfaces -idle 30s $(BENCH_ARGS)

bench/tls: deps build ## Switchover and quorum failover with and without TLS
	@$(STAGE) bench go run ./test/bench -compare-tls $(BENCH_ARGS)

bench/stores: build ## Outages and idle cost on etcd, the Kubernetes API and ZooKeeper
	@$(OTHER_STORES) go run ./test/bench -compare-stores $(BENCH_ARGS)

bench/fleet: deps build ## The number of clusters that saturates one etcd; updates docs/development/benchmarks.md
	@$(STAGE) bench go run ./test/fleet $(BENCH_ARGS)

bench/role-change: deps build ## The recorded phases of role changes against the outage that a client sees
	@$(BENCH_TEST) -tags 'integration bench' -run '^TestBench_RoleChange' ./test/integration/failover

bench/routing: deps build ## The delay that HAProxy adds to a role change, with the shipped and with polling checks
	@$(BENCH_TEST) -tags 'integration bench' -run '^TestBench_Routing' ./test/integration/clients

# The data must be on a disk, so this target does not use /dev/shm. Each unit of SCALE is 15 MB.
SCALE ?= 40
bench/prewarm: deps build ## How soon pgbench is back at 90% after a switchover, with and without pgha.prewarm
	@PGHA_SCALE=$(SCALE) $(BENCH_TEST) -tags 'integration bench' -run '^TestBench_Prewarm' ./test/integration/lifecycle

# It needs 16 GB of memory and 50 GB of disk. PARTS='pooler rewind' selects some measurements.
bench/load: deps build ## The pooler, the archiver, a clone and a rewind on 4 GB, each against the plain program
	@PGHA_PARTS='$(PARTS)' $(BENCH_TEST) -tags 'integration backups bench' -run '^TestBench_Load' ./test/integration/backup

bench/syncfs: deps ## A crash restart on a file system that another program has written to
	@$(STAGE) bench tools/bench-syncfs.sh $(BENCH_ARGS)

bench/archive: deps build ## A failover with a hung backup repository against one without archiving
	@$(BENCH_TEST) -tags 'integration backups bench' -run '^TestBench_HungRepository' ./test/integration/backup

bench/backup: deps build ## pgbench on the primary during a full backup of the primary and of a standby
	@$(BENCH_TEST) -tags 'integration backups bench' -run '^TestBench_BackupLoad' ./test/integration/backup

bench/restore: deps build ## A restore against a switchover and against pgBackRest alone
	@$(BENCH_TEST) -tags 'integration backups bench' -run '^TestBench_Restore' ./test/integration/backup

bench/dump: deps build-dump ## A logical dump against pg_dump | gzip, and its memory at two sizes
	@$(STAGE) bench go test $(DUMP_MODULE) -run '^$$' -bench . -benchtime 3x -timeout 30m .

# UPGRADE_MB=100 UPGRADE_TABLES=50 uses less data than the default of 1 GB in 1,000 tables.
bench/upgrade: build ## The predicted and the measured outage of a major upgrade through the pooler
	@tools/postgres.sh --install 15 18 19 >/dev/null
	@PGHA_VERSIONS=/usr/lib/postgresql UPGRADE_MB=$(UPGRADE_MB) UPGRADE_TABLES=$(UPGRADE_TABLES) \
		$(BENCH_TEST) -tags 'integration upgrades bench' -run '^TestBench_MajorUpgrade' ./test/integration/majorupgrade

# UPGRADE_MB is the larger of the two sizes, by default 1000.
bench/reuse: build ## When the first standby streams after a major upgrade, at two sizes
	@tools/postgres.sh --install 18 19 >/dev/null
	@PGHA_VERSIONS=/usr/lib/postgresql UPGRADE_MB=$(UPGRADE_MB) \
		$(BENCH_TEST) -tags 'integration upgrades bench' -run '^TestBench_StandbyReuse' ./test/integration/majorupgrade

bench/doctor: deps build ## pghactl doctor, on a healthy cluster and with a frozen member
	@$(BENCH_TEST) -tags 'integration bench' -run '^TestBench_Doctor' ./test/integration/diagnosis

bench/ui: build ## The web UI: page size, delay of a role change, effect on health checks and on etcd
	@tools/deps.sh ui >/dev/null
	@PGHA_BIN=$(CURDIR)/bin $(BROWSER_TEST) -tags bench -run '^TestBench' -v . $(BENCH_ARGS)

bench/operator: deps ## How soon the operator reacts to a change, on an API server without nodes
	@helm=$$(tools/kube-tools.sh helm); api=$$(tools/kube-tools.sh kube-apiserver); export PATH=$${helm%/*}:$$PATH:$${api%/*}; \
		$(STAGE) bench go test -C cmd/pgha-operator -vet=off -count=1 -v -tags bench -run '^TestBench_' ./internal/operator

RUNS ?= 5
bench/kube: kube-image ## The outage that clients see for each fault on Kubernetes, RUNS=5 times
	@PGHA_RUNS='$(RUNS)' $(STAGE) bench $(KUBE_TEST) -timeout 4h -run '^TestBench_|CPULimit' $(TEST_ARGS) .
