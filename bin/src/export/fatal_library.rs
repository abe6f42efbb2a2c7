//! Knows the function libraries that crash a server: Valkey 9.1.0 ends if the body of one calls `redis.log`.
//!
//! The call may hide behind any variable or function, so the body is run here.

use gridkv_lua::{Interpreter, STACK_BYTES};

/// The end of a sentence about such a library.
pub(super) const FATAL_CALL: &str = "calls redis.log while it loads, which crashes Valkey 9.1";

/// Whether a Valkey of this version may crash. No later one is known to be mended.
pub(super) fn is_affected(valkey_version: &str) -> bool {
    valkey_version.split('.').map(|number| number.parse().unwrap_or(u32::MAX)).ge([9, 1])
}

pub(super) fn is_fatal(code: &[u8]) -> bool {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let trial = thread.spawn_scoped(scope, || Interpreter::logs_while_loading(code));
        trial.ok().and_then(|trial| trial.join().ok()).unwrap_or(true)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_call_that_the_load_reaches_is_fatal() {
        for (body, expected) in [
            ("server.log(0, 'x')", true),
            ("local function say(api) api['l' .. 'og'](2, 'x') end say(redis)", true),
            ("local log = redis.log if false then log(2, 'x') end", false),
        ] {
            let code = format!("#!lua name=a\n{body} redis.register_function('f', function() redis.log(2, 'x') end)");
            assert_eq!(is_fatal(code.as_bytes()), expected, "{body}");
        }
        assert_eq!(["8.1.4", "9.0.9", "9.1.0", "10.0.0"].map(is_affected), [false, false, true, true]);
    }
}
