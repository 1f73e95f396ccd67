# `make start` runs one node on local directories, `make cluster` runs three nodes as a cluster, and `make test` runs
# the checks and tests. Each creates the virtual environment (.venv) first. They require only Python 3.15 or newer,
# and make.

PYTHON ?= python3
BIN := .venv/bin
STAMP := .venv/.installed
CLIENTS := boto3 awscli s3cmd minio s3fs
CLIENT_STAMPS := $(CLIENTS:%=.cache/clients/%/.installed)
DEBIAN_PACKAGES := rclone restic rsync curl nginx-light chromium-headless-shell prometheus nats-server redis-server postgresql slapd
WORKERS ?= $(shell nproc)
PIP := -m pip --quiet --disable-pip-version-check --no-input

.PHONY: start cluster chaos docs test suite bytecode quick check fmt lint types long sim e2e postgres interop kubernetes disks disk-packages load bench soak fuzz proofs dist env clients debian-packages application-packages lock clean

start: .venv/.runtime
	@exec $(BIN)/python -m cli.demo.quickstart

cluster: .venv/.runtime
	@exec $(BIN)/python -m cli.demo.quickcluster

MINUTES ?= 5
chaos: .venv/.runtime
	@$(BIN)/storectl chaos --minutes $(MINUTES)

env: $(STAMP)

# A failed attempt may leave an environment without pip, which must not be used.
.venv/bin/python:
	@echo "creating .venv"
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15) and "storectl needs Python 3.15 or newer; set PYTHON=")'
	@$(PYTHON) -m venv .venv || { rm -rf .venv; exit 1; }

.venv/.runtime: requirements.txt pyproject.toml | .venv/bin/python
	@echo "installing storectl"
	@$(BIN)/python $(PIP) install --require-hashes -r requirements.txt
	@$(BIN)/python $(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

$(STAMP): requirements-dev.txt .venv/.runtime
	@echo "installing the tools for checks and tests"
	@$(BIN)/python $(PIP) install --no-compile --require-hashes -r requirements-dev.txt
	@touch $@

.cache/clients/%/.installed: tests/support/e2e/clients/%.txt | .venv/.runtime
	@echo "installing the S3 client $*"
	@mkdir -p $(@D)
	@$(PYTHON) -m venv --clear --without-pip $(@D)
	@$(BIN)/python $(PIP) --python $(@D)/bin/python install --no-compile --require-hashes -r $<
	@touch $@

clients: $(CLIENT_STAMPS)

# The only step that needs root. Without root, the tests that need these programs are skipped and listed.
# It uses sudo only if SUDO=sudo is given, or CI is set. A temporary policy-rc.d keeps services from starting.
SUDO = $(if $(CI),sudo --non-interactive)
debian-packages:
	@for package in $(DEBIAN_PACKAGES); do \
	  PATH=$$PATH:/usr/sbin command -v $${package%-light} >/dev/null || ls /usr/lib/$$package/*/bin/initdb >/dev/null 2>&1 \
	    || dpkg-query --status $$package 2>/dev/null | grep -q 'ok installed' || missing="$$missing $$package"; \
	done; \
	[ -n "$$missing" ] || exit 0; \
	[ "$$(id -u)" = 0 ] || { sudo="$(SUDO)"; [ -n "$$sudo" ]; } && $$sudo sh tests/support/install-packages.sh $$missing \
	  || echo "missing Debian packages:$$missing. To install them with apt-get, run make again with SUDO=sudo."

# Many containers disable Python's bytecode cache. The tests start hundreds of processes, and without the cache each
# would recompile all its modules.
test quick long sim e2e postgres interop kubernetes disks load bench soak: export PYTHONDONTWRITEBYTECODE =

# Run more jobs than there are cores, because downloads and tests with real nodes are idle half of the time. A worker
# takes whole files, so that it starts the node or the browser of a file only once. tests/conftest.py orders them.
# The static checks run beside the tests, and fill the gaps that remain. They print nothing unless they fail.
JOBS = $$(($(WORKERS) * 2))
test:
	@$(MAKE) --no-print-directory --jobs=$$(($(JOBS) + 1)) suite types lint

suite: debian-packages bytecode clients
	@$(BIN)/pytest --numprocesses $(JOBS) --dist loadfile --no-loadscope-reorder --quiet -m "not long and not interop"

# Compiles the tests and what they import once. Otherwise all workers would do that at the same time.
bytecode: $(STAMP)
	@$(BIN)/pytest --collect-only --quiet >/dev/null || true  # the workers report any error

quick: $(STAMP)
	@$(BIN)/pytest --numprocesses $(WORKERS) --quiet -m "not slow and not long and not e2e and not interop"

check: lint types quick

fmt: $(STAMP)
	@$(BIN)/ruff format --quiet .
	@$(BIN)/ruff check --quiet --fix .

# Ruff has most rules of flake8-async, and applies them to all files. The others concern nurseries, generators and
# cleanup after a cancellation. flake8-async is slow, so it reads only the files that have one of these, and leaves
# its slowest rule, ASYNC100, to Ruff.
WITH_CLEANUP := git grep --files-with-matches --all-match --extended-regexp -e 'async def' \
  -e 'finally:|BaseException|Cancelled|__aexit__|open_nursery|yield' -- 'cluster/*.py' 's3/*.py' 'cli/*.py' 'ext/*.py'
lint: $(STAMP)
	@mkdir -p .cache
	@$(BIN)/ruff format --quiet --check .
	@$(BIN)/ruff check --quiet .
	@$(BIN)/python -m tests.support.import_rule
	@$(BIN)/python -m tests.support.readability_rule
	@$(BIN)/python -m tests.support.presence_rule
	@$(WITH_CLEANUP) | nice xargs -P $(WORKERS) -n 20 $(BIN)/flake8-async --enable ASYNC1,ASYNC2 --disable ASYNC100,ASYNC114,ASYNC119,ASYNC120,ASYNC124
	@$(BIN)/lint-imports >.cache/lint-imports.txt 2>&1 || (cat .cache/lint-imports.txt; exit 1)

types: $(STAMP)
	@nice $(BIN)/mypy --no-error-summary

.cache/zensical/.installed: tests/docs/requirements.txt | .venv/.runtime
	@echo "installing the site generator"
	@$(PYTHON) -m venv --clear --without-pip $(@D)
	@$(BIN)/python $(PIP) --python $(@D)/bin/python install --require-hashes -r $<
	@touch $@

# Regenerates the pages that are derived from the code, and builds the site. A test fails if those pages are stale.
docs: $(STAMP) .cache/zensical/.installed
	@$(BIN)/python -m tests.docs.generate
	@$(BIN)/python -m tests.support.s3.compatibility
	@$(BIN)/python -m tests.e2e.grpc.schema
	@.cache/zensical/bin/python -m tests.docs.site

# The tests that take too long for `make test`, except those of the simulator. CASES= selects tests, as -k does.
long: $(STAMP) clients debian-packages
	@$(MAKE) --no-print-directory debian-packages DEBIAN_PACKAGES="bindfs e2fsprogs"
	@$(BIN)/pytest --quiet --numprocesses $(WORKERS) --dist worksteal -m "long and not interop and not sim" \
	  -k "$(CASES)" -o faulthandler_timeout=1200

# tests/sim/worlds.py shares out the seeds. EFFORT=10 runs ten times as many.
EFFORT ?= 1
sim: $(STAMP)
	@$(BIN)/pytest --quiet --numprocesses $(WORKERS) --dist worksteal -m sim --effort $(EFFORT) -o faulthandler_timeout=0

e2e: $(STAMP) clients debian-packages
	@$(BIN)/pytest --quiet -m e2e

# The end-to-end tests of S3, with the drives of all nodes in PostgreSQL, except those that look into directories.
S3_TESTS := $(patsubst %,tests/e2e/s3/test_%.py,clients access dedup delegated_s3 expiry hosts reverse_proxy) \
  tests/e2e/node/test_change_feed.py tests/e2e/tier/test_node.py
postgres: $(STAMP) clients debian-packages
	@$(BIN)/pytest --quiet -k postgres tests/cluster/drives/contracts tests/ext/postgres tests/e2e/postgres
	@$(BIN)/pytest --quiet --postgres $(S3_TESTS) -k 'not (on_a_drive or too_few_drives or read_nothing or salvage or guide)'

# Clients that are too large for `make test`. Needs micromamba on the PATH, which installs them from conda-forge.
.cache/interop/bin/tofu:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/interop --override-channels --channel conda-forge \
	  opentofu=1.11 terraform-provider-aws=6.46 minio-client=2025.08

.cache/containers/bin/bwrap:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/containers --override-channels --channel conda-forge \
	  docker-compose bubblewrap

.cache/kubernetes/bin/kubelet:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/kubernetes --override-channels --channel conda-forge \
	  kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd

.cache/grpcurl/bin/grpcurl:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/grpcurl --override-channels --channel conda-forge grpcurl

.cache/traefik/bin/traefik:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/traefik --override-channels --channel conda-forge traefik=3.7

.cache/key-servers/bin/vault:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/key-servers --override-channels --channel conda-forge \
	  vault=2.0 moto=5.1 flask flask-cors

.cache/minio/bin/minio:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/minio --override-channels --channel conda-forge \
	  minio-server=2025.01.20.14.49.07

.cache/stores/bin/garage:
	@micromamba create --quiet --yes --prefix $(CURDIR)/.cache/stores --override-channels --channel conda-forge \
	  garage=2.2.0 seaweedfs=4.18 rclone=1.73

# MinIO's SDKs. They need go, mvn and npm on the PATH. The module of minio-go comes with its functional tests,
# which are changed to run only the one that their argument names.
SDKS := $(CURDIR)/.cache/minio-sdks
$(SDKS)/go/functional-tests:
	@mkdir -p $(@D) && cd $(@D) && echo 'module functional-tests' >go.mod && go get github.com/minio/minio-go/v7@v7.0.84 \
	  && sed -E '/^func main/,$$s/(test[[:alnum:]]+)\(.*\)/if os.Args[1] == "\1" { & }/' \
	    "$$(go list -m -f '{{.Dir}}' github.com/minio/minio-go/v7)/functional_tests.go" >functional_tests.go \
	  && CGO_ENABLED=0 go build -mod=mod -o $@ functional_tests.go

$(SDKS)/java: tests/interop/minio-sdks/pom.xml
	@rm -rf $@ && mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DoutputDirectory=$@

$(SDKS)/node_modules/minio:
	@npm install --silent --ignore-scripts --prefix $(SDKS) minio@8.0.7

AWS_SDK := .cache/aws-sdk/node_modules/@aws-sdk/client-s3
$(AWS_SDK):
	@npm install --silent --ignore-scripts --prefix .cache/aws-sdk @aws-sdk/client-s3@3.1204.0

application-packages:
	@$(MAKE) --no-print-directory debian-packages DEBIAN_PACKAGES="buildah debootstrap docker-registry skopeo pgbackrest \
	  postgresql caddy haproxy bindfs exfat-fuse exfatprogs"

INTEROP_PROGRAMS := .cache/grpcurl/bin/grpcurl .cache/interop/bin/tofu .cache/containers/bin/bwrap .cache/minio/bin/minio \
  .cache/stores/bin/garage .cache/key-servers/bin/vault .cache/traefik/bin/traefik \
  $(SDKS)/go/functional-tests $(SDKS)/java $(SDKS)/node_modules/minio $(AWS_SDK)
interop: $(STAMP) clients .cache/clients/deltalake/.installed $(INTEROP_PROGRAMS) application-packages
	@$(BIN)/pytest --quiet -m interop -o faulthandler_timeout=1200

# The chart on a real Kubernetes, which stays in its own namespaces. Needs root. CASES= selects tests, as -k does.
KUBERNETES_PACKAGES := buildah debootstrap containerd crun containernetworking-plugins catatonit dnsmasq-base iptables \
  iproute2 e2fsprogs xfsprogs openssl procps
kubernetes: $(STAMP) .cache/kubernetes/bin/kubelet .cache/minio/bin/minio
	@$(MAKE) --no-print-directory debian-packages DEBIAN_PACKAGES="$(KUBERNETES_PACKAGES)"
	@$(BIN)/python -m tests.kubernetes --verbose -k "$(CASES)" -o faulthandler_timeout=3600

disk-packages:
	@$(MAKE) --no-print-directory debian-packages DEBIAN_PACKAGES="gcc libc6-dev xfsprogs e2fsprogs btrfs-progs iproute2"

# Faults below real file systems, on models of hard disks. Needs root. CASES= selects tests, as pytest's -k does.
disks: $(STAMP) disk-packages .cache/minio/bin/minio
	@$(BIN)/pytest --quiet --numprocesses $(JOBS) --dist worksteal -k "$(CASES)" -o faulthandler_timeout=1200 tests/disks

# Uploads to clusters with slow links, disks and processors, which then lose a machine, and a bystander beside a
# hostile caller. Needs root. It updates docs/reference/load.md. CASES= selects cells, as in "3-link-10 *-beside-*",
# and SOURCE= runs another checkout.
load: $(STAMP) disk-packages .cache/minio/bin/minio
	@set -f; $(BIN)/python -m tests.load $(SOURCE:%=--source=%) $(CASES)

# BASE=COMMIT compares with another commit, and PEER=minio with MinIO. BENCH= takes options and the names of cases.
# BASE=COMMIT BENCH=--bursts compares the CPU time of requests, even on a busy machine.
# PEER=minio BENCH=--disks=xfs compares on models of hard disks, and needs root.
# PEER=minio BENCH=--sizes measures a store at rest, and the ceiling of large machines.
# BENCH=--overload measures three nodes with full links, and without spare CPU.
# BENCH=--limping measures requests beside a drive that takes up to two seconds to answer, and needs root.
bench: $(STAMP) $(if $(filter minio,$(PEER)),.cache/minio/bin/minio)
	@$(BIN)/python -m tests.bench $(BASE:%=--base=%) $(PEER:%=--peer=%) $(BENCH)
	@$(if $(BASE)$(PEER)$(BENCH),,$(BIN)/python -m tests.bench.work)

# An hour of faults with all features in use. See docs/soak.md.
soak: MINUTES = 60
soak: $(STAMP)
	@$(BIN)/python -m tests.soak --minutes $(MINUTES)

# The fuzzer has no build for Python 3.15, so it has an environment of its own.
FUZZ_PYTHON ?= python3.14
.cache/fuzz/.installed: tests/fuzz/requirements.txt requirements-dev.txt
	@echo "installing the fuzzer"
	@$(FUZZ_PYTHON) -m venv --clear $(@D)
	@$(@D)/bin/python $(PIP) install --require-hashes $(^:%=-r %)
	@touch $@

# The time limit applies to each target (tests/fuzz/targets.py). TARGET= selects one or more of them.
SECONDS = 300
fuzz: .cache/fuzz/.installed
	@.cache/fuzz/bin/python -m tests.fuzz --seconds $(SECONDS) $(TARGET)

# Runs all checks of a release that have not passed on this code, one at a time. See docs/releasing.md.
proofs: $(STAMP)
	@$(BIN)/python -m tests.proofs $(PROOFS)

# Builds the wheel and the sdist in dist/. Then it installs each, and the last commit by its git URL, with each of
# PYTHONS, and stores an object in a node.
PYTHONS ?= $(PYTHON)
dist: $(STAMP)
	@$(BIN)/python -m hatchling build
	@$(BIN)/python -m tests.upgrade.packages $(PYTHONS)

# Regenerates the pinned requirements, and with UPGRADE=1 takes the newest versions that are allowed. Needs uv on the
# PATH. The files name no index, so each machine uses its own.
UV_COMPILE := uv pip compile --quiet --generate-hashes --universal --no-header \
  --no-emit-index-url --no-annotate $(if $(UPGRADE),--upgrade) --python-version $${version:-3.15}
lock:
	@$(UV_COMPILE) pyproject.toml requirements.in -o requirements.txt
	@$(UV_COMPILE) pyproject.toml requirements.in --group dev --all-extras -c requirements.txt -o requirements-dev.txt
	@$(UV_COMPILE) pyproject.toml requirements.in --all-extras -c requirements-dev.txt -o deploy/requirements.txt
	@$(UV_COMPILE) --group docs -o tests/docs/requirements.txt
	@version=3.14; $(UV_COMPILE) --group fuzz -o tests/fuzz/requirements.txt
	@for client in 'boto3[crt]' awscli s3cmd minio s3fs deltalake; do \
	  echo "$$client" | $(UV_COMPILE) - -o tests/support/e2e/clients/$${client%%[*}.txt || exit 1; \
	done

clean:
	@rm -rf dist .venv .cache .mypy_cache .ruff_cache .pytest_cache .import_linter_cache
