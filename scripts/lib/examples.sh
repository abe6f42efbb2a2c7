# shellcheck shell=bash
# Installs the clients that the manual's programs use, and runs tests/manual. Sourced after common.sh, ensure.sh and
# steps.sh, never run.

# Jedis in the version that the page names, from Maven Central, unless JEDIS_CLASSPATH names its jars.
ensure_jedis() {
    local own=$TARGET/tools/jedis version
    need javac "compiles the example in Java" default-jdk-headless
    [ -z "${JEDIS_CLASSPATH:-}" ] || return 0
    need mvn "fetches Jedis" maven
    version=$(sed -n 's/.*redis\.clients:jedis:\([0-9.]*\).*/\1/p' docs/CONNECT.md)
    if [ ! -s "$own/$version" ]; then
        mkdir -p "$own"
        cat >"$own/pom.xml" <<END
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>app</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>redis.clients</groupId><artifactId>jedis</artifactId><version>$version</version></dependency>
  </dependencies>
</project>
END
        mvn --quiet --batch-mode --file "$own/pom.xml" dependency:build-classpath -Dmdep.outputFile="$own/$version" ||
            die "Maven could not fetch Jedis $version; set JEDIS_CLASSPATH to its jars"
    fi
    JEDIS_CLASSPATH=$(cat "$own/$version")
    export JEDIS_CLASSPATH
}

# A language whose client cannot be installed is left out, and the summary names it.
test_examples() {
    local language installer said code chosen=test_
    ensure_python_client
    ensure_redis_tools
    for language in node:ensure_node_client go:ensure_go_client java:ensure_jedis; do
        installer=${language#*:} language=${language%:*}
        # First in a shell of its own, which a failure ends; then here, for its variables.
        set +e
        said=$(set -e && "$installer" 2>&1)
        code=$?
        set -e
        if [ "$code" = 0 ]; then
            "$installer"
        else
            said=${said##*skipped: }
            skip_part "the example for $language: ${said##*error: }"
            chosen+=" and not [$language]"
        fi
    done
    .venv/bin/python -B -m pytest -p no:cacheprovider --verbose -k "$chosen" tests/manual
}
