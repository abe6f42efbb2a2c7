//! Pairs a private key with its certificate, puts the chain in order, and says why a key cannot be used.

use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivateSec1KeyDer};
use rustls::sign::{CertifiedKey, SigningKey};

use super::TrustError;
use super::der::{self, CertificateParts};
use super::pem::{self, CertificateUse};

const USABLE: &str = "make a key of ECDSA P-256 or P-384, of RSA with 2048, 3072 or 4096 bits, or of Ed25519, and \
                      a certificate for it";

/// Object identifiers, as whole elements.
const P256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x22";
/// Those of keys that the TLS library cannot sign with. The last one is in every key on a curve.
const UNUSABLE: [(&[u8], &str); 9] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "ECDSA on the curve P-521"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "ECDSA on the curve secp256k1"),
    // The begin of their identifiers.
    (b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01", "ECDSA on a Brainpool curve"),
    (b"\x06\x03\x2b\x65\x71", "Ed448"),
    (b"\x06\x03\x2b\x65\x6e", "X25519"),
    (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "DSA"),
    (b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01", "ECDSA with explicit parameters instead of a curve's name"),
    (b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01", "ECDSA on another curve than P-256 and P-384"),
];

/// Checks a file with a certificate by itself, so that an error can name the file.
///
/// # Errors
/// It has no certificate, or a damaged one.
pub fn check_certificate(file: &[u8]) -> Result<(), TrustError> {
    pem::certificates(file, CertificateUse::Shown).map(drop)
}

/// The same for a file with a private key.
///
/// # Errors
/// It has no key that can be used.
pub fn check_key(file: &[u8]) -> Result<(), TrustError> {
    let keys = pem::private_keys(file)?;
    let is_usable = |key: &PrivateKeyDer<'_>| any_supported_type(key).is_ok() || curve(key).is_some();
    if keys.iter().any(is_usable) { Ok(()) } else { Err(unusable(&keys[0])) }
}

fn has(key: &PrivateKeyDer<'_>, identifier: &[u8]) -> bool {
    memchr::memmem::find(key.secret_der(), identifier).is_some()
}

fn curve(key: &PrivateKeyDer<'_>) -> Option<&'static [u8]> {
    [P256, P384].into_iter().find(|curve| has(key, curve))
}

/// The fields of the key itself, without the wrapping of PKCS #8.
fn fields<'a>(key: &'a PrivateKeyDer<'_>) -> Option<Vec<der::DerElement<'a>>> {
    let outer = der::inside(key.secret_der())?;
    if matches!(key, PrivateKeyDer::Pkcs8(_)) { der::inside(outer.get(2)?.content) } else { Some(outer) }
}

fn unusable(key: &PrivateKeyDer<'_>) -> TrustError {
    let named = UNUSABLE.iter().find(|(identifier, _)| has(key, identifier)).map(|(_, name)| (*name).to_owned());
    let rsa = || {
        let [_version, modulus, exponent, _, _, _, _, _, _, ref more @ ..] = fields(key)?[..] else { return None };
        let zeros = modulus.content.iter().position(|byte| *byte != 0)?;
        let bits = 8 * (modulus.content.len() - zeros) - modulus.content[zeros].leading_zeros() as usize;
        match bits {
            _ if !more.is_empty() => Some("RSA with more than two primes".to_owned()),
            _ if exponent.content.len() < 3 => Some("RSA with a public exponent below 65537".to_owned()),
            2048 | 3072 | 4096 => None,
            _ => Some(format!("RSA with {bits} bits")),
        }
    };
    match named.or_else(rsa) {
        Some(kind) => TrustError::new(format!("the key is {kind}, which is not supported"), USABLE),
        None => TrustError::new("the key is damaged, or of a kind that is not supported", USABLE),
    }
}

/// What signs with `key`, if it is the key of that certificate.
fn signer(key: &PrivateKeyDer<'_>, certificate: &CertificateParts<'_>) -> Option<Arc<dyn SigningKey>> {
    // Java writes a key on a curve without its public half. The library needs that half, and checks that it fits.
    let completed = || {
        let (fields, public) = (fields(key)?, der::inside(certificate.public_key)?);
        let point = public.get(1).filter(|point| point.tag == der::BIT_STRING)?;
        let options = [der::short(der::FIRST_OPTION, curve(key)?)?, der::short(der::SECOND_OPTION, point.whole)?];
        let whole = der::short(der::SEQUENCE, &[fields[0].whole, fields.get(1)?.whole, &options.concat()].concat())?;
        any_supported_type(&PrivateSec1KeyDer::from(whole).into()).ok()
    };
    let signer = any_supported_type(key).ok().or_else(completed)?;
    let fits = signer.public_key().is_some_and(|public| public.as_ref() == certificate.public_key);
    fits.then_some(signer)
}

fn parts<'a>(all: &'a [CertificateDer<'_>]) -> Vec<CertificateParts<'a>> {
    all.iter().map(|one| CertificateParts::of(one).expect("`pem::certificates` has checked it")).collect()
}

fn is_issuer(all: &[CertificateParts<'_>], at: usize) -> bool {
    all.iter().any(|other| all[at].has_issued(other))
}

/// The certificate of a file that has issued no other one there.
pub(super) fn leaf(file: &[u8]) -> Option<CertificateDer<'static>> {
    let all = pem::certificates(file, CertificateUse::Shown).ok()?;
    let parts = parts(&all);
    (0..all.len()).find(|at| !is_issuer(&parts, *at)).map(|at| all[at].clone())
}

/// The key with its certificate first, then each issuer, then all other certificates of the file.
pub(super) fn from_files(certificates: &[u8], key: &[u8]) -> Result<CertifiedKey, TrustError> {
    let all = pem::certificates(certificates, CertificateUse::Shown)?;
    check_key(key)?;
    let (keys, parts) = (pem::private_keys(key)?, parts(&all));
    let paired = |at: usize| keys.iter().find_map(|key| signer(key, &parts[at])).map(|signer| (at, signer));
    let Some((own, signer)) = (0..all.len()).filter(|at| *at == 0 || !is_issuer(&parts, *at)).find_map(paired) else {
        let whose = match (0..all.len()).find_map(paired) {
            Some(_) => "that of the authority",
            None => "that of another certificate",
        };
        let problem = format!("the certificate and the private key do not belong together: the key is {whose}");
        return Err(TrustError::new(problem, "give the key with which this certificate was requested"));
    };
    if parts[own].is_version_1 {
        tracing::warn!(
            "the certificate is of X.509 version 1, which some TLS libraries refuse, such as that of `gridkv-node \
             admin`: issue it with a subjectAltName (`openssl x509 -req -extfile`)"
        );
    }
    let (mut order, mut others) = (vec![own], (0..all.len()).filter(|at| *at != own).collect::<Vec<_>>());
    while let Some(next) = others.iter().position(|at| parts[*at].has_issued(&parts[order[order.len() - 1]])) {
        order.push(others.remove(next));
    }
    Ok(CertifiedKey::new(order.iter().chain(&others).map(|at| all[*at].clone()).collect(), signer))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    #[test]
    fn a_chain_in_any_order_is_shown_from_its_leaf_to_its_root() {
        let keys = [0; 3].map(|_| KeyPair::generate().unwrap());
        let about = ["leaf", "middle", "root"].map(|name| {
            let mut about = CertificateParams::default();
            about.distinguished_name.push(DnType::CommonName, name);
            about
        });
        let made = [(0, 1), (1, 2), (2, 2)]
            .map(|(at, by)| about[at].signed_by(&keys[at], &Issuer::from_params(&about[by], &keys[by])).unwrap());
        let expected = made.each_ref().map(|one| one.der().clone());
        for order in [[0, 1, 2], [0, 2, 1], [2, 1, 0], [1, 0, 2]] {
            let file = order.map(|at| made[at].pem()).concat() + &keys[0].serialize_pem();
            assert_eq!(from_files(file.as_bytes(), file.as_bytes()).unwrap().cert, expected, "{order:?}");
            assert_eq!(leaf(file.as_bytes()).as_ref(), Some(&expected[0]));
        }
        let chain = made[0].pem() + &made[1].pem();
        let error = from_files(chain.as_bytes(), keys[1].serialize_pem().as_bytes()).unwrap_err();
        assert!(error.problem.contains("that of the authority"), "{error}");
    }
}
