# Start with `make demo` and `make test`.

CARGO ?= cargo
# With the features of the test build, `make test` does not compile the libraries and the programs again.
AS_IN_TESTS = --features patroni-ha/testing,patroni-host/testing

.PHONY: help demo check test test-all test-full search compare endurance test-image test-kubernetes lint deny fuzz bench docs build release package dist clean

help: ## Show this list
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## Start a three-node cluster and show it until Ctrl-C; DEMO="--mode sync" passes options
	@scripts/install-deps build postgres
	@echo "Building (the first time takes a few minutes)"
	@$(CARGO) build --bins $(AS_IN_TESTS)
	@exec "$${CARGO_TARGET_DIR:-target}/debug/patroni" demo $(DEMO)

check: ## Check formatting and clippy, and run the unit tests; do this before each commit
	@scripts/install-deps build tools
	@scripts/check

test: ## Run the unit tests, the simulation's stories and the main features on real servers; ONLY=NAME selects any tests
	@scripts/test $(ONLY)

test-all: ## Also run the linters, the rest of the simulation and all other tests on real servers, as CI does
	@scripts/test --all

test-full: ## Also run 5,000 simulated hours, all faults, and PostgreSQL 13, 17 and 18; PART=NAME runs one part
	@scripts/install-deps
	@scripts/install-deps drivers
	@scripts/test-full $(PART)

search: ## Simulate clusters from new seeds for MINUTES (10); also takes HOURS, KIND, JOBS, FROM and SEED
	@scripts/install-deps build
	@scripts/search

compare: ## Compare the outcomes of slow and dead parts with Python Patroni and the release in PREVIOUS; takes ONLY, AGENT, JOBS and QUICK
	@scripts/install-deps
	@scripts/compare

endurance: ## Run random commands and faults under an application; takes MINUTES, SEED, EVENTS, SETUP, AGENT and PREVIOUS
	@scripts/install-deps
	@scripts/endurance

test-image: ## Test the images, the compose demos and the Debian package on a Docker engine
	@scripts/test-image

test-kubernetes: ## Test the Helm chart on the cluster in KUBECONFIG, with the image in PATRONI_TEST_IMAGE
	@scripts/install-deps helm
	@scripts/test-kubernetes $(PART)

lint: ## Check formatting, clippy and documentation, with warnings as errors
	@scripts/install-deps build tools
	@scripts/lint

deny: ## Check the dependencies' advisories, licences and sources; DENY="bans licenses" selects checks
	@scripts/install-deps deny
	$(CARGO) deny check $(DENY)

fuzz: ## Fuzz every parser of external input for FUZZ_SECONDS (60) each
	@scripts/install-deps build
	@scripts/fuzz $${FUZZ_SECONDS:-60}

bench: ## Compare a release build with Python Patroni and pg_auto_failover; BENCH="--help" lists the options
	@scripts/bench $(BENCH)

docs: ## Build the manual in target/book
	@scripts/install-deps docs
	@scripts/docs

build: ## Build debug binaries in target/debug
	@scripts/install-deps build
	$(CARGO) build --bins $(AS_IN_TESTS)

release: ## Build optimised binaries in target/release
	@scripts/install-deps build
	$(CARGO) build --release --bins

package: ## Build a Debian package in target/debian
	@scripts/install-deps build package
	@scripts/package

dist: ## Build a .deb, an .rpm and a tarball with checksums in target/dist
	@scripts/install-deps build package rpm
	@scripts/dist

clean: ## Remove build output
	$(CARGO) clean
