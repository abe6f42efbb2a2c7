//! Finds certificates and private keys in a file: PEM with any text around it, or DER.
//!
//! The TLS library's own reader skips a block whose first line is damaged or has a byte order mark, and its errors
//! have no line. Here each block is read or refused; only lines that begin with `#` hide one.
//!
//! Not here: whether a key can be used, and which certificate belongs to it (`identity`).

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TrustError;
use super::der::{self, CertificateParts};
use crate::text::{TextFile, is_blank, oddity};

const COPY_AGAIN: &str = "copy the file again from where it was made, without a word processor or a mail program";
const DECRYPT: &str = "remove the password: `openssl pkey -in encrypted.key -out plain.key`";

/// What lies between a `BEGIN` and its `END`.
struct PemBlock {
    /// Where it begins.
    line: usize,
    label: String,
    body: String,
}

impl PemBlock {
    fn damaged(&self, why: &str) -> TrustError {
        TrustError::new(format!("the {} that begins in line {} is damaged: {why}", self.label, self.line), COPY_AGAIN)
    }

    fn bytes(&self) -> Result<Vec<u8>, TrustError> {
        // A file that was made from JSON or from a variable may have `\n` as two characters.
        let digits = self.body.replace("\\n", "").replace("\\r", "").replace(is_blank, "");
        let mut base64 = data_encoding::BASE64_NOPAD.specification();
        base64.check_trailing_bits = false;
        let base64 = base64.encoding().expect("it is the usual alphabet");
        base64.decode(digits.trim_end_matches('=').as_bytes()).map_err(|_| self.damaged("it is not Base64"))
    }
}

/// Splits `-----BEGIN label-----rest` or the same with `END`, wherever it is in the line.
fn marker<'a>(line: &'a str, word: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = line.split_once(&format!("-----{word} "))?;
    let (label, after) = rest.split_once("-----")?;
    let is_label = label.len() <= 40 && label.chars().all(|c| c.is_ascii_uppercase() || "0123456789 #.".contains(c));
    is_label.then_some((before, label, after))
}

/// Whether text outside of all blocks is the remainder of one.
fn is_remainder(text: &str) -> bool {
    let text = text.trim_matches(is_blank);
    let is_dash = |c: char| matches!(c, '-' | '\u{2010}'..='\u{2015}');
    let is_marker = (text.contains("BEGIN") || text.contains("END"))
        && (text.contains("CERTIFICATE") || text.contains("KEY"))
        && (text.starts_with(is_dash) || text.ends_with(is_dash));
    let is_base64 = text.chars().all(|c| c.is_ascii_alphanumeric() || "+/".contains(c));
    is_marker || is_base64 && text.len() >= 64 && text.starts_with("MI")
}

fn blocks(file: &[u8]) -> Result<Vec<PemBlock>, TrustError> {
    let text = TextFile::decode(file)?;
    // ASCII behind UTF-16 decodes as other characters, which would pass for text between blocks.
    if matches!(file, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) && file.array_windows().any(|bytes| bytes == b"-----BEGIN") {
        let hint = "save each file as UTF-8 text, and join them again";
        return Err(TrustError::new("the file begins in UTF-16, and goes on in another encoding", hint));
    }
    let (mut found, mut open) = (Vec::new(), None::<PemBlock>);
    for (number, whole) in text.lines() {
        if open.is_none() && whole.trim_start_matches(is_blank).starts_with('#') {
            continue;
        }
        let mut rest = whole;
        while !rest.is_empty() {
            if let Some(mut block) = open.take() {
                let (body, label, after) = marker(rest, "END").unwrap_or((rest, "", ""));
                if body.contains("-----BEGIN") || !label.is_empty() && label != block.label {
                    return Err(block.damaged("it has no END line"));
                }
                block.body += body;
                rest = after;
                if label.is_empty() {
                    open = Some(block)
                } else {
                    found.push(block)
                }
                continue;
            }
            let (before, label, after) = marker(rest, "BEGIN").unwrap_or((rest, "", ""));
            if is_remainder(before) {
                let odd = oddity(whole.as_bytes()).map(|what| format!(", and has {what}")).unwrap_or_default();
                let problem = format!("line {number} is part of a PEM block without a whole `-----BEGIN …-----`{odd}");
                return Err(TrustError::new(problem, COPY_AGAIN));
            }
            open = (!label.is_empty()).then(|| PemBlock { line: number, label: label.to_owned(), body: String::new() });
            rest = after;
        }
    }
    match open {
        Some(block) => Err(block.damaged("it has no whole END line")),
        None => Ok(found),
    }
}

/// The elements of a file that is DER from its first to its last byte.
fn binary(file: &[u8]) -> Result<Option<Vec<&[u8]>>, TrustError> {
    let is_binary = file.iter().any(|&byte| byte < b'\t');
    let all = der::elements(file).filter(|all| is_binary && all.iter().all(|one| one.tag == der::SEQUENCE));
    let Some(all) = all else {
        // No text begins so: the second byte is not UTF-8.
        let is_cut = matches!(file, [der::SEQUENCE, 0x81..=0x83, ..]);
        return if is_cut {
            Err(TrustError::new("the file is DER, and cut short or damaged", COPY_AGAIN))
        } else {
            Ok(None)
        };
    };
    // The number of its version comes first.
    if all[0].content.starts_with(&[der::INTEGER, 1, 3]) {
        let hint = "convert it: `openssl pkcs12 -in file.p12 -nodes -out file.pem`, and give that file for both";
        return Err(TrustError::new("the file is PKCS #12 (.p12, .pfx), not PEM", hint));
    }
    Ok(Some(all.iter().map(|one| one.whole).collect()))
}

/// The error for a file without `what`. It says what the file has instead.
fn lacking(what: &str, blocks: &[PemBlock], usual: &'static str) -> TrustError {
    let Some(first) = blocks.first() else {
        return TrustError::new(format!("there is no {what} in the file: it has no line `-----BEGIN …-----`"), usual);
    };
    let hint = match first.label.as_str() {
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => "give the certificate that was issued for this request",
        "PKCS7" => "convert it: `openssl pkcs7 -print_certs -in file.p7b -out file.pem`",
        "TRUSTED CERTIFICATE" => "remove its trust settings: `openssl x509 -in trusted.pem -out plain.pem`",
        "OPENSSH PRIVATE KEY" => "this key is for SSH; give the key with which the certificate was requested",
        _ => usual,
    };
    TrustError::new(format!("there is no {what} in the file: line {} begins a {}", first.line, first.label), hint)
}

/// What the certificates of a file are for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CertificateUse {
    Shown,
    Trusted,
}

/// All certificates of a file, at least one, in its order.
pub(super) fn certificates(file: &[u8], purpose: CertificateUse) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let (what, usual) = match purpose {
        CertificateUse::Shown => ("certificate", "give the PEM file of the certificate; are it and its key swapped?"),
        CertificateUse::Trusted => (
            "certificate of an authority",
            "give the PEM file that `gridkv-node secret ca cluster.secret` prints, or that of your authority",
        ),
    };
    if let Some(all) = binary(file)? {
        return match all.iter().all(|one| CertificateParts::of(one).is_some()) {
            true => Ok(all.iter().map(|one| one.to_vec().into()).collect()),
            false => Err(TrustError::new(format!("there is no {what} in the file: it is DER of another kind"), usual)),
        };
    }
    let (blocks, mut found) = (blocks(file)?, Vec::new());
    for block in &blocks {
        let has_settings = match block.label.as_str() {
            "CERTIFICATE" | "X509 CERTIFICATE" => false,
            "TRUSTED CERTIFICATE" => true,
            label if label.ends_with("PRIVATE KEY") || label.ends_with("PARAMETERS") => continue,
            label => {
                tracing::warn!("the {label} in line {} of a file of certificates has no effect", block.line);
                continue;
            }
        };
        let bytes = block.bytes()?;
        let first = der::element(&bytes)
            .filter(|(one, rest)| (has_settings || rest.is_empty()) && CertificateParts::of(one.whole).is_some());
        let (one, settings) = first.ok_or_else(|| block.damaged("a part of it is missing or changed"))?;
        // OpenSSL's settings may forbid the use that we would make of it.
        if purpose == CertificateUse::Trusted && !settings.is_empty() {
            tracing::warn!("the authority in line {} of its file is not trusted: it has trust settings", block.line);
            continue;
        }
        found.push(one.whole.to_vec().into());
    }
    if found.is_empty() { Err(lacking(what, &blocks, usual)) } else { Ok(found) }
}

/// All private keys of a file, at least one. The content tells their format, not the label.
pub(super) fn private_keys(file: &[u8]) -> Result<Vec<PrivateKeyDer<'static>>, TrustError> {
    const USUAL: &str = "give the PEM file of the private key; are it and its certificate swapped?";
    if let Some(all) = binary(file)? {
        let problem = "there is no private key in the file: it is DER of another kind, or of an encrypted key";
        let keys = all.iter().map(|one| PrivateKeyDer::try_from(one.to_vec()));
        return keys.collect::<Result<_, _>>().map_err(|_| TrustError::new(problem, USUAL));
    }
    let (blocks, mut found, mut encrypted) = (blocks(file)?, Vec::new(), None);
    for block in &blocks {
        match block.label.as_str() {
            "ENCRYPTED PRIVATE KEY" => encrypted = Some(block.line),
            _ if block.body.contains("Proc-Type:") => encrypted = Some(block.line),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                let whole = Some(block.bytes()?).filter(|bytes| der::elements(bytes).is_some());
                let key = whole.and_then(|bytes| PrivateKeyDer::try_from(bytes).ok());
                found.push(key.ok_or_else(|| block.damaged("a part of it is missing or changed"))?);
            }
            _ => {}
        }
    }
    match encrypted {
        _ if !found.is_empty() => Ok(found),
        Some(line) => Err(TrustError::new(format!("the key in line {line} is encrypted with a password"), DECRYPT)),
        None => Err(lacking("private key", &blocks, USUAL)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made() -> String {
        let key = rcgen::KeyPair::generate().unwrap();
        rcgen::CertificateParams::default().self_signed(&key).unwrap().pem()
    }

    fn read(file: impl AsRef<[u8]>) -> Result<Vec<CertificateDer<'static>>, String> {
        certificates(file.as_ref(), CertificateUse::Trusted).map_err(|error| error.problem)
    }

    #[test]
    fn every_certificate_is_found_however_files_were_joined() {
        let (one, two) = (made(), made());
        let both = format!("{one}{two}");
        let clean = read(&both).unwrap();
        assert_eq!(clean.len(), 2);
        for file in [
            format!("\u{feff}{one}\u{feff}{two}"),
            format!("{}\u{feff}{two}", one.trim_end()),
            format!("Bag Attributes\n  name: x\n{one}subject=/CN=y\n\n{two}the end"),
            both.replace('\n', " \r"),
            both.replace('\n', "\n    "),
            both.replace('\n', " "),
            both.replace('\n', "\\n"),
            format!("{both}# {}", made().replace('\n', "\n# ")),
        ] {
            assert_eq!(read(&file).as_ref(), Ok(&clean), "{file}");
        }
        assert!(read([&clean[0][..20], &[0]].concat()).unwrap_err().contains("DER, and cut short"));
        assert_eq!(read([&clean[0][..], &clean[1]].concat()), Ok(clean));
    }

    #[test]
    fn a_certificate_in_ascii_behind_one_in_utf_16_is_not_passed_over() {
        let wide = Vec::from_iter(format!("\u{feff}{}", made()).encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read(&wide).map(|all| all.len()), Ok(1));
        let second = made();
        for end in ["", "\n"] {
            let problem = read([&wide, second.as_bytes(), end.as_bytes()].concat()).unwrap_err();
            assert!(problem.contains("UTF-16"), "{problem}");
        }
    }

    #[test]
    fn a_damaged_second_certificate_is_refused_with_its_line() {
        let (one, two) = (made(), made());
        let without = |gone: usize| {
            let kept = two.lines().enumerate().filter(|(at, _)| *at != gone);
            kept.map(|(_, line)| format!("{line}\n")).collect::<String>()
        };
        let changed = [two.replacen("-----", "----", 1), two.replace("-----", "—–"), two.replacen("MI", "M?", 1)];
        for damaged in (0..two.lines().count()).map(without).chain(changed) {
            for after in ["", &one] {
                let problem = read(format!("{one}{damaged}{after}")).expect_err(&damaged);
                assert!(problem.contains(&format!("line {} ", one.lines().count() + 1)), "{problem}");
            }
        }
    }
}
