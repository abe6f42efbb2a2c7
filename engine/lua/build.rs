//! Compiles the part of the binding to Luau that is written in C++.

// Cargo.toml names it only to pin its version.
use luau0_src as _;

fn main() {
    println!("cargo::rerun-if-changed=src/binding.cpp");
    cc::Build::new().cpp(true).std("c++17").file("src/binding.cpp").compile("gridkv_lua_binding");
}
