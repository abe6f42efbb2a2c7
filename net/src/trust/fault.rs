//! Says in plain words why a peer's certificate is refused, and what helps.
//!
//! The texts have no times, so they are the same for each attempt.

use rustls::CertificateError;

use super::TrustError;

const STRONGER: &str = "use keys of ECDSA P-256 or P-384, of RSA with 2048 bits or more, or of Ed25519, also for the \
                        authority, and sign with SHA-256 or better";

/// The problem continues the words "the certificate". `trust` and `name` say how the caller's user names an authority,
/// and the name of a server.
pub(crate) fn certificate_fault(why: &CertificateError, trust: &'static str, name: &'static str) -> TrustError {
    use CertificateError as Why;
    // The library has only a text for these.
    let says = |word: &str| matches!(why, Why::Other(other) if other.to_string().contains(word));
    let (problem, hint) = match why {
        Why::Expired | Why::ExpiredContext { .. } => ("has expired", "renew it, or correct this machine's clock"),
        Why::NotValidYet | Why::NotValidYetContext { .. } => {
            ("is not valid yet", "correct this machine's clock, or that of the machine which has issued it")
        }
        Why::UnknownIssuer => ("is not trusted: no known authority has signed it, or its chain is incomplete", trust),
        Why::InvalidPurpose | Why::InvalidPurposeContext { .. } => (
            "is made for another purpose",
            "issue it with extendedKeyUsage=serverAuth for a server, clientAuth for a client, or with both",
        ),
        Why::NotValidForNameContext { presented, .. } if presented.is_empty() => (
            "has no subjectAltName, and a common name does not count",
            "issue it with subjectAltName=DNS:NAME or IP:ADDRESS",
        ),
        Why::NotValidForNameContext { expected, presented } => {
            return TrustError::new(
                format!("is not for {}, but for {}", expected.to_str(), presented.join(", ")),
                name,
            );
        }
        Why::BadSignature => (
            "is not trusted: a key is RSA with fewer than 2048 bits, or the authority of that name has another key",
            "compare the authority's file on both sides, and replace keys that are too short",
        ),
        Why::UnsupportedSignatureAlgorithmContext { .. }
        | Why::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            ("has a signature that is not supported, such as one with SHA-1, P-521 or Ed448", STRONGER)
        }
        _ if says("UnsupportedCertVersion") => (
            "is of X.509 version 1",
            "sign it again with an extension: `openssl x509 -req -extfile FILE`, where FILE has the line \
             subjectAltName=DNS:NAME",
        ),
        _ if says("CaUsedAsEndEntity") => (
            "is not trusted: it is self-signed or that of an authority (CA:TRUE), and not among the trusted ones",
            trust,
        ),
        _ if says("EndEntityUsedAsCa") => (
            "is signed by a certificate that is no authority",
            "issue the intermediate certificate with basicConstraints=CA:TRUE",
        ),
        _ if says("UnsupportedCriticalExtension") => {
            ("has a critical extension that is not supported", "issue it without that extension, or not as critical")
        }
        _ => return TrustError::new(format!("is not trusted ({why})"), trust),
    };
    TrustError::new(problem, hint)
}
