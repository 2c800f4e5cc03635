# `make run` starts a demo; `make test` and `make system` run the tests. All install missing tools.
.DEFAULT_GOAL := help
.PHONY: help setup build binaries cross-binaries release run demo leases test system tiers check soak unit conformance conformance-release lint fmt docs book bench sim e2e

help: ## Show this list
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 22

setup: ## Install missing tools and clients (git-ignored, under .cache/)
	@scripts/setup

build: ## Build everything once, tests included
	cargo build --locked --workspace --all-targets

binaries: ## Build the release binaries, with profile-guided optimisation
	cargo build --locked --release --bins -p waybill-operator
	scripts/pgo

OTHER_MACHINE = $(if $(filter aarch64,$(shell uname -m)),x86_64,aarch64)
IMAGES ?= target/cross-images
HAS_NPM = $(shell command -v npm)

cross-binaries: ## Build the release binaries for the other of amd64 and arm64
	scripts/cross $(OTHER_MACHINE) --release

target/cross-images: cross-binaries
	scripts/images --from target/$(OTHER_MACHINE)-unknown-linux-gnu/release --out $@

release: binaries $(IMAGES) ## Pack images, chart, manifests and packages into target/dist (docs/releases.md)
	scripts/images --from target/release --out target/images
	rm -rf target/dist target/packages
	$(if $(HAS_NPM),scripts/packages --out target/packages target/images $(IMAGES),\
		@echo "release: the packages for pip and npm are left out: install Node to get them")
	scripts/release --out target/dist --registry "$(REGISTRY)" \
		$(if $(HAS_NPM),--packages target/packages) target/images $(IMAGES)
	@scripts/test --due

run: ## Build, and show jobs that outlive a killed worker and a stopped broker
	@scripts/demo/run

demo: run ## The same as run

leases: ## Measure batched lease changes, and kill workers and sidecars with renewal on and off
	@scripts/demo/leases

test: tiers ## Run lint, the Rust tests, simulation, demo and Python client (needs Rust and Python)
	@:

system: tiers ## Run the other clients, failures, object stores and Kubernetes (root, Java, Node, Go)
	@:

# `make test system` is one run: the tiers share setup, build, idle time and the closing line.
tiers:
	@scripts/test $(addprefix --tier=,$(filter test system,$(MAKECMDGOALS)))

check: ## Run the lints and unit tests of what changed
	@scripts/setup lint
	@scripts/check

soak: ## Run the long checks, the due ones first; MINUTES=60 starts none after an hour
	@scripts/test --soak $(if $(MINUTES),--minutes=$(MINUTES))

unit: ## Run only the Rust tests
	@scripts/setup unit
	@scripts/test build rust

conformance: setup ## Run the published clients against Waybill
	@scripts/test build conformance

conformance-release: setup binaries ## Run the published clients against the release binaries
	@WAYBILL_BIN_DIR="$(CURDIR)/target/release" scripts/conformance

e2e: setup ## Start a Kubernetes cluster and test on it (needs root, and micromamba or Go)
	@scripts/test build e2e

sim: ## Run broker and sidecar 1000 times with simulated time, network and disk
	@scripts/sim

lint: ## Check format, clippy, licences, rustdoc, Python and the repository's rules
	@scripts/setup lint
	@scripts/lint

fmt: ## Format the Rust code
	cargo fmt --all

docs: setup ## Regenerate the generated files in docs/, crds/ and charts/
	WAYBILL_WRITE_DOCS=1 cargo test --locked -p waybill -p waybill-ops generated_docs
	cargo run --locked -q -p waybill-operator -- crds && cp crds/*.yaml charts/waybill/crds/
	charts/dashboards.py && .cache/tools/bin/python charts/readme.py

book: ## Build the manual as a book with search, in target/book
	@scripts/setup book
	@scripts/book

bench: ## Measure against Apache RocketMQ, NATS and the disk (takes about four hours)
	@bench/run
