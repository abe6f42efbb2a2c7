//! Chooses requests on the few keys that all clients share, if linearizability is demanded.
//!
//! A key with one writer hides races between writers. No ledger can follow these keys: only [`super::histories`]
//! judges them. No two writes have the same value, and only increments change the counter.

use rand::RngExt;
use rand::rngs::SmallRng;

/// One in this many operations uses a shared key.
const SHARE: u64 = 4;
/// Shared keys beside the counter.
const KEYS: usize = 2;

/// A request on a shared key, without its value: a repetition writes a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SharedRequest {
    Get(usize),
    Set(usize),
    Delete(usize),
    /// Writes if the key still holds what this client last saw.
    Swap(usize),
    Increment,
    ReadCounter,
}

impl SharedRequest {
    /// `None` if the client is to use a key of its own.
    pub(super) fn draw(random: &mut SmallRng) -> Option<SharedRequest> {
        let key = random.random_range(..KEYS);
        (random.random_range(..SHARE) == 0).then(|| match random.random_range(0..12) {
            0..3 => SharedRequest::Get(key),
            3..6 => SharedRequest::Set(key),
            6..9 => SharedRequest::Delete(key),
            9 => SharedRequest::Swap(key),
            10 => SharedRequest::Increment,
            _ => SharedRequest::ReadCounter,
        })
    }

    /// A read of each shared key.
    pub(super) fn reads() -> impl Iterator<Item = SharedRequest> {
        (0..KEYS).map(SharedRequest::Get).chain([SharedRequest::ReadCounter])
    }

    pub(super) fn is_conditional(self) -> bool {
        matches!(self, SharedRequest::Swap(_) | SharedRequest::Increment)
    }

    pub(super) fn key(self) -> String {
        use SharedRequest::*;
        match self {
            Get(key) | Set(key) | Delete(key) | Swap(key) => format!("chaos:shared:{key}"),
            Increment | ReadCounter => "chaos:shared:counter".into(),
        }
    }
}

/// What one client knows of the shared keys.
#[derive(Debug)]
pub(super) struct Contender {
    /// The last value written. Its remainder by `clients` is the client's number.
    value: u64,
    clients: u64,
    seen: [Option<u64>; KEYS],
}

impl Contender {
    pub(super) fn new(client: usize, clients: usize) -> Contender {
        Contender { value: client as u64, clients: clients as u64, seen: [None; KEYS] }
    }

    /// The words of the command.
    pub(super) fn command(&mut self, request: SharedRequest) -> Vec<String> {
        self.value += self.clients;
        let with = |name: &str| vec![name.to_owned(), request.key()];
        let set = |condition: Vec<String>| [with("SET"), vec![self.value.to_string()], condition].concat();
        match request {
            SharedRequest::Get(_) | SharedRequest::ReadCounter => with("GET"),
            SharedRequest::Delete(_) => with("DEL"),
            SharedRequest::Increment => with("INCR"),
            SharedRequest::Set(_) => set(Vec::new()),
            SharedRequest::Swap(key) => {
                set(self.seen[key].map_or(vec!["NX".into()], |seen| vec!["IFEQ".into(), seen.to_string()]))
            }
        }
    }

    /// Notes an answer to the last command; `found` is the value in it. A wrong guess only makes a swap fail.
    pub(super) fn answered(&mut self, request: SharedRequest, found: Option<u64>) {
        match request {
            SharedRequest::Get(key) | SharedRequest::Delete(key) => self.seen[key] = found,
            SharedRequest::Set(key) | SharedRequest::Swap(key) => self.seen[key] = Some(self.value),
            SharedRequest::Increment | SharedRequest::ReadCounter => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_has_a_new_value_and_a_swap_expects_the_last_one_seen() {
        let mut contender = Contender::new(1, 4);
        assert_eq!(contender.command(SharedRequest::Swap(0)), ["SET", "chaos:shared:0", "5", "NX"]);
        contender.answered(SharedRequest::Get(0), Some(6));
        assert_eq!(contender.command(SharedRequest::Swap(0)), ["SET", "chaos:shared:0", "9", "IFEQ", "6"]);
        assert_eq!(Contender::new(2, 4).command(SharedRequest::Set(1)), ["SET", "chaos:shared:1", "6"]);
    }
}
