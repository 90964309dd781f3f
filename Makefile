# The two commands a newcomer needs are `make demo` and `make test`.

CARGO ?= cargo

.PHONY: help demo test test-full test-image lint fuzz build release package clean

help: ## Show this list
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## Start a three-node cluster and show it until Ctrl-C; DEMO="--mode sync" passes options
	@scripts/install-deps build postgres
	@echo "Building (the first time takes some minutes)"
	@$(CARGO) build --bins
	@exec "$${CARGO_TARGET_DIR:-target}/debug/patroni" demo $(DEMO)

test: ## Everything that guards a change: formatting, lints, unit tests, simulation, real clusters
	@scripts/install-deps
	@scripts/test

test-full: ## The same, 20,000 simulated hours, all faults, and PostgreSQL 13, 17 and 18; PART=NAME runs one part
	@scripts/install-deps
	@PATRONI_TEST_FULL=1 scripts/test $(PART)

test-image: ## Images, compose demonstrations and the Debian package on a Docker engine, from this working tree
	@scripts/test-image

lint: ## Formatting, clippy and documentation, warnings as errors
	@scripts/install-deps build
	@scripts/lint

fuzz: ## Fuzz every reader of outside input for FUZZ_SECONDS (60) each
	@scripts/install-deps build
	@scripts/fuzz $${FUZZ_SECONDS:-60}

build: ## Debug binaries in target/debug
	@scripts/install-deps build
	$(CARGO) build --bins

release: ## Optimised binaries in target/release
	@scripts/install-deps build
	$(CARGO) build --release --bins

package: ## A Debian package in target/debian
	@scripts/install-deps build
	@scripts/package

clean: ## Remove what was built
	$(CARGO) clean
