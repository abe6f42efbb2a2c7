//! A redis-server as a neighbour in tests.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use super::resp::{Client, text};
use super::{Scratch, free_address, until};

/// Another server may be named for these tests.
fn usual_program() -> String {
    std::env::var("GRIDKV_TEST_REDIS").unwrap_or("redis-server".to_owned())
}

/// A redis-server with a directory of its own; both are gone when it is dropped.
pub struct RedisServer {
    child: Child,
    pub address: SocketAddr,
    _directory: Scratch,
}

impl RedisServer {
    pub fn start(flags: &[&str]) -> RedisServer {
        RedisServer::of_program(&usual_program(), flags)
    }

    /// A server of another version, or a Valkey.
    pub fn of_program(program: &str, flags: &[&str]) -> RedisServer {
        RedisServer::with_file(program, free_address(), "bind 127.0.0.1\n", &[&["--save", ""], flags].concat())
    }

    /// Kills the server, and starts one without data at its address.
    pub fn restart_empty(self, flags: &[&str]) -> RedisServer {
        let address = self.address;
        drop(self);
        RedisServer::with_file(&usual_program(), address, "bind 127.0.0.1\n", &[&["--save", ""], flags].concat())
    }

    /// A Sentinel that watches a server under the name `old`.
    pub fn sentinel(server: &RedisServer) -> RedisServer {
        let file = format!("bind 127.0.0.1\nsentinel monitor old 127.0.0.1 {} 1\n", server.address.port());
        RedisServer::with_file(&usual_program(), free_address(), &file, &["--sentinel"])
    }

    fn with_file(program: &str, address: SocketAddr, configuration: &str, flags: &[&str]) -> RedisServer {
        let directory = Scratch::new("redis");
        std::fs::write(directory.join("redis.conf"), configuration).expect("a file in target/tmp");
        let child = Command::new(program)
            .args(["./redis.conf", "--port", &address.port().to_string()])
            .args(flags)
            .current_dir(&directory)
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server runs; scripts/test installs it");
        until("redis-server answers", || TcpStream::connect(address).ok());
        RedisServer { child, address, _directory: directory }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Writes a snapshot and returns its path.
    pub fn snapshot(&self) -> PathBuf {
        let client = &mut self.connect();
        assert_eq!(client.call(&["SAVE"]), super::resp::Reply::ok());
        PathBuf::from(text(&client.call(&["CONFIG", "GET", "dir"]).elements()[1])).join("dump.rdb")
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
