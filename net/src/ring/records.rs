//! Records after the handshake: TLS 1.3 with AES-128-GCM as in RFC 8446 §5, sealed and opened where they lie.
//!
//! ```text
//!   0    1      3     5
//!   +----+------+-----+-----------------+------+--------+
//!   | 23 | 3, 3 | len | content, sealed | type | tag 16 |    the first five bytes are authenticated
//!   +----+------+-----+-----------------+------+--------+    nonce = IV xor the number of the record
//! ```
//!
//! The TLS library does the handshake and derives every key; `ring` does the cipher. This file only frames, as the
//! kernel would with kTLS. The library's own framing allocates twice and copies four times for each record, which costs
//! short messages more than the cipher does (decision 17).
//!
//! # Contract
//!
//! - A peer cannot tell these records from the library's. The tests have one end use each.
//! - A number is used once with a key. A key is replaced long before it has sealed too much (§5.5).
//! - Whatever is not data, a change of keys or an alert that ends the connection is an error. So a peer must send no
//!   tickets: clients never do, and neither do nodes on a link.
//! - A peer causes work in proportion to its bytes. Changes of keys are short and costly, so they are limited.
//!
//! Not here: handshakes, and records of TLS 1.2, of other ciphers and from other servers (`tls`).

use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{AlertDescription, ConnectionTrafficSecrets, Error as TlsLibraryError, ExtractedSecrets, InvalidMessage};

use crate::copy;

/// Bytes in front of a record; the last two are its length.
pub(super) const RECORD_HEAD: usize = 5;
const TAG: usize = 16;
/// Most bytes of content in a record, and most bytes behind its head.
const MOST_CONTENT: usize = 16 << 10;
const MOST_SEALED: usize = MOST_CONTENT + 256;
/// Records that one key seals: half of what the library allows with AES-GCM.
const RECORDS_PER_KEY: u64 = 1 << 23;

/// Most changes of the peer's key in the bytes of one receive.
const MOST_UPDATES: u8 = 4;

/// The types of content.
pub(super) const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
/// How every sealed record begins.
const MARK: [u8; 3] = [DATA, 3, 3];
/// The message after which its sender uses the next key; with a 1 at its end the receiver must send one, too.
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];
const CLOSE_NOTIFY: [u8; 2] = [1, 0];
/// The level of an alert about an error.
pub(super) const FATAL: u8 = 2;
/// An alert that Java sends before that one.
const USER_CANCELED: u8 = 90;

/// Where the next keys come from.
pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// The key of one direction, and the number of its next record.
struct TrafficKey {
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    number: u64,
}

impl TrafficKey {
    fn new((number, secrets): (u64, ConnectionTrafficSecrets)) -> Result<TrafficKey, TlsLibraryError> {
        let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
            return Err(TlsLibraryError::General("the cipher is not AES-128-GCM".into()));
        };
        let key = UnboundKey::new(&AES_128_GCM, key.as_ref()).expect("the library's key fits its cipher");
        let iv = iv.as_ref().try_into().expect("so does its IV");
        Ok(TrafficKey { key: LessSafeKey::new(key), iv, number })
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        nonce[NONCE_LEN - 8..].iter_mut().zip(self.number.to_be_bytes()).for_each(|(byte, with)| *byte ^= with);
        self.number += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Appends one record.
    fn seal(&mut self, kind: u8, content: &[u8], wire: &mut Vec<u8>) {
        let [high, low] = ((content.len() + 1 + TAG) as u16).to_be_bytes();
        let (head, start) = ([MARK[0], MARK[1], MARK[2], high, low], wire.len() + RECORD_HEAD);
        wire.reserve(RECORD_HEAD + content.len() + 1 + TAG);
        wire.extend_from_slice(&head);
        copy::append(wire, content);
        wire.push(kind);
        let nonce = self.next_nonce();
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(head), &mut wire[start..]);
        wire.extend_from_slice(tag.expect("a record is shorter than what the cipher can seal").as_ref());
    }
}

/// Both directions of a connection.
pub(super) struct TlsRecords {
    pub(super) schedule: KeySchedule,
    sending: TrafficKey,
    receiving: TrafficKey,
    /// The number of the record with which this side changes its key.
    update_at: u64,
    /// Changes of the peer's key in the present call of [`TlsRecords::open`].
    updates: u8,
    /// The peer has said that it will send no more.
    pub(super) has_ended: bool,
}

fn violation(what: &str) -> TlsLibraryError {
    TlsLibraryError::General(format!("the peer has sent {what}"))
}

/// Bytes of the record at the start of `bytes`, if its head is complete.
fn record_len(bytes: &[u8]) -> Result<Option<usize>, TlsLibraryError> {
    // The version must be ignored (§5.1). It is authenticated, and a record that is too short fails in the same way.
    let Some(&[kind, _, _, high, low]) = bytes.first_chunk::<RECORD_HEAD>() else { return Ok(None) };
    match usize::from(u16::from_be_bytes([high, low])) {
        _ if kind != DATA => Err(violation("a record that is not sealed")),
        len if len > MOST_SEALED => Err(TlsLibraryError::PeerSentOversizedRecord),
        len => Ok(Some(RECORD_HEAD + len)),
    }
}

impl TlsRecords {
    /// Goes on where the library has ended.
    ///
    /// # Errors
    /// The cipher is another one.
    pub(super) fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<TlsRecords, TlsLibraryError> {
        let (sending, receiving) = (TrafficKey::new(secrets.tx)?, TrafficKey::new(secrets.rx)?);
        Ok(TlsRecords { schedule, sending, receiving, update_at: RECORDS_PER_KEY, updates: 0, has_ended: false })
    }

    /// Appends the records for `plain` to `wire`.
    ///
    /// # Errors
    /// The library has no next key.
    pub(super) fn seal(&mut self, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), TlsLibraryError> {
        for content in plain.chunks(MOST_CONTENT) {
            if self.sending.number >= self.update_at {
                self.sending.seal(HANDSHAKE, &KEY_UPDATE, wire);
                self.sending = TrafficKey::new(match &mut self.schedule {
                    KeySchedule::Client(keys) => keys.update_tx_secret()?,
                    KeySchedule::Server(keys) => keys.update_tx_secret()?,
                })?;
                self.update_at = RECORDS_PER_KEY;
            }
            self.sending.seal(DATA, content, wire);
        }
        Ok(())
    }

    /// Appends the notice of the end.
    pub(super) fn say_end(&mut self, wire: &mut Vec<u8>) {
        self.sending.seal(ALERT, &CLOSE_NOTIFY, wire);
    }

    /// Appends the alert for an error of [`TlsRecords::open`], unless that is the peer's own alert.
    pub(super) fn say_error(&mut self, error: &TlsLibraryError, wire: &mut Vec<u8>) {
        let alert = match error {
            TlsLibraryError::AlertReceived(_) => return,
            TlsLibraryError::DecryptError => AlertDescription::BadRecordMac,
            TlsLibraryError::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
            TlsLibraryError::InvalidMessage(InvalidMessage::InvalidKeyUpdate) => AlertDescription::IllegalParameter,
            TlsLibraryError::InvalidMessage(_) => AlertDescription::DecodeError,
            _ => AlertDescription::UnexpectedMessage,
        };
        self.sending.seal(ALERT, &[FATAL, alert.into()], wire);
    }

    /// Opens received bytes. `rest` is the beginning of a record, before and after the call. If that record is complete
    /// now, `plain`, which must be empty, gets its data. The data of further ones follows at the start of `wire`:
    /// returns its length.
    ///
    /// # Errors
    /// The connection must end, and nothing of this call may be used.
    pub(super) fn open(
        &mut self,
        rest: &mut Vec<u8>,
        wire: &mut [u8],
        plain: &mut Vec<u8>,
    ) -> Result<usize, TlsLibraryError> {
        debug_assert!(plain.is_empty());
        self.updates = 0;
        let (mut at, mut opened) = (0, 0);
        while !rest.is_empty() {
            let len = record_len(rest)?;
            if len == Some(rest.len()) {
                *plain = std::mem::take(rest);
                let len = self.open_one(plain, 0)?;
                plain.truncate(len);
            } else if at == wire.len() {
                return Ok(0);
            } else {
                let more = (len.unwrap_or(RECORD_HEAD) - rest.len()).min(wire.len() - at);
                rest.extend_from_slice(&wire[at..at + more]);
                at += more;
            }
        }
        while at < wire.len() && !self.has_ended {
            let len = record_len(&wire[at..])?;
            let Some(end) = len.map(|len| at + len).filter(|end| *end <= wire.len()) else {
                rest.reserve_exact(len.unwrap_or(RECORD_HEAD));
                rest.extend_from_slice(&wire[at..]);
                break;
            };
            opened += self.open_one(&mut wire[opened..end], at - opened)?;
            at = end;
        }
        Ok(opened)
    }

    /// Opens the record in `bytes[at..]`. Its data goes to the start of `bytes`: returns its length.
    fn open_one(&mut self, bytes: &mut [u8], at: usize) -> Result<usize, TlsLibraryError> {
        let head: [u8; RECORD_HEAD] = *bytes[at..].first_chunk().expect("the caller has a whole record");
        let nonce = self.receiving.next_nonce();
        let opened = self.receiving.key.open_within(nonce, Aad::from(head), bytes, at + RECORD_HEAD..);
        let opened = &*opened.map_err(|_| TlsLibraryError::DecryptError)?;
        // Zeros may follow the type, and count for the limit (§5.4).
        if opened.len() > MOST_CONTENT + 1 {
            return Err(TlsLibraryError::PeerSentOversizedRecord);
        }
        let len = opened.iter().rposition(|byte| *byte != 0).ok_or_else(|| violation("a record without a type"))?;
        match (opened[len], &opened[..len]) {
            (DATA, _) => return Ok(len),
            (HANDSHAKE, _) if self.updates == MOST_UPDATES => return Err(violation("too many changes of its key")),
            (HANDSHAKE, &[24, 0, 0, 1, is_requested @ (0 | 1)]) => {
                self.updates += 1;
                self.receiving = TrafficKey::new(match &mut self.schedule {
                    KeySchedule::Client(keys) => keys.update_rx_secret()?,
                    KeySchedule::Server(keys) => keys.update_rx_secret()?,
                })?;
                if is_requested == 1 {
                    self.update_at = 0;
                }
            }
            (HANDSHAKE, [24, 0, 0, 1, _]) => return Err(InvalidMessage::InvalidKeyUpdate.into()),
            (HANDSHAKE, &[24, high, middle, low, ..]) if [high, middle, low] != [0, 0, 1] => {
                return Err(InvalidMessage::TrailingData("KeyUpdate").into());
            }
            (ALERT, [_] | [_, _, _, ..]) => return Err(InvalidMessage::TrailingData("Alert").into()),
            (ALERT, [_, 0]) => self.has_ended = true,
            (ALERT, [_, USER_CANCELED]) => {}
            (ALERT, &[_, alert]) => return Err(TlsLibraryError::AlertReceived(AlertDescription::from(alert))),
            _ => return Err(violation("an unexpected record")),
        }
        Ok(0)
    }

    /// Changes the key before the next record.
    #[cfg(test)]
    pub(super) fn update_key(&mut self) {
        self.update_at = 0;
    }

    /// A record with any content, as a peer may send it.
    #[cfg(test)]
    pub(super) fn any_record(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let mut wire = Vec::new();
        self.sending.seal(kind, content, &mut wire);
        wire
    }
}
