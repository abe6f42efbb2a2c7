# shellcheck shell=bash
# Builds gridkv-node with profile-guided optimisation: a build that counts its branches, a training load, and a build
# that uses the counts. Sourced after common.sh and ensure.sh, never run.

# find_profdata: sets PROFDATA to an llvm-profdata that reads the counts of this Rust's LLVM.
find_profdata() {
    [[ $TARGET != *[[:space:]]* ]] || die "a profile needs a path without spaces: set CARGO_TARGET_DIR, or add --no-profile"
    local major own=$TARGET/tools/llvm of_rustup
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    of_rustup=$(rustc --print target-libdir)/../bin/llvm-profdata
    for PROFDATA in "$of_rustup" "llvm-profdata-$major" llvm-profdata "$own/bin/llvm-profdata"; do
        if [[ $("$PROFDATA" --version 2>/dev/null) == *"LLVM version $major."* ]]; then return; fi
    done
    PROFDATA=$of_rustup
    if have rustup && timeout 120 rustup component add llvm-tools >/dev/null 2>&1 && [ -x "$PROFDATA" ]; then return; fi
    PROFDATA=$own/bin/llvm-profdata
    rm -rf "$own"
    if have micromamba && micromamba create --yes --quiet --prefix "$own" --channel conda-forge "llvm-tools=$major"; then
        return
    fi
    die "there is no llvm-profdata of LLVM $major: run 'rustup component add llvm-tools', or build with --no-profile"
}

# training_load PORT REQUESTS: the kinds of work that programs send most, single and in pipelines.
training_load() {
    local port=$1 requests=$2 depth line words
    local key=__rand_int__
    local counter="local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
        return {n, redis.call('PTTL', KEYS[1])}"
    local job="redis.call('HSET', KEYS[1], 'data', cjson.encode({id = ARGV[1]}), 'options', cmsgpack.pack({tries = 3}))
        redis.call('LPUSH', KEYS[2], ARGV[1]) redis.call('RPOP', KEYS[2])
        return cjson.decode(redis.call('HGET', KEYS[1], 'data')).id"
    counter=$(redis-cli -p "$port" SCRIPT LOAD "$counter")
    job=$(redis-cli -p "$port" SCRIPT LOAD "$job")
    for depth in 1 16; do
        local load=(redis-benchmark -q -p "$port" -c 20 -r 20000 -d 64 -P "$depth" -n $((requests * depth)))
        "${load[@]}" -t set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin
        for line in "SET t:$key v EX 60" "EXPIRE t:$key 90" "EXISTS t:$key" "DEL t:$key" "MGET key:$key key:$key" \
            "HSET h:$key a 1 b $key" "HGET h:$key a" "HGETALL h:$key" "HGET myhash element:$key" \
            "LPUSH l:$key $key" "LRANGE l:$key 0 9" "LPOP l:$key" "SADD s:$key $key" "SISMEMBER s:$key $key" \
            "ZADD z:$key $key $key" "ZRANGE z:$key 0 9" "ZADD z $key $key" "ZRANGE z 100 109" "ZREM z $key" \
            "XADD x:$key * f v" "XADD x MAXLEN ~ 9000 * f v" "XRANGE x - + COUNT 5" "PUBLISH news $key" \
            "EVALSHA $counter 1 c:$key 900" "EVALSHA $job 2 {q}:$key {q}:waiting $key"; do
            read -r -a words <<<"$line"
            "${load[@]}" "${words[@]}"
        done
    done >/dev/null
    awk -v count="$requests" 'BEGIN {
        for (n = 0; n < count; n++) printf "MULTI\r\nINCR a:%d\r\nDECR a:%d\r\nEXEC\r\n", n % 999, (n - n % 2 * 77) % 999
    }' | redis-cli -p "$port" --pipe >/dev/null
}

# train PROGRAM FOLDER NODES REQUESTS FLAGS...: runs so many nodes under that load. Each writes its counts as it ends.
train() (
    local program=$1 folder=$2 nodes=$3 requests=$4 n port=0 http=0 peer=0 flags pid
    shift 4
    # The load must not reach the directory or the cluster that a variable names.
    unset "${!GRIDKV_@}" REDISCLI_AUTH
    local -x GRIDKV_BACKEND=memory
    pids=()
    trap 'kill -KILL "${pids[@]}" 2>/dev/null || true' EXIT
    for ((n = 0; n < nodes; n++)); do
        flags=(--peer-listen none)
        port=$(free_port "$peer")
        http=$(free_port "$port")
        if [ "$nodes" -gt 1 ]; then
            flags=(--dir "$folder/node-$n")
            if [ "$n" -gt 0 ]; then flags+=(--seed "127.0.0.1:$peer"); fi
            peer=$(free_port "$http")
            flags+=(--peer-listen "127.0.0.1:$peer")
        fi
        "$program" --listen "127.0.0.1:$port" --http "127.0.0.1:$http" "${flags[@]}" "$@" >"$folder/$n.log" 2>&1 &
        pids+=($!)
        wait_for_node $! "$http" 30 "$folder/$n.log"
    done
    SECONDS=0
    until [ "$nodes" = 1 ] || http_ok "$http" /safe-to-restart; do
        [ "$SECONDS" -lt 120 ] || die "the cluster for the training has not formed; see the logs in $folder"
        sleep 0.2
    done
    training_load "$port" "$requests"
    kill "${pids[@]}"
    for pid in "${pids[@]}"; do wait "$pid" || die "a node of the training has failed; see the logs in $folder"; done
    pids=()
)

# build_with FLAG: with a target named, the flag reaches no build script.
build_with() {
    RUSTFLAGS="${RUSTFLAGS:-} $1" "$CARGO" build --locked --release --package gridkv-node \
        --target "$(uname -m)-unknown-linux-gnu" --target-dir "$TARGET/profiled"
}

# build_profiled: sets `program`. It needs find_profdata and ensure_redis_tools.
build_profiled() {
    local folder=$TARGET/profiled/training counts
    program=$TARGET/profiled/$(uname -m)-unknown-linux-gnu/release/gridkv-node
    rm -rf "$folder"
    mkdir -p "$folder"
    build_with "-Cprofile-generate=$folder"
    say "Training."
    train "$program" "$folder" 1 10000 --cores 1
    train "$program" "$folder" 1 10000 --cores "$(cores_up_to 2)"
    train "$program" "$folder" 3 2000 --cores 1 --backend file --cluster-timeout 10s
    "$PROFDATA" merge --output "$folder/all.profdata" "$folder"/*.profraw
    # Cargo compiles again only if the name has changed.
    counts=$folder/$(sha256sum <"$folder/all.profdata" | cut -c -16).profdata
    mv "$folder/all.profdata" "$counts"
    build_with "-Cprofile-use=$counts"
}
