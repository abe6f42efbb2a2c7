//! Compiles the part of the binding to Luau that throws and catches.

fn main() {
    println!("cargo::rerun-if-changed=src/exceptions.cpp");
    cc::Build::new().cpp(true).std("c++17").file("src/exceptions.cpp").compile("gridkv_lua_exceptions");
}
