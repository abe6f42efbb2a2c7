//! The outline of DER: where an element ends, and where a certificate has its names and its key.
//!
//! The libraries refuse certificates that OpenSSL serves (version 1, long serial numbers). Serving one needs only its
//! outline. Nothing here decides whom to trust.

pub(super) const INTEGER: u8 = 2;
pub(super) const BIT_STRING: u8 = 3;
pub(super) const SEQUENCE: u8 = 0x30;
/// The tags `[0]` and `[1]`.
pub(super) const FIRST_OPTION: u8 = 0xa0;
pub(super) const SECOND_OPTION: u8 = 0xa1;

/// A tag, a length, and so many bytes.
#[derive(Clone, Copy)]
pub(super) struct DerElement<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    pub(super) whole: &'a [u8],
}

/// The first element, and the bytes after it.
pub(super) fn element(bytes: &[u8]) -> Option<(DerElement<'_>, &[u8])> {
    let (&[tag, short], rest) = bytes.split_first_chunk()?;
    let (len, rest) = match short {
        ..=0x7f => (usize::from(short), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(short & 3))?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(len)?;
    Some((DerElement { tag, content, whole: &bytes[..bytes.len() - rest.len()] }, rest))
}

/// The elements that fill `bytes` exactly; at least one.
pub(super) fn elements(mut bytes: &[u8]) -> Option<Vec<DerElement<'_>>> {
    let mut all = Vec::new();
    while all.is_empty() || !bytes.is_empty() {
        let (one, rest) = element(bytes)?;
        all.push(one);
        bytes = rest;
    }
    Some(all)
}

/// The elements within the first one.
pub(super) fn inside(bytes: &[u8]) -> Option<Vec<DerElement<'_>>> {
    elements(element(bytes)?.0.content)
}

/// Writes an element of less than 256 bytes.
pub(super) fn short(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let len = u8::try_from(content.len()).ok()?;
    Some([if len < 0x80 { vec![tag, len] } else { vec![tag, 0x81, len] }.as_slice(), content].concat())
}

/// Parts of an X.509 certificate, each as a whole element.
pub(super) struct CertificateParts<'a> {
    pub(super) is_version_1: bool,
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// The algorithm and the key (`SubjectPublicKeyInfo`).
    pub(super) public_key: &'a [u8],
}

impl CertificateParts<'_> {
    pub(super) fn of(certificate: &[u8]) -> Option<CertificateParts<'_>> {
        let [signed, _algorithm, _signature] = inside(certificate)?[..] else { return None };
        let fields = elements(signed.content)?;
        let is_version_1 = fields[0].tag != FIRST_OPTION;
        let [_serial, _algorithm, issuer, _validity, subject, key, ..] = fields[usize::from(!is_version_1)..] else {
            return None;
        };
        Some(CertificateParts { is_version_1, issuer: issuer.whole, subject: subject.whole, public_key: key.whole })
    }

    /// Whether `other` is another's certificate, and names this one as its issuer.
    pub(super) fn has_issued(&self, other: &CertificateParts<'_>) -> bool {
        other.issuer == self.subject && other.subject != self.subject
    }
}
