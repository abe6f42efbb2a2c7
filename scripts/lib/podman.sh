# shellcheck shell=bash
# Podman in a sandbox: it writes firewall rules, mounts and locks, and none of them may reach the machine.
# Sourced after ensure.sh, never run.

# enter_sandbox SCRIPT ARGUMENTS...: runs the script again in new namespaces, and ends with its code. In there it sets
# podman up and returns. SANDBOX is a folder that is removed at the end, CGROUP the control group of all containers.
enter_sandbox() {
    if [ -n "${SANDBOX:-}" ]; then
        furnish_sandbox
        return
    fi
    [ "$(uname)" = Linux ] || skip "containers need Linux"
    [ "$(id -u)" = 0 ] || skip "namespaces for podman need root; try: sudo $*"
    local namespaces=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    "${namespaces[@]}" true 2>/dev/null || skip "this machine refuses new namespaces"
    if ! { have podman && have runc && have ip && have iptables && [ -x /usr/lib/podman/aardvark-dns ]; }; then
        (install_packages "runs containers" podman runc iproute2 iptables netavark aardvark-dns) ||
            have podman || skip "podman is missing, and could not be installed"
    fi
    SANDBOX=$(mktemp -d)
    export SANDBOX CGROUP=/gridkv-test-$$
    trap remove_sandbox EXIT
    "${namespaces[@]}" "$@"
    exit
}

# The kernel has ended all processes of the namespace, but their control groups may take a moment to become empty.
remove_sandbox() {
    local group
    rm -rf "$SANDBOX"
    for group in /sys/fs/cgroup"$CGROUP" /sys/fs/cgroup/*"$CGROUP"; do
        for _ in $(seq 1 50); do
            [ -d "$group" ] || break
            find "$group" -depth -type d -delete 2>/dev/null || sleep 0.1
        done
    done
}

furnish_sandbox() {
    local folder files
    ip link set lo up || skip "a new network namespace has no loopback device"
    # Podman uses these whatever it is told.
    for folder in /run /dev/shm /var/lib/containers; do
        { mkdir -p "$folder" && mount -t tmpfs tmpfs "$folder"; } || skip "$folder cannot be made private"
    done
    # Podman's own limits may be above those of this process. Debian's crun refuses machines that have both versions of
    # control groups.
    files=$(ulimit -Hn)
    cat >"$SANDBOX/containers.conf" <<END
[containers]
default_ulimits = ["nofile=$files:$files", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
image_copy_tmp_dir = "$SANDBOX"
[network]
network_backend = "netavark"
network_config_dir = "$SANDBOX/networks"
END
    printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/store"\nrunroot = "/run/store"\n' "$SANDBOX" >"$SANDBOX/storage.conf"
    unset "${!GRIDKV_@}" "${!DOCKER_@}" "${!COMPOSE_@}" "${!CONTAINER_@}"
    export CONTAINERS_CONF=$SANDBOX/containers.conf CONTAINERS_STORAGE_CONF=$SANDBOX/storage.conf TMPDIR=$SANDBOX
    # The tests run health checks themselves; podman would ask systemd for timers.
    export DISABLE_HC_SYSTEMD=true

    # Whether any container can run, asked without our image.
    local file
    for file in /bin/true $(ldd /bin/true | grep -o '/[^ ]*'); do install -D "$file" "$SANDBOX/probe$file"; done
    run --rm --network none --memory 64m --rootfs "$SANDBOX/probe" /bin/true >"$SANDBOX/said" 2>&1 ||
        skip "podman cannot run a container here: $(tail -n 1 "$SANDBOX/said")"
    trap show_logs_after_failure EXIT
}

show_logs_after_failure() {
    local code=$? container
    if [ "$code" != 0 ] && [ "$code" != "$SKIPPED" ]; then
        for container in $(podman ps --all --format '{{.Names}}'); do
            say "--- $container"
            podman logs --tail 30 "$container" 2>&1
        done
    fi
    exit "$code"
}

run() { podman run --pull never --cgroup-parent "$CGROUP" "$@"; }

# expect WHAT WANTED COMMAND...: the command prints what is wanted.
expect() {
    local what=$1 wanted=$2 got
    shift 2
    got=$("$@" 2>&1) || true
    [[ $got == *"$wanted"* ]] || die "$what: wanted '$wanted', got '$got'"
    say "  ok  $what"
}

# image PROGRAM TAG [SOURCE]: builds an image around a program, with the Dockerfile of that folder.
image() {
    "$ROOT/scripts/image-root" "$1" "$SANDBOX/build/image"
    podman build --quiet --format docker --pull-never --layers=false --tag "$2" --build-context "build=$SANDBOX/build" \
        "${3:-.}" >/dev/null
    rm -r "$SANDBOX/build"
}

# Builds the image localhost/gridkv:released around OLD_PROGRAM, whose name is its commit. That commit's files for
# operators are then in $SANDBOX/released.
unpack_release() {
    mkdir "$SANDBOX/released"
    git archive "$(basename "$OLD_PROGRAM")" Dockerfile deploy | tar -x -C "$SANDBOX/released"
    image "$OLD_PROGRAM" localhost/gridkv:released "$SANDBOX/released"
}

# expect_private WHAT FOLDER
expect_private() {
    local open
    [ -n "$(find "$2" -type f)" ] || die "$1: $2 has no files"
    open=$(find "$2" -perm /077 -printf '%M %p\n')
    [ -z "$open" ] || die "$1: others may use these: $open"
    say "  ok  $1"
}

# Lets Docker's clients talk to this podman, and to no other engine.
serve_docker_api() {
    local deadline=$((SECONDS + 30))
    export DOCKER_HOST=unix:///run/podman.sock DOCKER_CONFIG=$SANDBOX/docker
    mkdir "$DOCKER_CONFIG" && say "{}" >"$DOCKER_CONFIG/config.json"
    podman system service --time 0 "$DOCKER_HOST" >"$SANDBOX/service.log" 2>&1 &
    until [ -S /run/podman.sock ]; do
        [ "$SECONDS" -lt "$deadline" ] || die "podman's service does not start: $(cat "$SANDBOX/service.log")"
        sleep 0.1
    done
}

# Prints the path of Docker Compose 2 or newer. Debian 12 has only version 1, conda-forge a newer one.
find_compose() {
    local program own=$TARGET/tools/compose
    for program in "$own/bin/docker-compose" "$(command -v docker-compose)" /usr/lib{exec,}/docker/cli-plugins/docker-compose; do
        if [[ $("$program" version 2>/dev/null) == "Docker Compose"* ]]; then
            say "$program"
            return
        fi
    done
    have micromamba && micromamba create --yes --quiet --prefix "$own" --channel conda-forge docker-compose >&2 &&
        say "$own/bin/docker-compose"
}
