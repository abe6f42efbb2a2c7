# shellcheck shell=bash
# Tools for programs of other processors and systems. Sourced after common.sh, never run.

processor_of() { LC_ALL=C readelf --file-header "$1" 2>/dev/null | grep Machine:; }

# machine_of PROGRAM: its processor, as `uname -m` would name it.
machine_of() {
    case $(processor_of "$1") in
    *X86-64*) say x86_64 ;;
    *AArch64*) say aarch64 ;;
    *) die "$1 is no Linux program for amd64 or arm64" ;;
    esac
}

# debian_name MACHINE: the name that packages and images have for that processor.
debian_name() { if [ "$1" = x86_64 ]; then say amd64; else say arm64; fi; }

# tool_for MACHINE TOOL: the name of gcc, strip and the like for that processor.
tool_for() { if [ "$1" = "$(uname -m)" ]; then say "$2"; else say "$1-linux-gnu-$2"; fi; }

# run_on MACHINE PROGRAM ARGUMENTS...
run_on() { if [ "$1" = "$(uname -m)" ]; then "${@:2}"; else "qemu-$1" -L "/usr/$1-linux-gnu" "${@:2}"; fi; }

# ensure_cross MACHINE: what those two need. It needs ensure.sh.
ensure_cross() {
    if [ "$1" = "$(uname -m)" ]; then return; fi
    need "qemu-$1" "runs programs for $1" qemu-user
    need "$1-linux-gnu-gcc" "links programs for $1" "gcc-${1/_/-}-linux-gnu" "libc6-dev-$(debian_name "$1")-cross"
    need "$1-linux-gnu-g++" "compiles Luau for $1, and brings its libstdc++" "g++-${1/_/-}-linux-gnu"
}

# use_rust_for TARGET: puts a Rust with that standard library on the PATH. It is rustup's, or else one of conda-forge.
use_rust_for() {
    local version own
    version=$(rust_wanted)
    own=$TARGET/tools/rust-cross-$version
    if [ -d "$(rustc --print target-libdir --target "$1")" ]; then return; fi
    if [ ! -d "$own/lib/rustlib/$1" ]; then
        if have rustup && timeout 120 rustup target add "$1" >/dev/null 2>&1; then return; fi
        have micromamba || skip "rustup could not add the target $1, and there is no micromamba"
        micromamba "$([ -d "$own" ] && say install || say create)" --yes --quiet --prefix "$own" --channel conda-forge \
            "rust=$version" "rust-std-$1=$version" || skip "neither rustup nor conda-forge has Rust for $1"
    fi
    PATH=$own/bin:$PATH
}

# use_rust VERSION: makes cargo and rustc those of that release, such as 1.100. It is this machine's, or rustup's, or
# else one of conda-forge. It needs ensure.sh.
use_rust() {
    local own=$TARGET/tools/rust-$1
    if [[ $(rust_found) == "$1".* ]]; then return; fi
    if [ ! -x "$own/bin/cargo" ] && have rustup &&
        timeout 300 rustup toolchain install "$1" --profile minimal --no-self-update >/dev/null 2>&1; then
        export RUSTUP_TOOLCHAIN=$1
    else
        if [ ! -x "$own/bin/cargo" ]; then
            have micromamba || skip "rustup could not install Rust $1, and there is no micromamba"
            micromamba create --yes --quiet --prefix "$own" --channel conda-forge "rust=$1" ||
                skip "neither rustup nor conda-forge has Rust $1"
        fi
        # Only these programs: the package also brings a C compiler, which must not replace that of the machine.
        mkdir -p "$own/only"
        ln -sf "$own"/bin/{cargo,rustc,rustdoc} "$own/only"
        PATH=$own/only:$PATH
    fi
    [[ $(rust_found) == "$1".* ]] || die "Rust $1 is installed, but rustc on the PATH is $(rust_found)"
}
