//! The alert for a record whose head announces too many bytes, on a connection that the library frames.
//!
//! RFC 8446 §5.2 and RFC 5246 §7.2.2 call for `record_overflow`. The library says `decode_error`, and has no call that
//! sends another alert. So its alert is replaced before it leaves, by a record with the same number and length. The
//! first one is never sent, so no nonce is seen twice.

use rustls::crypto::cipher::{OutboundChunks, OutboundPlainMessage};
use rustls::{AlertDescription, ConnectionTrafficSecrets, ContentType, ProtocolVersion, SupportedCipherSuite};

use super::records::{ALERT, FATAL};

/// Replaces the alert at the end of `wire`, if it is not sealed: the handshake has no keys yet.
pub(super) fn replace_plain(wire: &mut [u8]) {
    if let [.., ALERT, 3, _, 0, 2, FATAL, alert] = wire {
        *alert = AlertDescription::RecordOverflow.into();
    }
}

/// Replaces the sealed alert at the end of `wire`. `next` is the number of the record that would follow it.
pub(super) fn replace_sealed(
    wire: &mut [u8],
    suite: SupportedCipherSuite,
    (next, secrets): (u64, ConnectionTrafficSecrets),
) -> Option<()> {
    use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
    let (Aes128Gcm { key, iv } | Aes256Gcm { key, iv } | Chacha20Poly1305 { key, iv }) = secrets else { return None };
    let mut cipher = match suite {
        SupportedCipherSuite::Tls13(suite) => suite.aead_alg.encrypter(key, iv),
        SupportedCipherSuite::Tls12(suite) => {
            let (fixed, explicit) = iv.as_ref().split_at_checked(suite.aead_alg.key_block_shape().fixed_iv_len)?;
            suite.aead_alg.encrypter(key, fixed, explicit)
        }
    };
    let alert = [FATAL, AlertDescription::RecordOverflow.into()];
    let payload = OutboundChunks::Single(&alert);
    let message = OutboundPlainMessage { typ: ContentType::Alert, version: ProtocolVersion::TLSv1_2, payload };
    let record = cipher.encrypt(message, next.checked_sub(1)?).ok()?.encode();
    let at = wire.len().checked_sub(record.len())?;
    wire[at..].copy_from_slice(&record);
    Some(())
}
