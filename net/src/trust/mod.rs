//! Whom a node trusts: the secret of its cluster, and all keys that follow from it.
//!
//! ```text
//!   cluster.secret ──▶ ClusterSecret ─┬─ "link"    Ed25519 key ──▶ TlsKeys for links      who is a node
//!                                     ├─ "gossip"  AES key     ──▶ `seal`                 the same, for datagrams
//!                                     └─ "ca"      P-256 key   ──▶ `certificate`          what clients see,
//!                                                                      `client`            and what they check
//! ```
//!
//! `exposure` tells who else can read a file with a secret. `pem`, `der` and `identity` read the operator's own
//! certificates and keys. `authorities` decides whose certificates are accepted, and `fault` says why one is not.
//!
//! Whoever has the secret is a node of the cluster: the secret is the same on all nodes. Both ends of a link show
//! the public key that follows from it, and sign the handshake with the private one. There is no certificate, no
//! name and no date that could be wrong.
//!
//! # Contract
//!
//! - The file has one line, or two while the secret changes: the first is shown, both are accepted.
//! - No text of this module contains any part of a secret: not `Debug`, and no error.
//! - [`TlsKeys`] is shared by all cores, and replaced as a whole. Connections keep what they began with.
//!
//! Not here: connections (`ring::tls`, `ring::records`). These are the only modules that know the TLS library.

pub(crate) mod authorities;
pub mod certificate;
pub mod client;
mod der;
pub mod exposure;
pub(crate) mod fault;
pub mod identity;
mod pem;
#[cfg(feature = "quic")]
pub(crate) mod quic;
pub mod recovery;
pub(crate) mod wear;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use data_encoding::BASE32_NOPAD;
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring as provider;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error as TlsLibraryError, ServerConfig,
    SignatureScheme,
};

use crate::text::{TextError, TextFile, bare, is_blank, oddity};

/// The first word of each line of a secret file. Its number would change with the meaning of the rest.
const MARK: &str = "gridkv-secret-1";
/// The last word of the second line when the change of a secret is nearly done.
const OLD: &str = "old";
/// The same when the change has begun.
const NEXT: &str = "next";
/// Bytes of a secret, and of the check digits behind it.
const SECRET_LEN: usize = 32;
const CHECK_LEN: usize = 3;
/// Most bytes of a secret file, comments included.
pub const MAX_SECRET_FILE: u64 = 64 << 10;
/// The protocol in the handshake of a link.
const ALPN: &[u8] = b"gridlink";
/// What comes before the 32 bytes of an Ed25519 key in PKCS #8, and before those of its public key.
const PKCS8_HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const SPKI_HEAD: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// Why keys could not be made. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct TrustError {
    /// What is wrong.
    pub problem: String,
    /// How to correct it.
    pub hint: &'static str,
}

impl TrustError {
    fn new(problem: impl Into<String>, hint: &'static str) -> TrustError {
        TrustError { problem: problem.into(), hint }
    }

    pub(crate) fn no_random_numbers() -> TrustError {
        TrustError::new("the system gives no random numbers", "look at /dev/urandom and getrandom(2)")
    }
}

impl From<TextError> for TrustError {
    fn from(error: TextError) -> TrustError {
        TrustError::new(error.problem, error.hint)
    }
}

/// The words of each line of a secret file that has any, with the line and its number. A `#` begins a comment.
fn secret_lines(text: &str) -> impl Iterator<Item = (usize, &str, Vec<&str>)> {
    let lines = (1..).zip(text.lines()).map(|(number, line)| {
        let words = bare(line).split(is_blank).filter(|word| !word.is_empty());
        (number, line, words.take_while(|word| !word.starts_with('#')).collect::<Vec<_>>())
    });
    lines.filter(|(.., words)| !words.is_empty())
}

/// One line of a secret file.
#[derive(Clone, PartialEq, Eq)]
struct SecretLine([u8; SECRET_LEN]);

/// The secret of a cluster. It is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// One or two. The first is shown to others; all are accepted from them.
    lines: Vec<SecretLine>,
    stage: SecretStage,
}

/// How far the change of a secret is. Nodes that are a step apart understand each other.
///
/// ```text
///   Only: old  ──▶  NextAdded: old, new  ──▶  OldKept: new, old  ──▶  Only: new
/// ```
///
/// Three steps, not two: a node may show a secret only when all others accept it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretStage {
    /// There is one secret.
    Only,
    /// The new secret is accepted, and not shown yet.
    NextAdded,
    /// The new secret is shown, and the old one still accepted.
    OldKept,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

impl ClusterSecret {
    /// A new secret from the system's random numbers.
    ///
    /// # Errors
    /// The system has none.
    pub fn random() -> Result<ClusterSecret, TrustError> {
        let mut bytes = [0; SECRET_LEN];
        SystemRandom::new().fill(&mut bytes).map_err(|_| TrustError::no_random_numbers())?;
        Ok(ClusterSecret { lines: vec![SecretLine(bytes)], stage: SecretStage::Only })
    }

    /// Reads the text of a secret file. Empty lines and lines that begin with `#` are skipped.
    ///
    /// # Errors
    /// The line that is wrong, without its content.
    pub fn parse(text: &str) -> Result<ClusterSecret, TrustError> {
        ClusterSecret::from_file(text.as_bytes())
    }

    /// What to tell the operator about words of a secret file that have no effect.
    pub fn warning(file: &[u8]) -> Option<String> {
        let text = TextFile::decode(file).ok()?;
        let is_stage = |word: &str| word.eq_ignore_ascii_case(OLD) || word.eq_ignore_ascii_case(NEXT);
        let (number, ..) =
            secret_lines(text.as_str()).find(|(.., words)| words.iter().skip(2).any(|word| !is_stage(word)))?;
        Some(format!("the words after the secret in line {number} have no effect: give each secret a line of its own"))
    }

    /// As [`ClusterSecret::parse`], from the bytes of the file.
    pub fn from_file(file: &[u8]) -> Result<ClusterSecret, TrustError> {
        const HINT: &str = "make a file with `gridkv-node secret > cluster.secret`, and copy it to every node";
        let (mut lines, mut stage) = (Vec::new(), SecretStage::Only);
        let text = TextFile::decode(file)?;
        for (number, line, words) in secret_lines(text.as_str()) {
            let odd = || oddity(line.as_bytes()).map(|what| format!("; it has {what}")).unwrap_or_default();
            let mut words = words.into_iter();
            if !words.next().is_some_and(|word| word.eq_ignore_ascii_case(MARK)) {
                let problem = format!("line {number} does not begin with `{MARK}`: it is no cluster secret{}", odd());
                return Err(TrustError::new(problem, HINT));
            }
            let digits = words.next().unwrap_or_default().to_ascii_uppercase();
            let bytes = BASE32_NOPAD.decode(digits.as_bytes()).unwrap_or_default();
            if !lines.is_empty() {
                let is_old = words.next().is_some_and(|word| word.eq_ignore_ascii_case(OLD));
                stage = if is_old { SecretStage::OldKept } else { SecretStage::NextAdded };
            }
            let line = bytes.split_first_chunk().map(|(secret, check)| (SecretLine(*secret), check));
            match line {
                Some((line, check)) if check == line.check() => lines.push(line),
                _ => {
                    let problem = format!("line {number} is damaged: its check digits do not fit{}", odd());
                    return Err(TrustError::new(problem, "copy the file again from another node"));
                }
            }
        }
        match lines.len() {
            1 | 2 => Ok(ClusterSecret { lines, stage }),
            0 => Err(TrustError::new("the file contains no secret", HINT)),
            count => {
                let problem = format!("the file contains {count} secrets");
                Err(TrustError::new(problem, "leave one, or two while the secret changes"))
            }
        }
    }

    /// The text of a secret file. This is the only way to see the secret.
    pub fn to_file(&self) -> String {
        let mut text = "# The secret of a GridKV cluster. Give every node a copy of this file, and nobody else:\n\
                        # whoever has it can join the cluster, read its data and change it.\n"
            .to_owned();
        let second = if self.stage == SecretStage::OldKept { OLD } else { NEXT };
        for (line, word) in self.lines.iter().zip(["", second]) {
            let digits = BASE32_NOPAD.encode(&[&line.0[..], &line.check()].concat());
            text += format!("{MARK} {digits} {word}").trim_end();
            text.push('\n');
        }
        text
    }

    /// Changes the secret by one step; see [`SecretStage`].
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn next(&self) -> Result<ClusterSecret, TrustError> {
        let mut lines = self.lines.clone();
        let stage = match self.stage {
            SecretStage::Only => {
                lines.append(&mut ClusterSecret::random()?.lines);
                SecretStage::NextAdded
            }
            SecretStage::NextAdded => {
                lines.reverse();
                SecretStage::OldKept
            }
            SecretStage::OldKept => {
                lines.truncate(1);
                SecretStage::Only
            }
        };
        Ok(ClusterSecret { lines, stage })
    }

    /// A short digest of all lines in their order, by which nodes see whether they have the same file.
    pub(crate) fn file_mark(&self) -> FileMark {
        let lines: Vec<u8> = self.lines.iter().flat_map(|line| line.0).collect();
        KeyRoot::new(&lines, "file").key(b"")
    }

    /// Whether a node with this secret and one with the `other` accept each other.
    pub fn understands(&self, other: &ClusterSecret) -> bool {
        self.lines.contains(&other.lines[0]) && other.lines.contains(&self.lines[0])
    }

    /// How far a change of the secret is.
    pub fn stage(&self) -> SecretStage {
        self.stage
    }

    /// The root of all keys for one purpose, for each line.
    pub(crate) fn roots(&self, purpose: &str) -> Vec<KeyRoot> {
        self.lines.iter().map(|line| KeyRoot::new(&line.0, purpose)).collect()
    }

    /// The keys with which nodes recognise each other.
    ///
    /// # Errors
    /// None is known: all inputs are our own.
    pub fn link_keys(&self) -> Result<TlsKeySet, TrustError> {
        let mut members = Vec::new();
        let mut own = None;
        for root in self.roots("link") {
            let seed: [u8; 32] = root.key(b"");
            let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| internal("an Ed25519 key"))?;
            members.push(SubjectPublicKeyInfoDer::from([&SPKI_HEAD[..], pair.public_key().as_ref()].concat()));
            own.get_or_insert(PrivatePkcs8KeyDer::from([&PKCS8_HEAD[..], &seed].concat()));
        }
        let own = own.expect("a secret has a line");
        let key = provider::sign::any_eddsa_type(&own).map_err(|_| internal("a signing key"))?;
        let shown = Arc::new(CertifiedKey::new(vec![CertificateDer::from(members[0].to_vec())], key));
        let provider = Arc::new(CryptoProvider {
            // Keys of X25519 are the cheapest to exchange, and all nodes have them.
            kx_groups: vec![provider::kx_group::X25519],
            cipher_suites: vec![provider::cipher_suite::TLS13_AES_128_GCM_SHA256],
            ..cryptography()
        });
        let accepted = members.iter().map(|key| key.to_vec()).collect();
        let judge = Arc::new(Members { keys: members, algorithms: provider.signature_verification_algorithms });
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(|_| internal("TLS 1.3"))?
            .with_client_cert_verifier(judge.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(shown.clone())));
        server.alpn_protocols = vec![ALPN.to_vec()];
        // Each link proves the secret anew: a ticket would outlive it.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|_| internal("TLS 1.3"))?
            .dangerous()
            .with_custom_certificate_verifier(judge)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(shown)));
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.enable_sni = false;
        // For `ring::records`.
        (server.enable_secret_extraction, client.enable_secret_extraction) = (true, true);
        client.resumption = Resumption::disabled();
        Ok(TlsKeySet {
            server: Some(Arc::new(server)),
            client: Some(Arc::new(client)),
            members: Some(accepted),
            judge: None,
        })
    }
}

impl SecretLine {
    fn check(&self) -> [u8; CHECK_LEN] {
        let digest = digest(&SHA256, &[MARK.as_bytes(), &self.0].concat());
        *digest.as_ref().first_chunk().expect("a digest has 32 bytes")
    }
}

/// Tells secret files apart, and nothing about their content.
pub(crate) type FileMark = [u8; 2];

/// From here all keys for one purpose follow (HKDF).
pub(crate) struct KeyRoot(Prk);

struct KeyLen(usize);

impl KeyType for KeyLen {
    fn len(&self) -> usize {
        self.0
    }
}

impl KeyRoot {
    fn new(secret: &[u8], purpose: &str) -> KeyRoot {
        KeyRoot(Salt::new(HKDF_SHA256, format!("gridkv {purpose}").as_bytes()).extract(secret))
    }

    /// Tells this root from others without showing it.
    pub(crate) fn name(&self) -> [u8; 8] {
        self.key(b"name")
    }

    /// The key for `context`.
    pub(crate) fn key<const LEN: usize>(&self, context: &[u8]) -> [u8; LEN] {
        let mut key = [0; LEN];
        let context = [context];
        let okm = self.0.expand(&context, KeyLen(LEN)).and_then(|okm| okm.fill(&mut key));
        okm.expect("keys are shorter than 255 digests");
        key
    }
}

/// The cryptography of all TLS connections. The cheapest exchange of keys comes first. The curve secp384r1, which the
/// library prefers, is not there: it takes twice the time of a handshake, and a stranger could choose it.
///
/// AES-128 with SHA-256 comes first: it is as strong as the exchange of keys, and CPUs have instructions for both.
#[expect(
    deprecated,
    reason = "the library prefers a provider that is slow to build, for keys safe from quantum computers"
)]
pub fn cryptography() -> CryptoProvider {
    let mut all = provider::default_provider();
    all.cipher_suites.sort_by_key(|suite| *suite != provider::cipher_suite::TLS13_AES_128_GCM_SHA256);
    all.cipher_suites.iter_mut().for_each(|suite| *suite = wear::lasting(*suite));
    CryptoProvider { kx_groups: vec![provider::kx_group::X25519, provider::kx_group::SECP256R1], ..all }
}

fn internal(what: &str) -> TrustError {
    TrustError::new(format!("{what} could not be made"), "this is a bug: please report it")
}

/// The keys for TLS connections of one kind.
#[derive(Clone)]
pub struct TlsKeySet {
    /// For connections that are accepted.
    server: Option<Arc<ServerConfig>>,
    /// For connections that are dialled.
    client: Option<Arc<ClientConfig>>,
    /// For links: the public keys that are accepted.
    members: Option<Arc<[Vec<u8>]>>,
    /// For clients: checks their certificates, if they may show one.
    judge: Option<Arc<dyn ClientCertVerifier>>,
}

/// The same, shared by all cores. New connections use the latest set.
pub struct TlsKeys {
    set: ArcSwap<TlsKeySet>,
    changes: AtomicU64,
}

impl TlsKeys {
    /// Keys to begin with.
    pub fn new(keys: TlsKeySet) -> TlsKeys {
        TlsKeys { set: ArcSwap::from_pointee(keys), changes: AtomicU64::new(0) }
    }

    /// Replaces the keys for all connections that begin from now on.
    pub fn replace(&self, keys: TlsKeySet) {
        self.set.store(Arc::new(keys));
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// How often the keys were replaced. Whoever uses them after this call gets that set or a later one.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Whether a peer that has shown this key on a link would still be accepted.
    pub(crate) fn accepts(&self, key: &[u8]) -> bool {
        self.set.load().members.as_ref().is_some_and(|members| members.iter().any(|member| member == key))
    }

    /// Whether the present authorities would have accepted a client's certificates `at` that Unix time.
    pub(crate) fn accepts_client(&self, chain: &[CertificateDer<'_>], at: Duration) -> bool {
        let (set, at) = (self.set.load(), UnixTime::since_unix_epoch(at));
        let judged = set.judge.as_ref().zip(chain.split_first());
        judged.is_some_and(|(judge, (own, others))| judge.verify_client_cert(own, others, at).is_ok())
    }

    pub(crate) fn server(&self) -> Option<Arc<ServerConfig>> {
        self.set.load().server.clone()
    }

    pub(crate) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.set.load().client.clone()
    }
}

impl fmt::Debug for TlsKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsKeys(..)")
    }
}

/// Accepts the public keys of the cluster's secret, and nothing else.
#[derive(Debug)]
struct Members {
    keys: Vec<SubjectPublicKeyInfoDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Members {
    fn judge(&self, shown: &CertificateDer<'_>) -> Result<(), TlsLibraryError> {
        match self.keys.iter().any(|key| key.as_ref() == shown.as_ref()) {
            true => Ok(()),
            false => Err(TlsLibraryError::InvalidCertificate(CertificateError::UnknownIssuer)),
        }
    }

    fn verify(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsLibraryError> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// TLS 1.2 is not offered, so nothing of it can be valid.
fn no_tls12() -> Result<HandshakeSignatureValid, TlsLibraryError> {
    Err(TlsLibraryError::General("links need TLS 1.3".into()))
}

impl ServerCertVerifier for Members {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, TlsLibraryError> {
        self.judge(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsLibraryError> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsLibraryError> {
        self.verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Members {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, TlsLibraryError> {
        self.judge(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsLibraryError> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsLibraryError> {
        self.verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_written_and_read_again() {
        let secret = ClusterSecret::random().unwrap();
        let text = secret.to_file();
        assert_eq!(ClusterSecret::parse(&text), Ok(secret.clone()));
        assert_eq!(ClusterSecret::parse(&text.to_lowercase().replace('\n', " \r\n")), Ok(secret.clone()));
        let marked = format!("\u{feff}{}", text.to_uppercase().replace(' ', "\u{a0}").replace('\n', "\r"));
        assert_eq!(ClusterSecret::parse(&marked), Ok(secret.clone()));
        assert_eq!(ClusterSecret::warning(secret.next().unwrap().to_file().as_bytes()), None);
        let joined = format!("{} {}", text.trim_end(), text.lines().last().unwrap());
        assert!(ClusterSecret::warning(joined.as_bytes()).unwrap().contains("line 3"));
        assert_ne!(ClusterSecret::random().unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "ClusterSecret(..)");
    }

    #[test]
    fn a_damaged_secret_is_refused_without_showing_it() {
        let text = ClusterSecret::random().unwrap().to_file();
        let digits = text.trim_end().rsplit_once(' ').unwrap().1;
        for at in 0..digits.len() {
            let other = if &digits[at..=at] == "A" { "B" } else { "A" };
            let damaged = format!("{MARK} {}{other}{}", &digits[..at], &digits[at + 1..]);
            let error = ClusterSecret::parse(&damaged).expect_err(&damaged);
            assert!(!format!("{error:?}").contains(&digits[..8]), "{error:?}");
        }
        let password = "correct horse battery staple";
        for wrong in ["", "# nothing", password, MARK, &text[..text.len() - 3], &text.repeat(3)] {
            let error = ClusterSecret::parse(wrong).expect_err(wrong);
            assert!(!format!("{error:?}").contains(password));
        }
    }

    #[test]
    fn a_secret_changes_in_three_steps_of_which_neighbours_understand_each_other() {
        let old = ClusterSecret::random().unwrap();
        let added = old.next().unwrap();
        let exchanged = added.next().unwrap();
        let new = exchanged.next().unwrap();
        let steps = [&old, &added, &exchanged, &new];
        for step in steps {
            assert_eq!(ClusterSecret::parse(&step.to_file()).as_ref(), Ok(step), "the file says how far it is");
        }
        for pair in steps.windows(2) {
            assert!(pair[1].lines.contains(&pair[0].lines[0]) && pair[0].lines.contains(&pair[1].lines[0]));
        }
        assert_eq!(steps.map(|step| step.lines.len()), [1, 2, 2, 1]);
        assert!(!new.lines.contains(&old.lines[0]));
    }

    #[test]
    fn keys_differ_by_secret_purpose_and_context() {
        let secrets = [ClusterSecret::random().unwrap(), ClusterSecret::random().unwrap()];
        let mut keys: Vec<[u8; 32]> = Vec::new();
        for secret in &secrets {
            for purpose in ["link", "gossip"] {
                for context in [&b""[..], b"salt"] {
                    keys.push(secret.roots(purpose)[0].key(context));
                }
            }
        }
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 8);
    }
}
