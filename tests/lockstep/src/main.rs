//! The program behind `scripts/lockstep`.

use std::process::ExitCode;

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
fn main() -> ExitCode {
    gridkv_lockstep::main()
}

#[cfg(not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu")))]
fn main() -> ExitCode {
    println!("skipped: lockstep needs Linux with glibc on x86-64");
    ExitCode::from(77)
}
