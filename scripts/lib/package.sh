# shellcheck shell=bash
# Packs a program that is built: the files that archive and .deb share, and the .deb. Also finds helm.
# Sourced after ensure.sh and cross.sh, never run.

VERSION=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)

# third_party MACHINE: the crates in the program, where their source is, and their licences in full.
third_party() {
    local triple=$1-unknown-linux-gnu linked crate licence folder
    linked=$("$CARGO" tree --locked --package gridkv-node --target "$triple" --edges normal,no-proc-macro --prefix none)
    # For cargo Luau's source is a tool of the build, but its code is in the program.
    linked+=$'\n'$(awk -F'"' '/^name = "luau0-src"/ { getline; print "luau0-src v" $2 }' Cargo.lock)
    say "gridkv-node contains these crates, unchanged. The source of each is at its address."
    cargo metadata --locked --all-features --format-version 1 --filter-platform "$triple" |
        jq -r --arg linked "$linked" '($linked | split("\n") | map(split(" ")[:2])) as $crates | .packages[]
            | select(.source and ([.name, "v" + .version] | IN($crates[])))
            | [.name + "/" + .version, .license // "see below", (.manifest_path | rtrimstr("/Cargo.toml"))] | @tsv' |
        while IFS=$'\t' read -r crate licence folder; do
            printf '\n==== https://docs.rs/crate/%s/source/ (%s)\n\n' "$crate" "$licence"
            find "$folder" -type f \( -iname 'licen[sc]e*' -o -iname 'copying*' -o -iname 'notice*' \) -print0 |
                LC_ALL=C sort -z | xargs -0 -r cat
            # The notice of Luau and Lua themselves ends this header.
            if [[ $crate == luau0-src/* ]]; then sed -n '/^ \?\* Copyright/,$p' "$folder/luau/VM/include/lua.h"; fi
        done
}

# commit_of PROGRAM: the commit that it names, or nothing. It fails unless the program is gridkv-node of this version.
commit_of() {
    [[ $(run_on "$(machine_of "$1")" "$1" --version) =~ ^"gridkv-node $VERSION"( \((.+)\))?$ ]] && say "${BASH_REMATCH[2]}"
}

# lay_out PROGRAM PREFIX [REPOSITORY]: the stripped program and its documents, as they lie below /usr or /usr/local.
lay_out() {
    local machine program=$2/bin/gridkv-node share=$2/share doc=$2/share/doc/gridkv place
    machine=$(machine_of "$1")
    need jq "reads the licences of the crates" jq >/dev/null
    mkdir -p "$2/bin" "$doc"
    "$(tool_for "$machine" strip)" --remove-section .comment -o "$program" "$1"
    chmod 755 "$program"
    commit_of "$program" >/dev/null || die "$1 is not gridkv-node $VERSION"
    run_on "$machine" "$program" man-pages "$share/man/man1" >/dev/null
    gzip -9n "$share"/man/man1/*
    for place in bash-completion/completions/gridkv-node zsh/site-functions/_gridkv-node fish/vendor_completions.d/gridkv-node.fish; do
        mkdir -p "$share/${place%/*}"
        run_on "$machine" "$program" completions "${place%%[-/]*}" >"$share/$place"
    done
    # Not all of deploy/, where an operator may keep passwords.
    cp -R --parents --no-preserve=mode README.md CHANGELOG.md SECURITY.md LICENSE-* docs \
        deploy/{alerts.yml,embedded.yaml,grafana,gridkv.service,gridkv-backup.{service,timer},gridkv.toml} "$doc"
    if [ -n "${3:-}" ]; then sed -i "s|^Documentation=.*|& $3|" "$doc/deploy/gridkv.service"; fi
    third_party "$machine" | gzip -9n >"$doc/THIRD-PARTY.gz"
}

# make_deb PREFIX VERSION FILE [MAINTAINER [REPOSITORY]]: the package of what lay_out has made.
make_deb() {
    local root=$1.deb-root program=$1/bin/gridkv-node glibc gcc unit
    mkdir -p "$root/lib/systemd/system" "$root/etc/gridkv"
    cp -a "$1" "$root/usr"
    mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
    {
        say "GridKV is under the MIT licence below, or under /usr/share/common-licenses/Apache-2.0, at your option."
        printf 'THIRD-PARTY.gz has the licences of its libraries.\n\n'
        cat LICENSE-MIT
    } >"$root/usr/share/doc/gridkv/copyright"
    for unit in gridkv.service gridkv-backup.{service,timer}; do
        sed 's|/usr/local/bin/|/usr/bin/|' "$1/share/doc/gridkv/deploy/$unit" >"$root/lib/systemd/system/$unit"
    done
    install -D -m 644 -t "$root/usr/share/gridkv" deploy/gridkv.toml
    install -D -t "$root/DEBIAN" deploy/debian/{postinst,prerm,postrm}
    glibc=$(readelf --version-info "$program" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)
    gcc=$("$(tool_for "$(machine_of "$program")" gcc)" -dumpversion)
    sed -e "s/@VERSION@/$2/; s/@ARCH@/$(debian_name "$(machine_of "$program")")/; s/@GLIBC@/$glibc/" \
        -e "s/@GCC@/${gcc%%.*}/; s/@SIZE@/$(du -sk --apparent-size "$root" | cut -f 1)/" deploy/debian/control >"$root/DEBIAN/control"
    if [ -n "${4:-}" ]; then
        MAINTAINER=$4 awk '/^Maintainer:/ { $0 = "Maintainer: " ENVIRON["MAINTAINER"] } 1' "$root/DEBIAN/control" >"$root.control"
        mv "$root.control" "$root/DEBIAN/control"
    fi
    if [ -n "${5:-}" ]; then sed -i "/^Description:/i Homepage: $5" "$root/DEBIAN/control"; fi
    (cd "$root" && find lib usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group --build "$root" "$3" >/dev/null
    rm -r "$root"
}

# use_kubernetes COMMAND PACKAGE: puts a program that Debian lacks on the PATH, from conda-forge if need be.
use_kubernetes() {
    local own=$TARGET/tools/kubernetes
    [[ $PATH == "$own/bin:"* ]] || PATH=$own/bin:$PATH
    if have "$1"; then return; fi
    have micromamba || skip "$1 is missing, and there is no micromamba to install it"
    micromamba "$([ -d "$own" ] && say install || say create)" --yes --quiet --prefix "$own" --channel conda-forge "$2" ||
        skip "$1 is missing, and micromamba could not install $2"
}
