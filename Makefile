# Builds, runs and checks Quorate. `make help` lists the targets; CONTRIBUTING.md says more.
#
# The demo, the tests in Rust and the lints share the profile of plain `cargo run` and `cargo test`, which compiles
# quickly; PROFILE=release optimises the demo and those tests. The slow tests and the end-to-end tests are always
# optimised. CARGO_TARGET_DIR says where all of it is built, ./target by default.
#
# Only the last command of `demo` reads stdin. All others get /dev/null, so that a script piped into `make demo` reaches
# it whole.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build
.PHONY: build install deb planted report caught demo quick test test-e2e test-long upgrade model check fix
.PHONY: bench doc book help binary wheel npm clients build-tests previous prepare prepare-lints test-all
.PHONY: test-slow test-binary test-benchmarks

export CARGO_TARGET_DIR := $(abspath $(or $(CARGO_TARGET_DIR),target))
export PATH := $(PATH):$(HOME)/.cargo/bin
export RIVAL GUIDED

# Somewhere that needs no other user: under sudo there would be no Rust.
PREFIX := $(HOME)/.local
INSTALLED := $(DESTDIR)$(PREFIX)
OPTIMISED := $(CARGO_TARGET_DIR)/release/quorate
PROFILE := dev
BINARY := $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)/quorate
# `make -s` silences cargo too, but for errors.
QUIET := $(if $(findstring s,$(firstword -$(MAKEFLAGS))),--quiet)
# What is tested elsewhere must be what is committed.
LOCKED := $(if $(CI),--locked)

IN_PROFILE := --profile $(PROFILE) $(LOCKED)
# What runs for hours is always optimised.
LONG_TEST := cargo test --release $(LOCKED)
BASE := HEAD
SEEDS := 20000
# End-to-end tests mostly wait, so even two cores serve several of them.
WORKERS := 3
DONE :=
PYTEST := QUORATE="$(OPTIMISED)" NODE_PATH="$(CARGO_TARGET_DIR)/e2e/node_modules" \
	"$(CARGO_TARGET_DIR)/e2e/venv/bin/python" -B -m pytest

build: binary ## build the optimised binary and print its path (the default)
	@echo "$(OPTIMISED)"

# It shares all that is compiled, but has a target directory of its own, so it never replaces the sound binary.
# Only the command line is compiled again, without optimisation: no operation of a node passes through it.
planted: prepare ## build a binary whose nodes can be told to break a rule (--bug NAME), and print its path
	CARGO_BUILD_BUILD_DIR="$(CARGO_TARGET_DIR)" cargo build --release $(LOCKED) $(QUIET) --features planted-bugs \
		--config profile.release.package.quorate-cli.opt-level=0 --target-dir "$(CARGO_TARGET_DIR)/planted" </dev/null
	@install -D "$(CARGO_TARGET_DIR)/planted/release/quorate" "$(OPTIMISED)-planted"
	@echo "$(OPTIMISED)-planted"

install: prepare ## build a fully optimised binary, and install it with manual and completions, in ~/.local or PREFIX
	fastest=$$(scripts/build-fastest $(LOCKED) $(QUIET)); install -D "$$fastest" "$(INSTALLED)/bin/quorate"
	install -d "$(INSTALLED)/share/man/man1" "$(INSTALLED)/share/bash-completion/completions"
	"$(INSTALLED)/bin/quorate" man >"$(INSTALLED)/share/man/man1/quorate.1"
	"$(INSTALLED)/bin/quorate" completions bash >"$(INSTALLED)/share/bash-completion/completions/quorate"

deb: prepare ## make a Debian package of that binary, and print its path; for a release add GUIDED=yes
	@scripts/prepare --deb </dev/null
	@fastest=$$(scripts/build-fastest $(LOCKED) $(QUIET)); \
		scripts/build-deb "$$fastest" "$(CARGO_TARGET_DIR)/deb" </dev/null

wheel: ## build the Python package, and print its path
	@scripts/prepare --wheel </dev/null
	@scripts/build-wheel $(LOCKED) $(QUIET) </dev/null

npm: ## build the TypeScript package, and print its path
	@scripts/build-npm </dev/null

demo: test-binary ## run a real cluster with a prompt; ARGS='--nodes 5' and the like are passed on
	@exec "$(BINARY)" demo $(ARGS)

quick: prepare-lints ## check the uncommitted change, or all since the commit BASE; ARGS choose other tests
	@scripts/check-change "$(BASE)" $(ARGS) </dev/null

test: test-binary ## run the tests that need only what the build needs: those in Rust, with real processes too
	scripts/run-tests $(IN_PROFILE) </dev/null

test-slow: prepare ## run the tests in Rust that are slow without optimisation: more seeds, larger models, 5,000 joins
	$(LONG_TEST) --no-fail-fast --test model --test movement --test seeds --test transactions -- --ignored \
		--skip large_ --skip sixty_clusters --skip the_later_seeds --skip measure_ </dev/null

# A suite that fails does not hide the others. .ci/run names in DONE the targets that it makes itself.
test-all: ## run both, and the end-to-end tests
	@$(MAKE) --no-print-directory --keep-going $(DONE:%=--assume-old=%) test test-slow test-e2e

test-e2e: binary clients ## test with browsers, other languages, Redis libraries and packages; ARGS go to pytest
	@scripts/prepare --e2e </dev/null
	@scripts/prepare --scripts </dev/null
	$(PYTEST) tests/e2e --ignore tests/e2e/operations/test_upgrade.py --numprocesses $(WORKERS) $(ARGS) </dev/null

test-benchmarks: binary clients ## run each script in lab/benchmarks/ once, with tiny sizes; ARGS go to pytest
	@scripts/prepare --e2e </dev/null
	$(PYTEST) --config-file tests/e2e/pytest.ini tests/benchmarks $(ARGS) </dev/null

test-long: binary model ## run what takes hours: all models, SEEDS of each workload, the catalogue, API and install
	$(LONG_TEST) --test movement -- --ignored sixty_clusters </dev/null
	$(LONG_TEST) --test seeds -- --ignored the_later_seeds </dev/null
	$(LONG_TEST) --test damaged -- --ignored </dev/null
	$(LONG_TEST) --lib -- --ignored many_clears every_planted_bug </dev/null
	REDIS_SEEDS=1000..3000 $(LONG_TEST) --test drivers -- --include-ignored redis:: growth:: </dev/null
	MONTH_SEEDS=1..501 HEALTH_SEEDS=500 $(LONG_TEST) --test drivers -- --include-ignored month:: health:: </dev/null
	scripts/simulate-workloads "$(OPTIMISED)" $(SEEDS) "$(CARGO_TARGET_DIR)/failure" </dev/null
	"$(OPTIMISED)" sim --catalogue "$(CARGO_TARGET_DIR)/bug-catalogue.md" --trials 2 --seeds 2000 </dev/null
	KILLS=200 POWER_FAILURES=20 $(MAKE) --no-print-directory test-e2e ARGS='-k test_crashes'
	$(MAKE) --no-print-directory test-e2e ARGS='-m long'
	OPERATIONS=100000 $(MAKE) --no-print-directory test-e2e ARGS='-k test_dictionary'
	$(MAKE) --no-print-directory test-benchmarks
	scripts/check-api </dev/null
	scripts/check-install </dev/null

upgrade: binary clients ## take real nodes from the last release to this binary and back
	@scripts/prepare --e2e </dev/null
	@previous=$$(scripts/build-release </dev/null); \
		QUORATE_PREVIOUS=$$previous $(PYTEST) tests/e2e/operations/test_upgrade.py $(ARGS) </dev/null

model: prepare ## explore every configuration of the linearizable mode, the large ones too; takes many minutes
	$(LONG_TEST) --test model -- --include-ignored </dev/null

check: prepare-lints ## check format and lints, also of Python, shell and JavaScript
	cargo fmt --all --check </dev/null
	cargo fmt --manifest-path client/examples/shop/Cargo.toml --check </dev/null
	scripts/lint-scripts </dev/null
	cargo clippy --workspace --all-targets $(LOCKED) $(QUIET) -- -D warnings </dev/null
	cargo clippy --package quorate-client --no-default-features $(LOCKED) $(QUIET) -- -D warnings </dev/null
	scripts/cargo-shop clippy --all-targets $(QUIET) -- -D warnings

fix: prepare-lints ## format, and apply what Clippy can
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged $(QUIET) </dev/null
	cargo fmt --all </dev/null
	cargo fmt --manifest-path client/examples/shop/Cargo.toml </dev/null

bench: prepare ## measure the binary of `install`; ARGS go to the command; RIVAL='command' compares another store
	@fastest=$$(scripts/build-fastest $(LOCKED) $(QUIET)); \
		"$$fastest" bench --suite $(ARGS) $${RIVAL:+--rival "$$RIVAL"} </dev/null

report: test-binary ## compare three levels under faults, and check the report in a browser; see target/report
	@scripts/prepare --browser </dev/null
	@"$(BINARY)" compare --levels one,r2w2,linearizable --faults slow,partition --seconds 10 --seed 7 \
		--out "$(CARGO_TARGET_DIR)/report" </dev/null
	@scripts/check-report "$(CARGO_TARGET_DIR)/report/report.html" "$(CARGO_TARGET_DIR)/report/pictures" </dev/null

caught: planted ## probe and compare nodes with planted bugs: both must find them
	@scripts/catch-planted-bug "$(OPTIMISED)-planted" "$(CARGO_TARGET_DIR)/caught" </dev/null

doc: prepare ## build the API documentation, links checked
	RUSTDOCFLAGS='-D warnings -A rustdoc::private-intra-doc-links' \
		cargo doc --workspace --no-deps --document-private-items $(LOCKED) $(QUIET) </dev/null
	@echo "$(CARGO_TARGET_DIR)/doc/quorate/index.html"

book: ## build the documentation as a site, and print the path of its first page
	@scripts/prepare --book </dev/null
	@scripts/build-book "$(CARGO_TARGET_DIR)/mdbook/bin/mdbook" "$(CARGO_TARGET_DIR)/book" </dev/null

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.* ## \(.*\)/  \1\t\2/p' Makefile | expand -t 14

binary:
	@$(MAKE) --no-print-directory test-binary PROFILE=release

test-binary: export BUILD_BESIDE_ROCKSDB := $(PROFILE)
test-binary: prepare
	@[[ -e "$(BINARY)" ]] || echo 'quorate: the first build takes some minutes' >&2
	cargo build $(IN_PROFILE) $(QUIET) </dev/null

clients: prepare
	@WHEEL_PROFILE=dev $(MAKE) --no-print-directory wheel
	cargo build $(LOCKED) $(QUIET) --example driver --example cart </dev/null
	scripts/cargo-shop test --no-run $(QUIET)

build-tests: prepare
	cargo test $(IN_PROFILE) $(QUIET) --no-run </dev/null

previous:
	@scripts/build-release </dev/null

prepare:
	@scripts/prepare </dev/null

prepare-lints:
	@scripts/prepare --lints </dev/null
