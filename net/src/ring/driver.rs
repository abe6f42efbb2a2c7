//! The choice of the kernel's interface for sockets and files.

use std::fmt;
use std::str::FromStr;

/// The I/O driver: how cores ask the kernel for network and disk. Both drivers behave alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Io {
    /// [`Io::IoUring`] where it works, otherwise [`Io::Poll`].
    #[default]
    Auto,
    /// io_uring: one system call serves many connections. It needs Linux 6.1 or newer and locked memory, and most
    /// containers forbid it.
    IoUring,
    /// epoll or kqueue. It works everywhere, and never makes a call of io_uring.
    Poll,
}

impl Io {
    /// The name in settings, in the log and in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Io::Auto => "auto",
            Io::IoUring => "io_uring",
            Io::Poll => "poll",
        }
    }
}

impl fmt::Display for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Io {
    type Err = String;

    fn from_str(text: &str) -> Result<Io, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Ok(Io::Auto),
            "io_uring" | "io-uring" | "iouring" => Ok(Io::IoUring),
            "poll" | "epoll" => Ok(Io::Poll),
            _ => Err(format!("{text:?} is not an I/O driver; write `auto`, `io_uring` or `poll`")),
        }
    }
}
