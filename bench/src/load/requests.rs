//! Builds requests from templates: the constant part is copied, and only key and value are written.
//!
//! ```text
//!   RESP        *2\r\n$3\r\nGET\r\n$16\r\n│key│\r\n         *3\r\n$3\r\nSET\r\n$16\r\n│key│\r\n$64\r\n│value│\r\n
//!   memcached   get │key│\r\n                               set │key│ 0 0 64\r\n│value│\r\n
//! ```
//!
//! If all keys have the same length, the part before the key contains it. Otherwise the length is written each
//! time.

use crate::load::data::{KeyNames, ValuePool, make_counter};
use crate::servers::replies::ServerProtocol;

/// Writes requests of one load.
#[derive(Clone, Debug)]
pub(crate) struct RequestTemplates {
    protocol: ServerProtocol,
    keys: KeyNames,
    values: ValuePool,
    get: CommandTemplate,
    set: CommandTemplate,
    del: CommandTemplate,
    /// Only for RESP.
    incr: CommandTemplate,
    /// The bytes between key and value of a SET, if all values have one length.
    before_value: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
struct CommandTemplate {
    /// The bytes before the length of the key.
    start: &'static [u8],
    /// The bytes before the key, its length included, if all keys have one length.
    before_key: Option<Vec<u8>>,
}

impl CommandTemplate {
    fn new(protocol: ServerProtocol, start: &'static [u8], keys: &KeyNames) -> CommandTemplate {
        let before_key = keys.fixed_len().map(|len| {
            let mut bytes = start.to_vec();
            if protocol == ServerProtocol::Resp {
                push_length(&mut bytes, len);
            }
            bytes
        });
        CommandTemplate { start, before_key }
    }
}

impl RequestTemplates {
    pub(crate) fn new(protocol: ServerProtocol, keys: KeyNames, values: ValuePool) -> RequestTemplates {
        let (get, set, del): (&[u8], &[u8], &[u8]) = match protocol {
            ServerProtocol::Resp => (b"*2\r\n$3\r\nGET\r\n", b"*3\r\n$3\r\nSET\r\n", b"*2\r\n$3\r\nDEL\r\n"),
            ServerProtocol::Memcached => (b"get ", b"set ", b"delete "),
        };
        let before_value = values.fixed_len().map(|len| {
            let mut bytes = Vec::new();
            push_before_value(protocol, &mut bytes, len);
            bytes
        });
        RequestTemplates {
            get: CommandTemplate::new(protocol, get, &keys),
            set: CommandTemplate::new(protocol, set, &keys),
            del: CommandTemplate::new(protocol, del, &keys),
            incr: CommandTemplate::new(protocol, b"*2\r\n$4\r\nINCR\r\n", &keys),
            protocol,
            keys,
            values,
            before_value,
        }
    }

    pub(crate) fn protocol(&self) -> ServerProtocol {
        self.protocol
    }

    #[inline]
    pub(crate) fn get(&self, key: u64, out: &mut Vec<u8>) {
        self.push_key(&self.get, key, out);
        out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(crate) fn del(&self, key: u64, out: &mut Vec<u8>) {
        self.push_key(&self.del, key, out);
        out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(crate) fn incr(&self, key: u64, out: &mut Vec<u8>) {
        self.push_key(&self.incr, key, out);
        let at = out.len() - self.keys.len(key);
        make_counter(&mut out[at..]);
        out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(crate) fn set(&self, key: u64, out: &mut Vec<u8>) {
        self.push_key(&self.set, key, out);
        let value = self.values.of(key);
        match &self.before_value {
            Some(bytes) => out.extend_from_slice(bytes),
            None => push_before_value(self.protocol, out, value.len()),
        }
        out.extend_from_slice(value);
        out.extend_from_slice(b"\r\n");
    }

    /// The text of a key.
    pub(crate) fn key(&self, key: u64) -> Vec<u8> {
        let mut text = vec![0; self.keys.len(key)];
        self.keys.write(key, &mut text);
        text
    }

    /// The value that a GET of `key` must return.
    #[inline]
    pub(crate) fn expected(&self, key: u64) -> &[u8] {
        self.values.of(key)
    }

    #[inline]
    fn push_key(&self, verb: &CommandTemplate, key: u64, out: &mut Vec<u8>) {
        let len = self.keys.len(key);
        match &verb.before_key {
            Some(bytes) => out.extend_from_slice(bytes),
            None => {
                out.extend_from_slice(verb.start);
                if self.protocol == ServerProtocol::Resp {
                    push_length(out, len);
                }
            }
        }
        let at = out.len();
        if len == 16 {
            out.extend_from_slice(&[0; 16]);
        } else {
            out.resize(at + len, 0);
        }
        self.keys.write(key, &mut out[at..]);
    }
}

fn push_length(out: &mut Vec<u8>, len: usize) {
    out.push(b'$');
    out.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn push_before_value(protocol: ServerProtocol, out: &mut Vec<u8>, len: usize) {
    match protocol {
        ServerProtocol::Resp => {
            out.extend_from_slice(b"\r\n");
            push_length(out, len);
        }
        ServerProtocol::Memcached => {
            out.extend_from_slice(b" 0 0 ");
            out.extend_from_slice(itoa::Buffer::new().format(len).as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// Encodes any command in RESP.
pub(crate) fn command(words: &[&[u8]], out: &mut Vec<u8>) {
    out.push(b'*');
    out.extend_from_slice(itoa::Buffer::new().format(words.len()).as_bytes());
    out.extend_from_slice(b"\r\n");
    for word in words {
        push_length(out, word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(
        protocol: ServerProtocol,
        keys: &str,
        values: &str,
        write: impl Fn(&RequestTemplates, &mut Vec<u8>),
    ) -> String {
        let keys = KeyNames::new(keys.parse().unwrap(), 1000).unwrap();
        let requests = RequestTemplates::new(protocol, keys, ValuePool::new(values.parse().unwrap()));
        let mut out = Vec::new();
        write(&requests, &mut out);
        let value = String::from_utf8(requests.expected(7).to_vec()).unwrap();
        String::from_utf8(out).unwrap().replace(&value, "VALUE")
    }

    #[test]
    fn requests_of_each_protocol() {
        use ServerProtocol::{Memcached, Resp};
        let get = written(Resp, "16", "64", |r, out| r.get(7, out));
        assert_eq!(get, "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000007\r\n");
        let set = written(Resp, "8", "64", |r, out| r.set(7, out));
        assert_eq!(set, "*3\r\n$3\r\nSET\r\n$8\r\n00000007\r\n$64\r\nVALUE\r\n");
        assert_eq!(written(Resp, "4", "64", |r, out| r.del(7, out)), "*2\r\n$3\r\nDEL\r\n$4\r\n0007\r\n");
        assert_eq!(written(Resp, "4", "64", |r, out| r.incr(7, out)), "*2\r\n$4\r\nINCR\r\n$4\r\n`007\r\n");
        assert_eq!(written(Memcached, "4", "64", |r, out| r.get(7, out)), "get 0007\r\n");
        assert_eq!(written(Memcached, "4", "64", |r, out| r.set(7, out)), "set 0007 0 0 64\r\nVALUE\r\n");
    }

    #[test]
    fn lengths_that_vary_are_written_each_time() {
        let keys = KeyNames::new("8-30".parse().unwrap(), 1000).unwrap();
        let values = ValuePool::new("5-300".parse().unwrap());
        let requests = RequestTemplates::new(ServerProtocol::Resp, keys.clone(), values.clone());
        for key in 0..200 {
            let mut out = Vec::new();
            requests.set(key, &mut out);
            let mut text = vec![0; keys.len(key)];
            keys.write(key, &mut text);
            let mut expected = Vec::new();
            command(&[b"SET", &text, values.of(key)], &mut expected);
            assert_eq!(out, expected);
        }
    }
}
