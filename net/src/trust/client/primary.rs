//! Which certificates of a Redis or Valkey server a node trusts when it follows that server.
//!
//! Redis compares no names, so the certificates of its users often have none, or are their own authority. With
//! authorities that the operator has named, these are accepted too:
//!
//! - a certificate with the subject and the key of one of those authorities;
//! - a certificate that they have signed and that has no alternative names at all.
//!
//! One that has names must have the right one. The authorities of the system sign for everybody, so no exception holds
//! for them.

use std::io;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::{TrustedServers, roots};
use crate::trust::{TrustError, cryptography, internal};

#[derive(Debug)]
struct OwnAuthorities {
    roots: Arc<RootCertStore>,
    usual: Arc<WebPkiServerVerifier>,
}

impl OwnAuthorities {
    fn is_authority(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut shown = RootCertStore::empty();
        shown.add(certificate.clone()).is_ok() && shown.roots.iter().all(|anchor| self.roots.roots.contains(anchor))
    }
}

impl ServerCertVerifier for OwnAuthorities {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidForNameContext, NotValidYet, NotValidYetContext};
        let verdict = self.usual.verify_server_cert(certificate, intermediates, name, ocsp, now);
        let is_trusted = match &verdict {
            // The name is compared last, when the chain is found right.
            Err(Error::InvalidCertificate(NotValidForNameContext { presented, .. })) if presented.is_empty() => true,
            Err(Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => false,
            // The signature of the handshake proves that the server has the key.
            Err(Error::InvalidCertificate(_)) => self.is_authority(certificate),
            _ => false,
        };
        if is_trusted { Ok(ServerCertVerified::assertion()) } else { verdict }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

impl TrustedServers {
    /// For the link to a primary. `own` is the client's certificate and key. `is_named`: the operator has chosen the
    /// authorities in `pem`.
    ///
    /// # Errors
    /// As [`TrustedServers::with_certificate`].
    #[doc(hidden)]
    pub fn of_primary(pem: &[u8], own: Option<(&[u8], &[u8])>, is_named: bool) -> Result<TrustedServers, TrustError> {
        let mut trusted = TrustedServers::made(pem, own)?;
        if is_named {
            let roots = Arc::new(roots(pem)?);
            let usual = WebPkiServerVerifier::builder_with_provider(roots.clone(), Arc::new(cryptography())).build();
            let judge = OwnAuthorities { roots, usual: usual.map_err(|_| internal("TLS"))? };
            Arc::make_mut(&mut trusted.0).dangerous().set_certificate_verifier(Arc::new(judge));
        }
        Ok(trusted)
    }

    /// What is wrong and what helps, if a connection to a primary has failed because of a certificate. The text is the
    /// same for each attempt.
    #[doc(hidden)]
    pub fn fault_of_primary(error: &io::Error) -> Option<TrustError> {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown};
        use AlertDescription::{DecryptError, HandshakeFailure, UnknownCA, UnsupportedCertificate};
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext, Other};
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        let (problem, hint) = match error {
            Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => {
                (error.to_string(), "set tls-replication-name to one of the names in the primary's certificate")
            }
            Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }) => {
                ("the primary's certificate has expired, or is not valid yet".into(), "renew it, or set the clock")
            }
            Error::InvalidCertificate(Other(other)) if other.to_string().contains("UnsupportedCertVersion") => (
                "the primary's certificate is one of X.509 version 1".into(),
                "sign it again with an extension (openssl x509 -req -extfile FILE, where FILE has the line \
                 subjectAltName=DNS:NAME), and load it with CONFIG SET tls-cert-file at the primary",
            ),
            Error::InvalidCertificate(why) => (
                format!("the primary's certificate is not trusted ({why})"),
                "set tls-ca-cert-file to the PEM file of its authority, or to the certificate if it has signed itself",
            ),
            Error::AlertReceived(
                alert @ (BadCertificate
                | CertificateExpired
                | CertificateRequired
                | CertificateUnknown
                | DecryptError
                | HandshakeFailure
                | UnknownCA
                | UnsupportedCertificate),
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
