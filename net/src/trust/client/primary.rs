//! TLS of a node that follows a Redis or Valkey server, and the words for its failures.
//!
//! Not here: which certificates are accepted (`authorities`).

use std::io;

use rustls::{AlertDescription, Error};

use super::TrustedServers;
use crate::trust::TrustError;
use crate::trust::authorities::ServerKind;
use crate::trust::fault::certificate_fault;

impl TrustedServers {
    /// For the link to a primary. `own` is the client's certificate and key. `is_named`: the operator has chosen the
    /// authorities in `pem`.
    ///
    /// # Errors
    /// As [`TrustedServers::with_certificate`].
    pub fn of_primary(pem: &[u8], own: Option<(&[u8], &[u8])>, is_named: bool) -> Result<TrustedServers, TrustError> {
        TrustedServers::made(pem, own, if is_named { ServerKind::Followed } else { ServerKind::Public })
    }

    /// What is wrong and what helps, if a connection to a primary has failed because of a certificate. The text is the
    /// same for each attempt.
    pub fn fault_of_primary(error: &io::Error) -> Option<TrustError> {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown};
        use AlertDescription::{DecryptError, HandshakeFailure, UnknownCA, UnsupportedCertificate};
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        let (problem, hint) = match error {
            Error::InvalidCertificate(why) => {
                let trust = "set tls-ca-cert-file to the PEM file of its authority, or to the certificate if it has \
                             signed itself";
                let name = "set tls-replication-name to one of the names in the primary's certificate";
                let TrustError { problem, hint } = certificate_fault(why, trust, name);
                (format!("the primary's certificate {problem}"), hint)
            }
            Error::AlertReceived(HandshakeFailure) => (
                "the primary ends the handshake: it wants a certificate from this node, or its own key is one that \
                 this node cannot check, such as P-521 or Ed448"
                    .into(),
                "set tls-client-cert-file and tls-client-key-file, or give the primary a key of ECDSA P-256 or P-384, \
                 of RSA, or of Ed25519",
            ),
            Error::AlertReceived(CertificateExpired) => (
                "the primary refuses this node: the certificate of this node has expired".into(),
                "set tls-client-cert-file to a new certificate, or correct the primary's clock",
            ),
            Error::AlertReceived(UnsupportedCertificate) => (
                "the primary refuses this node: the certificate of this node is not for a client".into(),
                "set tls-client-cert-file and tls-client-key-file to a certificate with extendedKeyUsage=clientAuth",
            ),
            Error::AlertReceived(
                alert @ (BadCertificate | CertificateRequired | CertificateUnknown | DecryptError | UnknownCA),
            ) => (
                format!("the primary refuses this node ({alert:?})"),
                "set tls-client-cert-file and tls-client-key-file to a certificate that the primary's authority has \
                 signed",
            ),
            _ => return None,
        };
        Some(TrustError::new(problem, hint))
    }
}
