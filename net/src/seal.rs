//! Seals datagrams between nodes, and opens them: nobody without the cluster's secret can read, change or repeat one.
//!
//! ```text
//!   0      1         2      4         20       28
//!   +------+---------+------+---------+--------+------------------------+--------+
//!   | 0x53 | version | file | salt    | number | the datagram, sealed   | tag 16 |    44 bytes more
//!   +------+---------+------+---------+--------+------------------------+--------+
//! ```
//!
//! Each start of a node chooses a random salt; its last four bytes count the changes of the secret since then. From the
//! salt and the secret follows the key (AES-128-GCM), and the number of the datagram is the nonce. So a key and a nonce
//! never meet twice, even if a directory or a whole machine is copied. All bytes in front of the sealed ones are
//! authenticated. *File* is a short digest of the sender's secret file: by it an operator sees which nodes have taken
//! the next step of a change ([`Seal::has_same_file`]).
//!
//! # Contract
//!
//! - A datagram is opened once: `WINDOW` numbers behind the highest one of its salt are told apart, older ones are
//!   dropped. A node's own datagrams are dropped, too.
//! - Nothing is remembered of datagrams that do not open, and nothing is answered.
//! - No clock is asked. So a node that has just started can be given a recorded datagram until a later one of the same
//!   sender arrives. The gossip protocol bears that: old news of a node is not news.
//!
//! Not here: the socket ([`crate::gossip`]).

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::trust::{ClusterSecret, FileMark, KeyRoot, SecretStage, TrustError};

/// Bytes that sealing adds to a datagram.
pub const SEAL_LEN: usize = HEAD + TAG;
const HEAD: usize = 28;
const TAG: usize = 16;
const MARK: [u8; 2] = [0x53, 1];
const FILE: std::ops::Range<usize> = 2..4;
const SALT: std::ops::Range<usize> = 4..20;
/// The random part of a salt. The rest counts.
const RANDOM: usize = 12;
const NUMBER: std::ops::Range<usize> = 20..HEAD;
/// Datagrams may arrive in another order within this many.
const WINDOW: u64 = 64;
/// Most senders remembered; the one that was silent for longest is forgotten.
const MOST_SENDERS: usize = 4096;

/// A node that has not answered so many datagrams is taken to have another secret.
const UNANSWERED: u8 = 8;

type SenderSalt = [u8; 16];

/// Why a datagram was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealFault {
    /// It was not sealed with the cluster's secret, or was changed on its way.
    Foreign,
    /// It was opened before, or is too old to tell.
    Repeated,
}

/// Another node's incarnation, as long as it is remembered.
struct SealSender {
    key: LessSafeKey,
    /// The name of the line from which the key follows.
    line: [u8; 8],
    /// The highest number opened, and which of those behind it were: the lowest bit stands for the highest number.
    highest: u64,
    seen: u64,
    /// When it was last heard, as a count of all datagrams.
    heard: u64,
}

/// Seals and opens the datagrams of one node.
pub struct Seal {
    /// One for each line of the secret; datagrams are sealed with the first.
    roots: Vec<KeyRoot>,
    stage: SecretStage,
    file: FileMark,
    /// The files of others, by address, and how many datagrams were sent there since the last one came.
    files: BTreeMap<SocketAddr, (FileMark, u8)>,
    salt: SenderSalt,
    own: LessSafeKey,
    number: u64,
    senders: BTreeMap<SenderSalt, SealSender>,
    opened: u64,
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal").field("senders", &self.senders.len()).finish_non_exhaustive()
    }
}

fn key(root: &KeyRoot, salt: &SenderSalt) -> LessSafeKey {
    let key: [u8; 16] = root.key(salt);
    LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key).expect("a key of AES-128 has 16 bytes"))
}

fn random_salt() -> Result<SenderSalt, TrustError> {
    let mut salt = [0; 16];
    SystemRandom::new().fill(&mut salt[..RANDOM]).map_err(|_| TrustError::no_random_numbers())?;
    Ok(salt)
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 8..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

impl Seal {
    /// For one start of a node.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new(secret: &ClusterSecret) -> Result<Seal, TrustError> {
        let salt = random_salt()?;
        let roots = secret.roots("gossip");
        Ok(Seal {
            own: key(&roots[0], &salt),
            roots,
            stage: secret.stage(),
            file: secret.file_mark(),
            files: BTreeMap::new(),
            salt,
            number: 0,
            senders: BTreeMap::new(),
            opened: 0,
        })
    }

    /// A second seal for the same node, with a salt of its own, which only seals.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn for_sending(&self) -> Result<Seal, TrustError> {
        let salt = random_salt()?;
        let (roots, files, senders) = Default::default();
        Ok(Seal { own: key(&self.roots[0], &salt), salt, roots, files, senders, number: 0, opened: 0, ..*self })
    }

    /// Replaces the secret. Datagrams under way that were sealed with an old line are lost, unless it is still there.
    pub fn replace(&mut self, secret: &ClusterSecret) {
        // Others keep one key for each salt. So key and nonce do not meet again either if a line returns.
        let (_, changes) = self.salt.split_last_chunk_mut().expect("a salt is longer than its counter");
        *changes = (u32::from_le_bytes(*changes) + 1).to_le_bytes();
        self.roots = secret.roots("gossip");
        self.own = key(&self.roots[0], &self.salt);
        (self.stage, self.file) = (secret.stage(), secret.file_mark());
        // Who was heard with a line that stays is remembered, so that nothing is heard again.
        let lines: Vec<[u8; 8]> = self.roots.iter().map(KeyRoot::name).collect();
        self.senders.retain(|_, sender| lines.contains(&sender.line));
    }

    /// How far a change of the secret is on this node.
    pub fn stage(&self) -> SecretStage {
        self.stage
    }

    /// Whether the node that sends datagrams from this address has the same secret file as this one. `None` if it was
    /// never heard. The datagrams of a node that has got an unrelated secret do not open, so silence counts as no.
    pub fn has_same_file(&self, from: SocketAddr) -> Option<bool> {
        self.files.get(&from).map(|(file, unanswered)| *file == self.file && *unanswered < UNANSWERED)
    }

    /// Counts a datagram that is sent to this address.
    pub fn on_sent(&mut self, to: SocketAddr) {
        self.files.entry(to).and_modify(|(_, unanswered)| *unanswered = unanswered.saturating_add(1));
    }

    /// Whether a datagram looks sealed.
    pub fn is_sealed(datagram: &[u8]) -> bool {
        datagram.starts_with(&MARK)
    }

    /// Forgets that the node at this address has the secret: it was heard without.
    pub fn forget(&mut self, from: SocketAddr) {
        self.files.remove(&from);
    }

    /// Writes the sealed `datagram` to `out`.
    pub fn seal(&mut self, datagram: &[u8], out: &mut Vec<u8>) {
        self.number += 1;
        out.clear();
        out.extend_from_slice(&MARK);
        out.extend_from_slice(&self.file);
        out.extend_from_slice(&self.salt);
        out.extend_from_slice(&self.number.to_le_bytes());
        let head: [u8; HEAD] = *out.first_chunk().expect("the head has just been written");
        out.extend_from_slice(datagram);
        let tag = self.own.seal_in_place_separate_tag(nonce(self.number), Aad::from(head), &mut out[HEAD..]);
        out.extend_from_slice(tag.expect("a datagram is shorter than what the cipher can seal").as_ref());
    }

    /// Opens a datagram where it is, and returns its content.
    ///
    /// # Errors
    /// It must be dropped.
    pub fn open<'a>(&mut self, from: SocketAddr, sealed: &'a mut [u8]) -> Result<&'a [u8], SealFault> {
        let file = sealed.get(FILE).and_then(|file| FileMark::try_from(file).ok()).ok_or(SealFault::Foreign)?;
        let plain = self.open_once(sealed)?;
        if self.files.len() >= MOST_SENDERS && !self.files.contains_key(&from) {
            self.files.clear();
        }
        self.files.insert(from, (file, 0));
        Ok(plain)
    }

    fn open_once<'a>(&mut self, sealed: &'a mut [u8]) -> Result<&'a [u8], SealFault> {
        let (head, body) = sealed.split_first_chunk_mut::<HEAD>().ok_or(SealFault::Foreign)?;
        let salt: SenderSalt = head[SALT].try_into().expect("a salt has this length");
        let number = u64::from_le_bytes(head[NUMBER].try_into().expect("a number has this length"));
        if head[..MARK.len()] != MARK || salt[..RANDOM] == self.salt[..RANDOM] {
            return Err(SealFault::Foreign);
        }
        let (nonce, aad) = (|| nonce(number), Aad::from(*head));
        self.opened += 1;
        if let Some(sender) = self.senders.get_mut(&salt) {
            // Before the work of opening: whoever repeats datagrams costs next to nothing.
            if !sender.is_new(number) {
                return Err(SealFault::Repeated);
            }
            let plain = sender.key.open_in_place(nonce(), aad, body).map_err(|_| SealFault::Foreign)?;
            sender.note(number);
            sender.heard = self.opened;
            return Ok(plain);
        }
        let len = body.len().checked_sub(TAG).ok_or(SealFault::Foreign)?;
        let found = self.roots.iter().map(|root| (key(root, &salt), root.name())).find(|(key, _)| {
            // Opening destroys what does not open, so the lines of the secret are tried on copies.
            self.roots.len() == 1 || key.open_in_place(nonce(), aad, &mut body.to_vec()).is_ok()
        });
        let (key, line) = found.ok_or(SealFault::Foreign)?;
        key.open_in_place(nonce(), aad, body).map_err(|_| SealFault::Foreign)?;
        if self.senders.len() >= MOST_SENDERS {
            let silent = self.senders.iter().min_by_key(|(_, sender)| sender.heard).map(|(salt, _)| *salt);
            silent.and_then(|salt| self.senders.remove(&salt));
        }
        self.senders.insert(salt, SealSender { key, line, highest: number, seen: 1, heard: self.opened });
        Ok(&body[..len])
    }
}

impl SealSender {
    fn is_new(&self, number: u64) -> bool {
        match self.highest.checked_sub(number) {
            None => true,
            Some(behind) => behind < WINDOW && self.seen & 1 << behind == 0,
        }
    }

    fn note(&mut self, number: u64) {
        match self.highest.checked_sub(number) {
            None => {
                self.seen = self.seen.checked_shl((number - self.highest).min(WINDOW) as u32).unwrap_or(0) | 1;
                self.highest = number;
            }
            Some(behind) => self.seen |= 1 << behind,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::recorded::assert_recorded;

    const SOMEWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7380);

    fn sealed(from: &mut Seal, datagram: &[u8]) -> Vec<u8> {
        let mut out = vec![7; 3];
        from.seal(datagram, &mut out);
        assert_eq!(out.len(), datagram.len() + SEAL_LEN);
        out
    }

    fn opened(at: &mut Seal, sealed: &[u8]) -> Result<Vec<u8>, SealFault> {
        at.open(SOMEWHERE, &mut sealed.to_vec()).map(<[u8]>::to_vec)
    }

    fn nodes<const COUNT: usize>() -> [Seal; COUNT] {
        let secret = ClusterSecret::random().unwrap();
        std::array::from_fn(|_| Seal::new(&secret).unwrap())
    }

    #[test]
    fn a_datagram_is_heard_once_by_each_node_and_not_by_its_sender() {
        let [mut one, mut two, mut three] = nodes();
        let ping = sealed(&mut one, b"ping");
        assert!(!ping.windows(4).any(|word| word == b"ping"));
        for other in [&mut two, &mut three] {
            assert_eq!(opened(other, &ping), Ok(b"ping".to_vec()));
            assert_eq!(opened(other, &ping), Err(SealFault::Repeated));
        }
        assert_eq!(opened(&mut one, &ping), Err(SealFault::Foreign), "reflected");
        let [mut stranger] = nodes();
        assert_eq!(opened(&mut stranger, &ping), Err(SealFault::Foreign));
        assert!(stranger.senders.is_empty());
    }

    #[test]
    fn each_changed_bit_is_noticed_and_a_changed_datagram_does_no_harm() {
        let [mut one, mut two] = nodes();
        let first = sealed(&mut one, b"alive");
        let second = sealed(&mut one, b"alive");
        for datagram in [first, second] {
            for bit in 0..datagram.len() * 8 {
                let mut changed = datagram.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(opened(&mut two, &changed).is_err(), "bit {bit}");
            }
            for len in 0..datagram.len() {
                assert!(opened(&mut two, &datagram[..len]).is_err(), "{len} bytes");
            }
            assert_eq!(opened(&mut two, &datagram), Ok(b"alive".to_vec()));
        }
    }

    #[test]
    fn a_secret_changes_while_nodes_understand_each_other() {
        let old = ClusterSecret::random().unwrap();
        let both = old.next().unwrap();
        let new = both.next().unwrap();
        let [mut ahead, mut behind] = [&old, &old].map(|secret| Seal::new(secret).unwrap());
        for (to, of) in [(&both, &old), (&new, &both), (&new.next().unwrap(), &new)] {
            behind.replace(of);
            assert!(opened(&mut ahead, &sealed(&mut behind, b"")).is_ok());
            assert_eq!(ahead.has_same_file(SOMEWHERE), Some(true));
            ahead.replace(to);
            let (there, back) = (sealed(&mut ahead, b"there"), sealed(&mut behind, b"back"));
            assert_eq!(opened(&mut behind, &there), Ok(b"there".to_vec()));
            assert_eq!(opened(&mut ahead, &back), Ok(b"back".to_vec()));
            assert_eq!((ahead.has_same_file(SOMEWHERE), ahead.stage()), (Some(false), to.stage()));
            // What was recorded before the step is worth nothing after it: neither to the other nor to its sender.
            behind.replace(to);
            assert_eq!(opened(&mut behind, &there), Err(SealFault::Repeated));
            ahead.replace(of);
            assert_eq!(opened(&mut ahead, &there), Err(SealFault::Foreign), "reflected");
            ahead.replace(to);
        }
    }

    #[test]
    fn a_bounded_number_of_senders_is_remembered() {
        let secret = ClusterSecret::random().unwrap();
        let mut here = Seal::new(&secret).unwrap();
        let mut faithful = Seal::new(&secret).unwrap();
        for at in 0..MOST_SENDERS + 5 {
            if at % 1000 == 0 {
                assert!(opened(&mut here, &sealed(&mut faithful, b"")).is_ok());
            }
            assert!(opened(&mut here, &sealed(&mut Seal::new(&secret).unwrap(), b"")).is_ok());
        }
        assert_eq!(here.senders.len(), MOST_SENDERS);
        assert!(here.senders.contains_key(&faithful.salt), "whoever speaks is remembered");
    }

    proptest! {
        /// Everything recorded and sent again, in any order, changes nothing.
        #[test]
        fn no_order_makes_a_node_hear_a_datagram_twice(order in proptest::collection::vec(0usize..200, 1..600)) {
            let [mut one, mut two] = nodes();
            let recorded: Vec<Vec<u8>> = (0u8..200).map(|at| sealed(&mut one, &[at])).collect();
            let mut heard = std::collections::BTreeSet::new();
            for at in order {
                if let Ok(datagram) = opened(&mut two, &recorded[at]) {
                    prop_assert_eq!(&datagram, &[at as u8]);
                    prop_assert!(heard.insert(datagram), "heard twice");
                }
            }
        }
    }

    #[test]
    fn a_datagram_has_its_recorded_bytes() {
        let secret = "gridkv-secret-1 3C553Y3X5E6PKJGSZTKJNCWNEQGUGJXNMLUMMXSGMNGICYY7VVXZZRNQ";
        assert_recorded("sealed-6.txt", &["ping"], |datagram, to| {
            let mut seal = Seal::new(&ClusterSecret::parse(secret).unwrap()).unwrap();
            seal.salt = [1; 16];
            seal.own = key(&seal.roots[0], &seal.salt);
            seal.seal(datagram.as_bytes(), to);
        });
    }
}
