# shellcheck shell=bash
# Installs and runs tests/applications. Sourced after common.sh and ensure.sh, never run.

# Apart from .venv, so that a library which cannot be installed stops no other step.
APPLICATIONS=$TARGET/tools/applications

ensure_python_applications() {
    local wanted=tests/applications/requirements.txt
    if ! cmp -s "$wanted" "$APPLICATIONS/installed.txt" || [ ! -x "$APPLICATIONS/bin/python" ]; then
        ensure_python_client
        python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || skip "the libraries need Python 3.11 or newer"
        python3 -m venv --clear "$APPLICATIONS"
        "$APPLICATIONS/bin/pip" install -q --disable-pip-version-check -r "$wanted" ||
            skip "pip could not install what $wanted names"
        cp "$wanted" "$APPLICATIONS/installed.txt"
    fi
    say "  have      Celery and the other libraries for Python in target/tools"
}

ensure_node_applications() { ensure_node_packages tests/applications "BullMQ and the other libraries for Node.js"; }

# Clients of Sentinel that are built or unpacked.
export SENTINEL_CLIENTS=$TARGET/tools/sentinel-clients

# Debian 12 has only Predis 1, and no redis-client. Both are plain source, so those of sid need only be unpacked.
ensure_clients_of_sid() {
    local into=$SENTINEL_CLIENTS/sid apt package
    if [ -d "$into/usr" ]; then return; fi
    have apt-get || return
    private_apt_of_sid "$into"
    "${apt[@]}" update && (cd "$into" && "${apt[@]}" download php-predis ruby-redis-client) || return
    for package in "$into"/*.deb; do dpkg-deb -x "$package" "$into"; done
    rm -r "$into/apt"
}

# A client that cannot be installed is left out. A program of ours that does not compile is an error.
ensure_sentinel_clients() {
    local package programs=$ROOT/tests/applications/programs
    for package in php-cli php-predis php-redis libredis-perl libredis-fast-perl; do
        dpkg-query -s $package 2>/dev/null | grep -x "Status: install ok installed" >/dev/null ||
            (install_packages "a client of Sentinel" $package) || true
    done
    (ensure_clients_of_sid) || true
    if (ensure_go_client); then
        (go_environment && cd tests/clients/go && go build -o "$SENTINEL_CLIENTS/go-redis" "$programs/sentinel.go")
    fi
    if cargo fetch --quiet --locked --manifest-path "$programs/redis-rs/Cargo.toml"; then
        cargo build --quiet --locked --manifest-path "$programs/redis-rs/Cargo.toml" --target-dir "$SENTINEL_CLIENTS"
    fi
}

# test_applications FLAGS...: those of pytest, which names the tests that it skips for a missing library.
test_applications() {
    [ -x "$GRIDKV_NODE" ] || die "there is no $GRIDKV_NODE; run 'scripts/test build' first"
    ensure_redis_server
    ensure_python_applications
    (ensure_node_applications) || true
    (need sidekiq "a job queue to test with" ruby-sidekiq) || true
    export GEM_PATH=$TARGET/tools/gems:$SENTINEL_CLIENTS/sid/usr/share/rubygems-integration/all:
    ruby -rredis_client -e1 2>/dev/null ||
        gem install --silent --no-document --install-dir "$TARGET/tools/gems" redis-client || true
    "$APPLICATIONS/bin/python" -B -m pytest tests/applications "$@"
}
