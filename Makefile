# Run `make help` for the list of targets.

export CGO_ENABLED = 0
# Go stamps binaries with the commit, and fails if git refuses a clone of another user, as it often does in a container.
export GOFLAGS := -mod=readonly -trimpath $(shell git rev-parse 2>/dev/null || echo -buildvcs=false)

# The binaries and the image have the version that the chart installs.
VERSION := $(shell sed -n 's/^appVersion: //p' deploy/helm/shardwell/Chart.yaml)
LDFLAGS := -s -w -X github.com/shardwell/shardwell/internal/node.Version=$(VERSION) -X main.Version=$(VERSION)
BUILD := go build -ldflags '$(LDFLAGS)'
PREFIX ?= /usr
ARCHES ?= amd64 arm64
IMAGE := ghcr.io/shardwell/shardwell
ARCHIVE := $(CURDIR)/bin/shardwell-image.tar

LINT := go run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0
ACTIONLINT := github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
NFPM := github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.2
PROTOC_GEN_GO := google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12
PROTOC_GEN_GO_GRPC := google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2
CONTROLLER_GEN := sigs.k8s.io/controller-tools/cmd/controller-gen@v0.23.0
FAKE_GCS_SERVER := github.com/fsouza/fake-gcs-server@v1.56.1
AZURITE := azurite@3.38.0
MERMAID_VERSION := 13.0.0
PYTHON_LINT := $(CURDIR)/.cache/python-lint
SITE_TOOLS := $(CURDIR)/.cache/site
SITE_MERMAID := $(CURDIR)/.cache/mermaid-$(MERMAID_VERSION)/mermaid.min.js
EMULATORS := $(CURDIR)/.cache/emulators
S3_SERVERS := $(CURDIR)/.cache/s3-servers

# The compiler and the linker are faster if they collect less garbage. The tests keep the default.
TEST := go test -ldflags=-s -vet=off -toolexec 'env GOGC=400'
# Full runs use -count=1 because the test cache cannot see mounts or child processes.
UNIT := $(TEST) -count=1
# With more than one processor, the Go runtime can crash under the race detector when a timer is created
# already due in a synctest bubble. The detector follows synchronization, so it needs no parallelism.
RACE := CGO_ENABLED=1 $(UNIT) -race -cpu 1
E2E_GO := SHARDWELL_BIN=$(CURDIR)/bin/shardwell go
FRAMEWORKS := $(E2E_GO) -C e2e test -tags frameworks -count=1 -timeout 60m ./frameworks
BENCH = $(E2E_GO) -C e2e run ./bench -rounds $(if $(SLOWED),1,3) $(BENCH_FLAGS) -run

# Every target with a plain name is a command.
.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' Makefile)

##@ Build

build: binaries ## Build the binaries in bin/
	@$(MAKE) -s bin/LICENSES

preflight:
	@e2e/progress 'downloading Go' e2e/preflight

binaries: preflight
	@echo 'Building bin/shardwell. The first build takes a few minutes.'
	@e2e/progress building $(BUILD) -o bin/ ./cmd/shardwell ./cmd/shardwell-keeper

bin/LICENSES: go.mod NOTICE deploy/collect-licenses
	@mkdir -p bin && deploy/collect-licenses >$@.tmp && mv $@.tmp $@

# mount(8) finds its helpers only in /sbin, and runs them as root. Only a system prefix may therefore provide one.
HELPER = $(if $(filter /usr /usr/local,$(abspath $(PREFIX))),$(DESTDIR)/sbin/mount.shardwell)

install: ## Install the built binaries in PREFIX, and the mount(8) helper if that is /usr or /usr/local
	install -D -t $(DESTDIR)$(PREFIX)/bin bin/shardwell bin/shardwell-keeper
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/doc/shardwell bin/LICENSES
	$(if $(HELPER),mkdir -p $(dir $(HELPER)) && ln -sf $(PREFIX)/bin/shardwell $(HELPER))

uninstall: ## Remove what install has installed; configuration and caches stay
	rm -f $(addprefix $(DESTDIR)$(PREFIX)/,bin/shardwell bin/shardwell-keeper share/doc/shardwell/LICENSES)
	$(if $(HELPER),[ "$$(readlink $(HELPER))" != $(PREFIX)/bin/shardwell ] || rm $(HELPER))
	rmdir $(DESTDIR)$(PREFIX)/share/doc/shardwell 2>/dev/null || true

cross_build = for arch in $(ARCHES); do GOOS=linux GOARCH=$$arch $(BUILD) -o bin/linux-$$arch/ $(1) || exit; done

image: bin/LICENSES ## Build an OCI image archive in bin/ for ARCHES="amd64 arm64", without Docker
	$(call cross_build,./cmd/...)
	go -C e2e/kubernetes run ./image -o $(ARCHIVE) -name $(IMAGE):$(VERSION) -version $(VERSION) \
		-arch '$(ARCHES)' -entrypoint /usr/bin/shardwell \
		$(CURDIR)/bin/LICENSES=/usr/share/doc/shardwell/LICENSES \
		$(foreach name,$(notdir $(wildcard cmd/*)),$(CURDIR)/bin/linux-{arch}/$(name)=/usr/bin/$(name))

# Files get the time of the commit, so that packaging it again gives the same checksums. nFPM and pip read this too.
release packages: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct)
TAR = tar -cz --sort=name --mtime=@$(SOURCE_DATE_EPOCH) --owner=0 --group=0 --numeric-owner --mode=go=rX
PACKAGE := go run $(NFPM) package --config deploy/packages/nfpm.yaml

packages: bin/LICENSES ## Build deb and rpm packages for ARCHES in dist/
	$(call cross_build,./cmd/shardwell ./cmd/shardwell-keeper)
	rm -rf dist && mkdir dist
	for arch in $(ARCHES); do for format in deb rpm; do \
		VERSION=$(VERSION) ARCH=$$arch $(PACKAGE) --packager $$format --target dist || exit; \
	done; done

check-version:
	@grep -qxF 'appVersion: $(VERSION)' deploy/helm/shardwell/Chart.yaml || \
		{ echo 'Chart.yaml does not have version $(VERSION): see Releasing in CONTRIBUTING.md' >&2; exit 1; }

# pip builds in the source directory, so it gets a copy.
release: check-version packages ## Build the packages, archives, the chart and the Python wheel in dist/ (needs pip)
	$(call cross_build,./cmd/shardwell-controller)
	for arch in $(ARCHES); do \
		name=shardwell-$(VERSION)-linux-$$arch; \
		$(TAR) -f dist/$$name.tar.gz --transform "s,^bin/,,;s,^linux-$$arch,bin,;s,^,$$name/," \
			bin/linux-$$arch bin/LICENSES LICENSE NOTICE $(sort $(wildcard *.md)) docs \
			$(addprefix deploy/,examples grafana providers slurm systemd) || exit; \
	done
	$(TAR) -f dist/shardwell-$(VERSION).tgz -C deploy/helm shardwell
	cp -r deploy/python dist && cp LICENSE dist/python
	python3 -m pip wheel --quiet --no-deps --wheel-dir dist dist/python
	rm -r dist/python
	cd dist && sha256sum shardwell* >checksums.txt

demo: binaries ## Run a training job with and without Shardwell; DEMO_FLAGS=--keep leaves the nodes running
	@echo 'Building the demo.'
	@e2e/progress building go -C e2e/demo build -ldflags=-s -o $(CURDIR)/bin/demo .
	@bin/demo --shardwell $(CURDIR)/bin/shardwell --check $(DEMO_FLAGS)

docs: ## Regenerate docs/reference and the chart's schema from the code, and the published figures from their results
	go test -count=1 -run TestReferenceDocs ./cmd/shardwell -update
	go test -count=1 -run TestChartSchema ./internal/config -update-chart
	go -C e2e run ./plot ..

$(SITE_TOOLS)/installed: deploy/site/requirements.txt
	python3 -m venv $(@D)
	$(@D)/bin/pip install -q --disable-pip-version-check -r $<
	touch $@

$(SITE_MERMAID):
	mkdir -p $(@D)
	cd $(@D) && npm pack --silent mermaid@$(MERMAID_VERSION)
	tar -xzf $(@D)/mermaid-$(MERMAID_VERSION).tgz -C $(@D) --strip-components=2 package/dist/mermaid.min.js

site: $(SITE_TOOLS)/installed $(SITE_MERMAID) ## Build the documentation site in bin/site/html, and check its links (needs Python and npm)
	rm -rf bin/site
	python3 deploy/site/prepare.py bin/site $(SITE_MERMAID)
	cd bin/site && $(SITE_TOOLS)/bin/zensical build --strict

manifests: ## Regenerate deploy/manifests from the chart
	go -C e2e/kubernetes run ./manifests

generate: ## Regenerate the protobuf code, its schema baseline and the CRD (needs protoc)
	GOBIN=$(CURDIR)/.cache/bin go install $(PROTOC_GEN_GO)
	GOBIN=$(CURDIR)/.cache/bin go install $(PROTOC_GEN_GO_GRPC)
	GOBIN=$(CURDIR)/.cache/bin go install $(CONTROLLER_GEN)
	PATH=$(CURDIR)/.cache/bin:$$PATH go generate ./...
	go test -count=1 -run TestSchemasOnlyGrow ./internal/archtest -update-schema

clean: ## Remove the binaries and downloaded test dependencies
	rm -rf bin dist .cache

help: ## List the targets
	@awk -F':.*## ' '/^##@/ {print "\n" substr($$0, 5)} /^[a-z].*## / {printf "  %-19s%s\n", $$1, $$2}' Makefile

##@ Test

check: check-python check-go check-fix ## Run the linters, which also compile every suite

MODULES := . e2e e2e/demo e2e/kubeletclient e2e/kubernetes
check-go: ## Lint the Go modules, with every build tag; MODULES=e2e selects one
	status=0; for module in $(MODULES); do (cd $$module && $(LINT) run) || status=1; done; exit $$status

BUILD_TAGS = $(shell sed -n '/build-tags:/{n;s/[][ ]//g;p;}' .golangci.yml)
FIX_FLAGS = -diff
# go fix also analyzes every dependency, which takes many minutes for the modules that import Kubernetes itself.
check-fix: ## Show what go fix would modernize; FIX_FLAGS= applies it
	status=0; for module in $(filter-out e2e/kube%,$(MODULES)); do \
		go -C $$module fix -tags $(BUILD_TAGS) $(FIX_FLAGS) ./... || status=1; \
	done; exit $$status

$(PYTHON_LINT)/installed: deploy/python/requirements-lint.txt
	python3 -m venv $(@D)
	$(@D)/bin/pip install -q --disable-pip-version-check -r $<
	touch $@

# The package has its own settings for mypy, and tests need no types.
check-python: $(PYTHON_LINT)/installed ## Lint the Python files and check their types (needs Python)
	$(PYTHON_LINT)/bin/ruff check --no-cache
	$(PYTHON_LINT)/bin/ruff format --no-cache --diff
	cd deploy/python && $(PYTHON_LINT)/bin/mypy --cache-dir $(PYTHON_LINT)/cache
	$(PYTHON_LINT)/bin/ruff check --show-files --extend-exclude 'deploy/python/build,deploy/python/shardwell,tests,test_*.py' | \
		xargs -d '\n' $(PYTHON_LINT)/bin/mypy --cache-dir $(PYTHON_LINT)/cache

check-release: ## Test the alert rules and lint the workflows (needs promtool)
	promtool check rules deploy/helm/shardwell/alerts.yaml
	promtool test rules deploy/prometheus/alerts_test.yaml
	go run $(ACTIONLINT)

# Cached results would repeat a skip after the machine has gained what the test needs.
test: binaries ## Run the short package tests and try each main feature; SHORT= adds the long tests
	@echo 'Running the tests.'
	@$(if $(OMITTED),echo 'Those of the Kubernetes controller are left for `make test-all`.')
	@e2e/progress testing go run ./internal/testsummary \
		$(MAKE) -s quick BESIDE_NODE=smoke TEST="$(UNIT) -json -run '$(TESTS)'"

test-all: unit smoke e2e simulate ## Run all package tests, end-to-end tests and simulations (needs root)

SHORT = -short
PACKAGES = ./...
TESTS =
# The Kubernetes controller's libraries take minutes to compile, so a short run of all packages omits it.
CONTROLLER := /cmd/shardwell-controller /deploy/controller /deploy/csi/controller/kubeapi
OMITTED = $(and $(SHORT),$(filter ./...,$(PACKAGES)),$(CONTROLLER))

# The cluster tests in internal/node mostly wait for timers, so several run at once, and in a short run the smoke tests
# join them. They run apart from CPU-bound tests, whose load would trigger hedged requests and change the origin counts.
# The long tests of internal/simulation belong to simulate.
quick: preflight ## Run the short package tests, unless their results are cached
	@packages=$$(go list $(PACKAGES)) || exit; status=0; \
	if most=$$(echo "$$packages" | grep -Ev -e '/internal/(node$(if $(SHORT),,|simulation))$$' $(OMITTED:%=-e %)); then \
		$(TEST) $(SHORT) -p $(if $(SHORT),4,3) $$most || status=1; \
	fi; \
	$(MAKE) -s -k -j $(if $(SHORT),2,1) -o binaries quick-node $(BESIDE_NODE) || status=1; \
	exit $$status

quick-node:
	if node=$$(go list $(PACKAGES) | grep '/internal/node$$'); then $(TEST) $(SHORT) -parallel 6 $$node; fi

unit: ## Run the package tests in full, except the simulations
	$(MAKE) quick SHORT= TEST="$(UNIT)"

smoke: binaries ## Try each main feature with real nodes, and with mounts if the machine allows them
	cd e2e/demo && SHARDWELL_BIN=$(CURDIR)/bin/shardwell $(TEST) -count=1 -parallel 4 .

PYTHON ?= python3
test-python: ## Run the Python package's tests with PYTHON=python3
	cd deploy/python && $(PYTHON) -B -m unittest

E2E_VENV = $(or $(CACHE),$(CURDIR)/.cache)/venv
LATEST_PYTHON := 3.15
LATEST_VENV = $(E2E_VENV)-$(LATEST_PYTHON)
site_packages = $$($(1)/bin/python -c 'import site; print(site.getsitepackages()[0])')

# This environment has only the packages that are compiled for one version of Python. It takes the others, with several
# gigabytes of CUDA libraries, from the environment of e2e/setup. PYENV_VERSION overrides .python-version.
$(LATEST_VENV)/installed: e2e/setup
	./e2e/setup
	PYENV_VERSION=$(LATEST_PYTHON) python$(LATEST_PYTHON) -m venv --clear $(@D)
	$(@D)/bin/pip install -q --no-cache-dir --disable-pip-version-check --no-deps \
		$$($(E2E_VENV)/bin/pip freeze | grep -iE '^(torch|numpy|pillow)==')
	echo $(call site_packages,$(E2E_VENV)) >$(call site_packages,$(@D))/e2e.pth
	touch $@

test-python-latest: $(LATEST_VENV)/installed ## Run them with the latest Python, which must be installed (needs root)
	$(MAKE) test-python PYTHON=$(LATEST_VENV)/bin/python

e2e-setup: build
	./e2e/setup

e2e: e2e-setup ## Run the end-to-end tests (needs root)
	SHARDWELL_BIN=$(CURDIR)/bin/shardwell ./e2e/run
	$(MAKE) test-python PYTHON=$(E2E_VENV)/bin/python
	$(E2E_GO) -C e2e/kubernetes test -count=1 -timeout 15m ./image ./chart

# These packages share state between goroutines on the paths of reads and writes.
CONCURRENT := ./objstore ./base/budget ./objstore/origin ./cache ./cache/mem ./cache/meta \
	./peer ./peer/health ./peer/replicated ./peer/rpc ./peer/slow ./peer/transfer \
	./fuse ./fuse/handover ./fuse/kernel ./fuse/writable ./fuse/writable/staging \
	./internal/auth ./internal/mount ./internal/dataset/pull \
	./internal/write/direct ./internal/write/journal ./internal/write/notice ./internal/write/blobstore
# So do these, but their full tests take many minutes with the race detector.
CONCURRENT_SHORT := ./cache/disk ./internal/write/writeback

race: ## Run the tests of the concurrent packages with the race detector; BRIEF=1 only the short ones (needs gcc)
	$(RACE) $(if $(BRIEF),-short) -timeout 60m $(CONCURRENT)
	$(RACE) -short $(CONCURRENT_SHORT)

# .ci/run fills the build cache for the later parts of e2e and for race while earlier tests wait for timers.
precompile:
	go -C e2e/kubernetes test -exec true ./image ./chart >/dev/null
	CGO_ENABLED=1 go build -race $(CONCURRENT) $(CONCURRENT_SHORT)

SCHEDULES ?= 10
simulate: ## Run broadcasts, a data center's rates and SCHEDULES=10 series of faults, in virtual time
	$(MAKE) -j 2 simulate-rates simulate-faults

# Virtual time keeps only about one core busy, so the two halves run at once.
SIMULATE := $(UNIT) -tags simulation -timeout 60m ./internal/simulation
RATE_TESTS := TestDatacenter|TestSickNodeAtEachLinkRate|TestHealthyMembersAreNotExcluded
simulate-rates:
	$(SIMULATE) -run '$(RATE_TESTS)'
simulate-faults:
	$(SIMULATE) -skip 'TestScale|$(RATE_TESTS)' -schedules $(SCHEDULES)

##@ Slow suites

# With BRIEF=1, as in a release, some suites omit what others test, and repeat less.
BRIEF =

qualify: ## Run the steps of a release against BASE=COMMIT; STEPS="ci soak" selects some, and none only prints the results
	./e2e/qualify '$(BASE)' $(STEPS)

race-all: e2e-setup ## Run every package's short tests, and real daemons, with the race detector (needs root and gcc)
	./e2e/race $(MAKE) -k -j 1 race-packages race-daemons

race-packages:
	$(RACE) $(SHORT) -timeout 60m \
		$$(go list $(PACKAGES) $(if $(BRIEF),| grep -vxF "$$(go list $(CONCURRENT) $(CONCURRENT_SHORT))"))

# Some code runs in parallel only if the machine seems to have many cores.
RACE_DAEMONS := SHARDWELL_BIN=$(CURDIR)/bin/race/shardwell $(UNIT) -exec 'env GOMAXPROCS=16'
race-daemons:
	CGO_ENABLED=1 $(BUILD) -race -o bin/race/ ./cmd/shardwell ./cmd/shardwell-keeper
	cd e2e/demo && $(RACE_DAEMONS) -parallel 1 .
	cd e2e && $(RACE_DAEMONS) -tags combinations -v -parallel 3 -timeout 3h ./combinations \
		-cases '$(CASES)' $(if $(BRIEF),-only-pairs)

test-places: preflight ## Run demo and test as a user and in imitated containers; PLACES=user selects one (needs root and fuse3)
	./e2e/places $(PLACES)

test-console: ## Test the web console in Chromium; SCREENSHOTS=DIR keeps the images (needs root to install it)
	command -v $${CHROMIUM:-chromium} || { e2e/apt-get update -q && e2e/apt-get install -q -y --no-install-recommends chromium; }
	$(UNIT) -tags browser -run TestBrowser ./internal/observe/console

$(S3_SERVERS):
	micromamba create -y -p $@ -c conda-forge minio-server seaweedfs rclone

$(EMULATORS):
	GOFLAGS= GOBIN=$@.tmp/bin go install $(FAKE_GCS_SERVER)
	npm install --global --prefix $@.tmp $(AZURITE)
	mv $@.tmp $@

conformance: export PATH := $(PATH):$(S3_SERVERS)/bin:$(EMULATORS)/bin:$(CURDIR)/.cache/bin:$(CURDIR)/e2e/ceph
conformance: e2e-setup | $(S3_SERVERS) $(EMULATORS) ## Test against S3 servers, cloud emulators and the kubelet's client (needs root, micromamba and npm)
	./e2e/ceph/setup
	go test -count=1 -tags conformance -run 'TestServers|TestStandIns' -v ./objstore/s3 ./objstore/cloud
	$(E2E_GO) -C e2e test -count=1 -tags conformance -timeout 30m -v ./origins
	$(E2E_GO) -C e2e/kubeletclient test -count=1 -timeout 15m ./...

# Runs the release of Go that the module in $(1) names. Nodes of 0.7 cannot serve peers if Go 1.27 has compiled them.
own_go = GOTOOLCHAIN=go$$(sed -n 's/^go //p' $(1)/go.mod) go -C $(1)

UPGRADE_FROM = $(shell cat e2e/testdata/upgrade-from)
EARLIER = $(CURDIR)/bin/earlier

e2e-upgrade: e2e-setup ## Upgrade a cluster of an earlier commit node by node (needs root and the git history)
	rm -rf $(EARLIER) && mkdir -p $(EARLIER)/src
	git archive -o $(EARLIER)/src.tar $(UPGRADE_FROM)
	tar -xf $(EARLIER)/src.tar -C $(EARLIER)/src
	$(call own_go,$(EARLIER)/src) build -buildvcs=false -ldflags=-s -o $(EARLIER)/ ./cmd/shardwell
	rm -rf $(EARLIER)/src $(EARLIER)/src.tar
	E2E_EARLIER_BIN=$(EARLIER)/shardwell $(E2E_GO) -C e2e test -tags upgrade -count=1 -run TestRollingUpgrade .

e2e-eviction: e2e-setup ## Test full caches with shards, striped and small files, records and tenants (needs root)
	$(E2E_GO) -C e2e test -count=1 -timeout 120m -v -run TestFullCache . -all-shapes $(if $(BRIEF),-brief)

e2e-overload: e2e-setup ## Check ten times that nodes beside 40 busy processes exclude no owner (needs root)
	$(E2E_GO) -C e2e test -tags overload -count=10 -timeout 30m -v -run TestOverloadExcludesNoOwner .

# The cases mostly wait for their faults to end, so several run at once.
e2e-combinations: e2e-setup ## Run user tasks with every pair of settings; BASE=COMMIT compares, CASES=REGEXP selects (needs root)
	$(if $(BASE),$(MAKE) $(abspath $(BASE_BIN)))
	$(E2E_GO) -C e2e test -tags combinations -ldflags=-s -vet=off -count=1 -v -parallel 4 -timeout 60m ./combinations \
		-cases '$(CASES)' $(if $(BASE),-base $(abspath $(BASE_BIN)))

# The drills mostly wait for Prometheus, so several run at once.
e2e-alerts: e2e-setup ## Fire every alert with a real fault and real Prometheus; DRILLS=REGEXP selects (needs root)
	./e2e/alerts/setup
	$(E2E_GO) -C e2e test -tags alerts -ldflags=-s -vet=off -count=1 -v -parallel 4 -timeout 30m ./alerts \
		-run '/($(DRILLS))'

e2e-month: e2e-setup ## Age four nodes with a month of jobs; MONTH_FLAGS="-days 5 -seed 2" varies it (needs root)
	$(E2E_GO) -C e2e test -tags month -ldflags=-s -vet=off -count=1 -v -timeout 60m ./month $(MONTH_FLAGS)

e2e-package: export ARCH = $(shell go env GOARCH)
e2e-package: build ## Install, upgrade and remove the deb in a temporary container with systemd (needs root)
	install -D -t bin/linux-$(ARCH) bin/shardwell bin/shardwell-keeper
	VERSION=$(VERSION) $(PACKAGE) --target bin/old.deb
	VERSION=$(VERSION)+next $(PACKAGE) --target bin/new.deb
	./e2e/packages/run bin/old.deb bin/new.deb

FUZZ_TIME ?= 1m
fuzz: ## Run each fuzz target for FUZZ_TIME=1m; FUZZ_FLAGS="-parallel 1" uses one worker
	./e2e/fuzz $(FUZZ_TIME) $(FUZZ_FLAGS)

e2e-kernels: ## Test old kernels, 64 KiB pages and arm64 under QEMU; KERNELS="5.10 6.1 64k arm64" (needs root)
	./e2e/kernels/run $(KERNELS)

e2e-frameworks: e2e-setup ## Test with current torch, transformers, pyarrow and llama.cpp (needs micromamba)
	./e2e/frameworks/setup-serving
	./e2e/frameworks/setup-composer
	$(FRAMEWORKS) -v

e2e-kubernetes: export ARCHES = $(shell go env GOARCH)
e2e-kubernetes: e2e-setup ## Test in a two-node Kubernetes (needs micromamba); PODS_FLAGS="-run NAME" selects tests
	./e2e/frameworks/setup-serving
	./e2e/kubernetes/build.sh
	$(MAKE) image VERSION=$(VERSION)-next ARCHIVE=$(CURDIR)/bin/shardwell-image-next.tar
	$(E2E_GO) -C e2e/kubernetes test ./pods -ldflags=-s -vet=off -v -count=1 -parallel 10 -timeout 90m $(PODS_FLAGS)

# BRIEF does not shorten the attack, because a node's memory is flat only once its caches of names are full.
SOAK ?= 30m
PROGRAMS ?= $(if $(BRIEF),2,100)
SOAK_SEEDS = $(if $(BRIEF),200,1000)
SOAK_KILLS = $(if $(BRIEF),20,100)
# The target simulate runs these.
SIMULATED_RATES := HealthyMembers/^(0.2|10)G
soak: e2e-setup ## Run long generated tests, 100 kills, PROGRAMS=100 programs and a SOAK=30m attack (needs root)
	go test -count=1 -run TestRefusedPublishes ./deploy/csi -publishes 2400
	go -C internal/simulation test -tags simulation -timeout 60m -run SickNodesInLarger -nodes 100
	go -C internal/simulation test -tags simulation -timeout 60m -run "EachLinkRate|HealthyMembers|CostOfTest" -all-rates \
		$(if $(BRIEF),-skip '$(SIMULATED_RATES)')
	go -C internal/objects test -timeout 30m -run '^TestRandomHistories$$' -histories $(SOAK_SEEDS)
	go -C internal/write/writeback test -timeout 60m -run FaultSchedules -schedules $(SOAK_SEEDS)
	go -C internal/write/writeback test -timeout 60m -run ScaleOf -files 10000
	$(BENCH) '^checkpoint(Kills|Memory)$$' -checkpoint-kills $(SOAK_KILLS)
	$(E2E_GO) -C e2e test -count=1 -timeout 4h -v -run '^TestRandom(Programs|ProgramsAcrossNodes|Saves)$$' . \
		-programs $(PROGRAMS)
	$(E2E_GO) -C e2e test -count=1 -timeout 0 -v ./stress -soak $(SOAK)

# Selects the Kubernetes that build.sh has downloaded to the directory $(1).
with_kubernetes = KUBEBUILDER_ASSETS=$(CURDIR)/.cache/kubernetes/$(1)/bin \
	PATH="$(CURDIR)/bin:$(CURDIR)/.cache/kubernetes/$(1)/bin:$$PATH"

# The test of permissions needs an admission policy, which Kubernetes 1.29 does not have by default.
e2e-controller: ## Test Datasets against real API servers, including the oldest supported one (needs micromamba)
	$(BUILD) -o bin/ ./cmd/...
	./e2e/kubernetes/build.sh download_kubernetes
	$(call with_kubernetes,conda) \
		$(UNIT) -tags apiserver -timeout 30m -bench . -benchtime 1x ./cmd/shardwell-controller \
		$(if $(BRIEF),-datasets 100 -nodes 250)
	./e2e/kubernetes/build.sh download_oldest_kubernetes
	$(call with_kubernetes,oldest) \
		$(UNIT) -tags apiserver -run TestDatasets -skip TestDatasets/Permissions ./cmd/shardwell-controller

##@ Benchmarks (one JSON line per measure; BENCH_FLAGS="-rounds 1" shortens most)

bench-page: e2e-setup ## Measure and publish the main figures, or PARTS of e2e/plot/measure (needs micromamba)
	./e2e/frameworks/setup && ./e2e/baselines/setup
	SHARDWELL_BIN=$(CURDIR)/bin/shardwell e2e/plot/measure $(or $(PARTS),summary)

# The binary of a commit, by its full hash.
BUILDS := $(CURDIR)/.cache/builds
$(BUILDS)/%/shardwell:
	rm -rf $(@D) && mkdir -p $(@D)/src
	git archive -o $(@D)/src.tar $*
	tar -xf $(@D)/src.tar -C $(@D)/src
	$(call own_go,$(@D)/src) build -buildvcs=false -ldflags=-s -o $@ ./cmd/shardwell
	rm -rf $(@D)/src $(@D)/src.tar

BASE_HASH = $(or $(shell git rev-parse -q --verify '$(BASE)^{commit}'),$(error BASE must name a commit))
BASE_BIN = $(BUILDS)/$(BASE_HASH)/shardwell
# These keep each measure near or below 30 s per build and round.
COMPARE_FLAGS := -rows cap100 -epochs 2 -broadcast-mib 256 -loader-cases 1:30:128 \
	-loaders 'get_tensor|image_folder|lmdb|memmap|parquet_table|sqlite|webdataset|zarr'

bench-compare: e2e-setup ## The headline measures against BASE=COMMIT; MEASURE=restore selects one (needs micromamba)
	$(MAKE) $(abspath $(BASE_BIN))
	./e2e/frameworks/setup && ./e2e/baselines/setup
	$(E2E_GO) -C e2e run ./bench -rounds 3 -run '(?i)^compare$(subst _,,$(MEASURE))' \
		-base $(abspath $(BASE_BIN)) $(COMPARE_FLAGS) $(BENCH_FLAGS)

BENCHSTAT := go run golang.org/x/perf/cmd/benchstat@v0.0.0-20260929162123-406019bb8b68
READ_BENCHMARKS := -run '^$$' -bench 'Read|Cold|Stat|SmallObjects|FetchOver' -count 6 -p 1 \
	./cache ./cache/disk ./fuse ./peer/transfer

bench-go: ## The Go benchmarks of the read path against BASE=COMMIT
	rm -rf $(BUILDS)/go && mkdir -p $(BUILDS)/go/src
	git archive $(BASE_HASH) | tar -x -C $(BUILDS)/go/src
	$(call own_go,$(BUILDS)/go/src) test -buildvcs=false $(READ_BENCHMARKS) >$(BUILDS)/go/base
	go test $(READ_BENCHMARKS) >$(BUILDS)/go/head
	cd $(BUILDS)/go && $(BENCHSTAT) base head

bench-scale: e2e-setup ## Large clusters in virtual time, then real ones; NODES=N, MEASURE=shrink (needs 10 GiB of memory)
	go test -C internal/simulation -tags simulation -timeout 120m -run 'TestScale/$(MEASURE)' \
		-nodes $(or $(NODES),0) $(SCALE_FLAGS)
	$(BENCH) '(?i)^scale$(firstword $(subst _, ,$(MEASURE)))' -scale-nodes $(or $(NODES),0)

# The everyday and files groups need no frameworks. Neither do the datacenter groups, of which one round takes about an hour.
SLOWED = $(filter datacenter% slowed%,$(RUN))
bench: e2e-setup ## Other groups: RUN=broadcast, checkpoint, datacenter, distant, everyday, faults, files, records, rivals, sizing, slowed or training (needs micromamba)
	$(if $(SLOWED)$(filter everyday files%,$(RUN)),,./e2e/frameworks/setup && ./e2e/baselines/setup)
	$(BENCH) '^$(or $(RUN),$(error RUN must name a benchmark group, such as RUN=broadcast))'
	$(if $(filter files,$(RUN)),go -C fuse/namespace test -timeout 120m -run TestEpochBills -full-size)
