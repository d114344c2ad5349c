GO ?= go
TOOL = cd tools && $(GO) tool

.DEFAULT_GOAL := help

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: run
run: build ## run a three-node cluster here; Ctrl-C stops it; ARGS="--api-port 7211 --peer-port 7111"
	@exec bin/leasenode dev $(ARGS)

# The programs that tests run as processes, built once for all of them.
TEST_BIN = $(CURDIR)/bin/test
.PHONY: test-programs
test-programs:
	@$(GO) build -o $(TEST_BIN)/ ./cmd/leasenode ./jepsen-like/chaosnode ./jepsen-like/example

# Packages whose tests run at the same time: two more than there are processors, since
# many tests wait.
TEST_PACKAGES = $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 2)))

# Tests of a package that run at the same time: more than there are processors, for the same
# reason.
PARALLEL_TESTS = $(shell echo $$((2 * $$(getconf _NPROCESSORS_ONLN))))

# Packages that take long and come late in the alphabet. They start first, so that none runs alone
# at the end.
SLOW_PACKAGES = ./raftnet ./internal/consensus/storage ./jepsen-like/internal/sim ./internal/app/node

# Packages that the race detector would only slow down: they compute on files or histories, or test
# other programs. The concurrent search of jepsen-like/internal/check runs under it in the simulation.
PLAIN_PACKAGES = ./clients ./deploy/containertest ./docs/spec ./internal/app/inspect ./internal/test/importrules ./internal/test/proctest \
	./internal/test/repo $(addprefix ./jepsen-like/,check model report sim/coverage sim/mutants)
RACE_PACKAGES = $(filter-out $(shell $(GO) list $(PLAIN_PACKAGES)),$(shell $(GO) list $(SLOW_PACKAGES) ./...))

# No debug information, which "go test" discards; pointer checks in our code only; and no
# instrumentation in bbolt, whose mutexes the detector still sees. The last match applies.
RACE_FLAGS = -race -gcflags='all=-dwarf=false -d=checkptr=0' -gcflags='./...=-dwarf=false' \
	-gcflags='go.etcd.io/bbolt/...=-race=false'
SHORT_TEST = LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test -short -vet=off -p $(TEST_PACKAGES) -parallel $(PARALLEL_TESTS) -timeout 15m

# Tests that take long leave out, or shorten, under -short what another test, or fewer
# repetitions, show as well. vet is left to "make verify".
.PHONY: test
test: test-programs ## run the tests that every change has to pass, in minutes; ARGS="-run X"
	@$(SHORT_TEST) $(ARGS) $(SLOW_PACKAGES) ./...

.PHONY: test-race
# The race detector would sleep for a second at the end of every process, and remap its shadow memory
# for every large allocation.
test-race: export GORACE ?= atexit_sleep_ms=0 clear_shadow_mmap_threshold=67108864
test-race: test-programs ## run them with the race detector, which needs a C compiler; ARGS="-run X"
	@$(SHORT_TEST) $(RACE_FLAGS) $(ARGS) $(RACE_PACKAGES)

# The slowest packages at full length, which start first.
LONG_PACKAGES = ./internal/test/crashtest ./internal/test/mutants ./internal/app/node ./clients ./jepsen-like/internal/sim ./internal/consensus/storage ./raftnet

# Without the race detector: what is long looks for rare faults, and finds more of them so.
.PHONY: test-long
test-long: test-programs ## run every test at full length: many seeds, mutants, crashes; ARGS="-run X"
	LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test -vet=off -p $(TEST_PACKAGES) -timeout 40m $(ARGS) $(LONG_PACKAGES) ./...

# FLOOD=watch selects one kind of request.
FLOOD_TEST = LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test ./internal/test/crashtest -run 'TestAFlood/$(FLOOD)' -count=1 -v -timeout 10m
.PHONY: test-flood
test-flood: test-programs ## flood a cluster with each kind of request while another identity holds leases (Linux)
	$(FLOOD_TEST) -flood 5s

.PHONY: bench-flood
bench-flood: test-programs ## measure the renewal latency of that identity with and without each flood (Linux)
	$(FLOOD_TEST) -flood 10s -flood-baseline 3s

# What "leasenode version" shows, also where the go command does not look into git itself
# (-buildvcs=false). The date is the commit's, so that the same source makes the same
# program. A source that is no repository of its own, as from a tarball, has none of it.
STAMP = $(shell if top=$$(git rev-parse --show-prefix 2>&1) && [ -z "$$top" ]; then \
	TZ=UTC git log -1 --date=format-local:%Y-%m-%dT%H:%M:%SZ --format='-X main.commit=%H -X main.commitDate=%cd'; \
	[ -z "$$(git status --porcelain)" ] || echo '-X main.treeState=modified'; fi)

.PHONY: build
build: ## build the binary into bin/
	@echo "building bin/leasenode; the first time, this takes about a minute" >&2
	@$(GO) build -trimpath -ldflags "$(STAMP)" -o bin/ ./cmd/leasenode

# From the last commit. ARGS="-systems linux/amd64" leaves out the other systems.
.PHONY: release
release: ## build the archives of a release from the last commit into dist/, and check them
	cd tools && $(GO) run ./release -source .. -out ../dist $(ARGS)

# The container image, for this machine's kind of processor or another: ARCH=arm64.
IMAGE ?= leasenode
ARCH ?= $(shell $(GO) env GOARCH)
IMAGE_FILES = bin/image/$(ARCH)
VERSION = $(shell sed -n 's/^## \[\([0-9].*\)\].*/\1/p' CHANGELOG.md | head -n 1)

.PHONY: image
image: image-files ## build the container image, pulling nothing: IMAGE=leasenode ARCH=amd64|arm64
	docker build --platform linux/$(ARCH) --tag $(IMAGE) --target prebuilt \
		--build-arg VERSION=$(VERSION) --build-arg REVISION=$$(git rev-parse HEAD || echo unknown) \
		--file deploy/image/Dockerfile $(IMAGE_FILES)

.PHONY: demo-image
demo-image: ## build the image of the replicas in deploy/compose, pulling nothing
	@rm -rf bin/image/demo && mkdir -p bin/image/demo
	CGO_ENABLED=0 GOOS=linux GOARCH=$(ARCH) $(GO) build -trimpath -o bin/image/demo/ ./deploy/compose/demo
	docker build --platform linux/$(ARCH) --tag leasenode-demo --target prebuilt \
		--file deploy/compose/demo/Dockerfile bin/image/demo

# root is the image's file system. data, which is empty, belongs to the user of the node there.
.PHONY: image-files
image-files:
	@rm -rf $(IMAGE_FILES)
	@mkdir -p $(IMAGE_FILES)/root/etc/ssl/certs $(IMAGE_FILES)/root/var/lib $(IMAGE_FILES)/data
	CGO_ENABLED=0 GOOS=linux GOARCH=$(ARCH) $(GO) build -trimpath -ldflags "-s -w $(STAMP)" -o $(IMAGE_FILES)/root/ ./cmd/leasenode
	cd tools && $(GO) run ./cacerts > ../$(IMAGE_FILES)/root/etc/ssl/certs/ca-certificates.crt

# Without a container engine, they are skipped.
.PHONY: test-images
test-images: ## test the images in containers, and the tour of deploy/compose
	$(GO) test ./deploy/containertest -count=1 -v -timeout 20m $(ARGS)

.PHONY: verify
verify: ## check commit subjects, format, vet, lint, go.mod, generated code, other systems
	.ci/subjects
	@out=$$(cd tools && $(GO) tool gofumpt -l ..); if [ -n "$$out" ]; then echo "not formatted (make format):"; echo "$$out"; exit 1; fi
	$(GO) vet ./...
	cd tools && $(GO) vet ./... && $(GO) test ./...
	$(GO) run -modfile=tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	$(GO) mod tidy -diff
	cd tools && $(GO) mod tidy -diff
	cd bench && $(GO) vet ./... && $(GO) mod tidy -diff
	$(MAKE) --no-print-directory generate
	git diff --exit-code -- '*.pb.go' '*.pb.gw.go' '*.openapi.json'
	@if command -v npm >/dev/null; then $(MAKE) --no-print-directory typescript && git diff --exit-code -- clients/typescript/dist; \
		else echo "SKIPPED: there is no npm here, so nobody knows whether clients/typescript/dist is current"; fi
	$(MAKE) --no-print-directory verify-systems

# Programs are only built for them: no test runs there.
SYSTEMS = darwin/arm64 windows/amd64
.PHONY: verify-systems
verify-systems: ## build for macOS and Windows, and vet the command for macOS
	@for system in $(SYSTEMS); do \
		echo "GOOS=$${system%/*} GOARCH=$${system#*/} $(GO) build ./..."; \
		GOOS=$${system%/*} GOARCH=$${system#*/} CGO_ENABLED=0 $(GO) build ./... || exit 1; \
	done
	GOOS=darwin GOARCH=arm64 CGO_ENABLED=0 $(GO) vet ./cmd/leasenode ./holder/...

.PHONY: format
format: ## format the code
	$(TOOL) gofumpt -w ..

.PHONY: generate
generate: ## make the generated code anew
	cd tools && $(GO) run ./protogen -I .. -module github.com/leasenode/leasenode -out .. api/leasepb/lease.proto internal/rpc/peerpb/peer.proto internal/server/webpb/web.proto

# npm keeps the modules beside the package, where git ignores them.
.PHONY: typescript
typescript: ## build clients/typescript, whose JavaScript is committed, and check its types
	cd clients/typescript && npm ci --no-audit --no-fund && npm run build && npx tsc -p test

.PHONY: test-clients
test-clients: ## test what is for other languages; ARGS="-run TypeScript"
	$(GO) test ./clients -count=1 -v -timeout 20m $(ARGS)

.PHONY: bench
bench: ## run the Go benchmarks
	$(GO) test -run '^$$' -bench . -benchmem ./...

# ARGS=--quick takes two minutes instead of ten.
.PHONY: bench-peers
bench-peers: build ## measure beside etcd and ZooKeeper, into bench/RESULTS.md
	cd bench && $(GO) build -trimpath -o ../bin/bench-peers .
	cd bench && ../bin/bench-peers --leasenode ../bin/leasenode $(ARGS)

# Needs Linux 5.19, iproute2, and root or user namespaces. ARGS=--help lists the options.
.PHONY: bench-gray
bench-gray: build ## compare with etcd on slow disks, slow links and silent leaders, into bench/GRAY.md
	cd bench && $(GO) build -trimpath -o ../bin/bench-gray ./gray
	cd bench && ../bin/bench-gray --leasenode ../bin/leasenode --out GRAY.md $(ARGS)

# Needs Linux. ARGS=--help lists the options.
.PHONY: bench-fleet
bench-fleet: build ## compare with etcd the cost of keeping many leases alive, into bench/FLEET.md
	cd bench && $(GO) build -trimpath -o ../bin/bench-fleet ./fleet
	cd bench && ../bin/bench-fleet --leasenode ../bin/leasenode --out FLEET.md $(ARGS)

# PART is churn, leases or learner; ARGS as in docs/operations/sizing.md.
PART ?= churn
.PHONY: growth
growth: build ## measure how a cluster grows, into growth/: PART=churn|leases|learner ARGS=
	cd bench && $(GO) build -trimpath -o ../bin/ ./growth
	bin/growth $(PART) --leasenode bin/leasenode --out growth $(ARGS); flat=$$?; bin/growth draw --out growth && exit $$flat

# verify compiles it, too; the linter and the tests, which run etcd, are by themselves.
.PHONY: verify-bench
verify-bench: test-programs ## vet, lint and test the module of bench-peers
	cd bench && $(GO) vet ./...
	cd bench && $(GO) run -modfile=../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd bench && $(GO) mod tidy -diff
	cd bench && LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test -p 1 -timeout 10m ./...

# With Prometheus as a library, which takes minutes to compile the first time. If you have
# promtool: promtool test rules deploy/prometheus/rules_test.yml
.PHONY: verify-alerts
verify-alerts: ## test the alert rules and the dashboard
	cd deploy/prometheus/rulestest && $(GO) vet ./...
	cd deploy/prometheus/rulestest && $(GO) mod tidy -diff
	cd deploy/prometheus/rulestest && $(GO) test ./...

# By itself: the clients of S3 take a minute to compile. With weed, of SeaweedFS, in the PATH, it is
# tested on S3, too.
.PHONY: verify-bucket
verify-bucket: ## vet, lint and test the module that keeps state in buckets
	cd holder/statestore/bucket && $(GO) vet ./...
	cd holder/statestore/bucket && $(GO) run -modfile=../../../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd holder/statestore/bucket && $(GO) mod tidy -diff
	cd holder/statestore/bucket && $(GO) test ./...

# By itself: it takes Node.js for the rules of accessibility, and is skipped without a Chromium.
.PHONY: verify-web
verify-web: test-programs ## vet, lint and test the web page in Chromium
	cd internal/server/webui/browsertest && npm ci --no-audit --no-fund
	cd internal/server/webui/browsertest && $(GO) vet ./...
	cd internal/server/webui/browsertest && $(GO) run -modfile=../../../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd internal/server/webui/browsertest && $(GO) mod tidy -diff
	cd internal/server/webui/browsertest && LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test -timeout 20m $(ARGS) ./...

# By itself: it takes the clients of databases and object stores. PostgreSQL, MySQL or MariaDB, and
# SeaweedFS are started if they are on PATH, and otherwise skipped. ARGS="-bench ." measures.
.PHONY: verify-guards
verify-guards: ## vet, lint and test the guards on real databases and a real object store
	cd holder/guard/realtest && $(GO) vet ./...
	cd holder/guard/realtest && $(GO) run -modfile=../../../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd holder/guard/realtest && $(GO) mod tidy -diff
	cd holder/guard/realtest && $(GO) test -count=1 -v -timeout 10m $(ARGS) ./...

# By itself: it takes SQLite.
.PHONY: verify-tenants
verify-tenants: test-programs ## vet, lint and test the example of a service
	cd examples/tenants && $(GO) vet ./...
	cd examples/tenants && $(GO) run -modfile=../../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd examples/tenants && $(GO) mod tidy -diff
	cd examples/tenants && LEASENODE_TEST_BIN=$(TEST_BIN) $(GO) test $(ARGS) ./...

# By itself: controller-runtime takes minutes to compile the first time.
.PHONY: verify-recipes
verify-recipes: ## test the controller-runtime and gocron recipes
	cd examples/recipes && $(GO) mod tidy -diff
	cd examples/recipes && $(GO) test -vet=off $(ARGS) ./...

.PHONY: manifests
manifests: ## write the plain Kubernetes manifests from the Helm chart
	cd deploy/kubernetes/charttest && $(GO) test -run 'TestManifestsAre|TestTheAlertsAre' -update .

# By itself: Helm's library takes minutes to compile the first time.
.PHONY: verify-deploy
verify-deploy: ## vet, lint and test the Helm chart, the manifests and the systemd unit
	cd deploy/kubernetes/charttest && $(GO) vet ./...
	cd deploy/kubernetes/charttest && $(GO) run -modfile=../../../tools/go.mod honnef.co/go/tools/cmd/staticcheck ./...
	cd deploy/kubernetes/charttest && $(GO) mod tidy -diff
	cd deploy/kubernetes/charttest && $(GO) test ./...

# HOLDER is the language of the holders under test. Those in Go are built into the harness.
HOLDER = go
CHAOS_go =
CHAOS_typescript = --workload-command "node $(CURDIR)/clients/typescript/test/judged.js"
CHAOS_python = --workload-command "env PYTHONPATH=$(CURDIR)/clients/python/src \
	$(or $(shell clients/python/tests/find-python),$(error HOLDER=python needs Python and aiohttp)) $(CURDIR)/clients/python/tests/chaos.py"
.PHONY: chaos
chaos: ## do to a cluster what the world will do, and judge it; HOLDER=go|typescript|python ARGS="--nodes 5 --seed 7"
	$(if $(filter go typescript python,$(HOLDER)),,$(error HOLDER must be go, typescript or python))
	@echo "building the harness; the first time, this takes about a minute" >&2
	$(GO) run ./jepsen-like $(CHAOS_$(HOLDER)) $(ARGS)

# JUDGED=--misses-pauses has it break its promise.
JUDGED ?=
.PHONY: chaos-tenants
chaos-tenants: ## the same with the replicas of examples/tenants, killed and stopped; ARGS="--time 5m"
	cd examples/tenants && $(GO) build -o ../../bin/ ./judged
	$(GO) run ./jepsen-like --workload-command "$(CURDIR)/bin/judged $(JUDGED)" $(ARGS)

.PHONY: spec
spec: spec-timing ## check the specification in docs/spec; needs z3, spin and gcc
	@docs/spec/check

# Z3 prints two lines for each check: the expected answer with a name, and its own answer.
.PHONY: spec-timing
spec-timing: ## prove with Z3 that a holder stops before the next grant
	@out=$$(z3 -T:120 docs/spec/timing.smt2) || { echo "$$out"; exit 1; }; echo "$$out" | awk -F : ' \
		NR % 2 { want = $$1; check = $$0; next } \
		$$0 == want { print "ok   " check; next } \
		{ print "FAIL " check ": got " $$0; failed = 1 } \
		END { exit failed || NR % 2 }'

.PHONY: fuzz
fuzz: ## fuzz every decoder for a minute each
	@for pkg in $$($(GO) list ./...); do \
		for name in $$($(GO) test -list '^Fuzz' $$pkg | grep '^Fuzz'); do \
			$(GO) test -run '^$$' -fuzz "^$$name\$$" -fuzztime 1m $$pkg || exit 1; \
		done; \
	done

# What `make simulate` runs: SEEDS of them from FIRST on, each for TIME of simulated time,
# with NODES nodes (0: 3, and 5 with every fourth seed) that keep their logs in LOG (bolt,
# wal; empty: by seed). OUT is a folder for what fails.
SEEDS ?= 1000
FIRST ?= 1
NODES ?= 0
TIME ?= 20s
LOG ?=
OUT ?=

.PHONY: simulate
simulate: ## simulate clusters under faults: SEEDS=1000 FIRST=1 NODES=0 TIME=20s LOG= OUT=
	$(GO) test ./jepsen-like/internal/sim -run 'TestSeeds$$|TestOperatorFaults' -timeout 0 -first $(FIRST) -seeds $(SEEDS) -nodes $(NODES) -length $(TIME) $(if $(LOG),-log-store $(LOG)) $(if $(OUT),-out $(abspath $(OUT)))

.PHONY: simulate-coverage
simulate-coverage: SEEDS = 200
simulate-coverage: ## print what random seeds cover, per file, and fail if it is too little: SEEDS=200 FIRST=1
	mkdir -p bin
	$(GO) test ./jepsen-like/internal/sim -run 'TestSeeds$$' -timeout 0 -coverpkg ./fsm/...,./raftnet/...,./holder,./holder/client -coverprofile bin/simulate.cover -first $(FIRST) -seeds $(SEEDS)
	$(GO) run ./jepsen-like/internal/sim/coverage < bin/simulate.cover

.PHONY: mutants
mutants: ## remove each rule in turn; a test must fail for each
	$(GO) test ./internal/test/mutants -run TestMutants -timeout 0 -v
