//! Whose certificates are accepted, by a node as a server and by tools and replicas as clients.
//!
//! The TLS library decides first. Where it refuses, these are accepted too, because Redis accepts them:
//!
//! - From a client or a node: a certificate that is in the file of authorities byte for byte, as a self-signed one is.
//!   Its dates and purposes must fit, and so must a node's names if it has any.
//! - From a followed server: a certificate with the subject and the key of an authority; or one that an authority has
//!   signed, and that has no names.
//!
//! The signature of the handshake proves that the peer has the key. Whoever has the key of an authority could sign any
//! certificate, so it gains nothing by showing that of the authority.
//!
//! Not here: the words for a refusal (`fault`).

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::ExtendedKeyUsage;
use x509_cert::{Certificate, TbsCertificate};

use super::pem::{self, CertificateUse};
use super::{TrustError, cryptography, internal};

/// The purposes of a certificate.
pub(super) const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

/// Whether a certificate has this purpose, or names none.
pub(super) fn is_for(about: &TbsCertificate, purpose: ObjectIdentifier) -> bool {
    about
        .get_extension::<ExtendedKeyUsage>()
        .is_ok_and(|named| named.is_none_or(|(_, purposes)| purposes.0.contains(&purpose)))
}

/// Checks the dates of a certificate. `now` is the Unix time.
pub(super) fn check_dates(about: &TbsCertificate, now: Duration) -> Result<(), CertificateError> {
    match () {
        () if now > about.validity().not_after.to_unix_duration() => Err(CertificateError::Expired),
        () if now < about.validity().not_before.to_unix_duration() => Err(CertificateError::NotValidYet),
        () => Ok(()),
    }
}

/// The certificates of a file of authorities.
#[derive(Debug)]
pub(crate) struct TrustedAuthorities {
    pub(crate) roots: Arc<RootCertStore>,
    listed: Vec<CertificateDer<'static>>,
}

impl TrustedAuthorities {
    pub(crate) fn read(pem: &[u8]) -> Result<TrustedAuthorities, TrustError> {
        let (mut roots, listed) = (RootCertStore::empty(), pem::certificates(pem, CertificateUse::Trusted)?);
        for (number, certificate) in (1..).zip(&listed) {
            roots.add(certificate.clone()).map_err(|error| {
                let problem = format!("certificate {number} of the file cannot be an authority: {error}");
                TrustError::new(problem, "remove it from the file, or copy it again from where it was made")
            })?;
        }
        Ok(TrustedAuthorities { roots: Arc::new(roots), listed })
    }

    /// The verdict on a certificate that the library has refused with `refusal`.
    fn judge_listed(
        &self,
        shown: &CertificateDer<'_>,
        purpose: ObjectIdentifier,
        now: UnixTime,
        refusal: Error,
    ) -> Result<(), Error> {
        let listed = self.listed.iter().find(|listed| *listed == shown);
        let certificate = listed.and_then(|listed| Certificate::from_der(listed).ok()).ok_or(refusal)?;
        let about = certificate.tbs_certificate();
        check_dates(about, Duration::from_secs(now.as_secs()))?;
        if is_for(about, purpose) { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
    }

    fn has_subject_and_key_of(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut shown = RootCertStore::empty();
        shown.add(certificate.clone()).is_ok() && shown.roots.iter().all(|anchor| self.roots.roots.contains(anchor))
    }

    /// What checks the certificates of clients.
    pub(super) fn for_clients(self, is_required: bool) -> Result<Arc<dyn ClientCertVerifier>, TrustError> {
        let usual = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), Arc::new(cryptography()));
        let usual = if is_required { usual } else { usual.allow_unauthenticated() };
        let usual = usual.build().map_err(|_| internal("the check of clients' certificates"))?;
        Ok(Arc::new(ClientJudge { authorities: self, usual }))
    }

    /// What checks the certificates of servers.
    pub(super) fn for_servers(self, kind: ServerKind) -> Result<Arc<dyn ServerCertVerifier>, TrustError> {
        let usual = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), Arc::new(cryptography()));
        let usual = usual.build().map_err(|_| internal("TLS"))?;
        Ok(if kind == ServerKind::Public { usual } else { Arc::new(ServerJudge { authorities: self, usual, kind }) })
    }
}

/// To whom a client connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerKind {
    Node,
    /// A Redis or Valkey server whose authorities the operator has named. Redis compares no names, so the certificates
    /// of its users often have none.
    Followed,
    /// One that the authorities of the system have signed. They sign for everybody, so no exception holds.
    Public,
}

/// The methods of a judge that check the signature of a handshake, all as its field `usual` does.
macro_rules! usual_signatures {
    () => {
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
    };
}

#[derive(Debug)]
struct ClientJudge {
    authorities: TrustedAuthorities,
    usual: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for ClientJudge {
    fn client_auth_mandatory(&self) -> bool {
        self.usual.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.usual.verify_client_cert(shown, intermediates, now).or_else(|refusal| {
            self.authorities.judge_listed(shown, CLIENT_AUTH, now, refusal).map(|()| ClientCertVerified::assertion())
        })
    }

    usual_signatures!();
}

#[derive(Debug)]
struct ServerJudge {
    authorities: TrustedAuthorities,
    usual: Arc<WebPkiServerVerifier>,
    kind: ServerKind,
}

/// Whether a certificate was refused only because it has no names. They are compared last.
fn lacks_only_names(refusal: &Error) -> bool {
    use CertificateError::NotValidForNameContext;
    matches!(refusal, Error::InvalidCertificate(NotValidForNameContext { presented, .. }) if presented.is_empty())
}

impl ServerCertVerifier for ServerJudge {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        match self.usual.verify_server_cert(shown, intermediates, name, ocsp, now) {
            Err(refusal) if self.kind == ServerKind::Node => {
                self.authorities.judge_listed(shown, SERVER_AUTH, now, refusal)?;
                let named = verify_server_name(&ParsedCertificate::try_from(shown)?, name);
                named.or_else(|refusal| if lacks_only_names(&refusal) { Ok(()) } else { Err(refusal) })?;
            }
            verdict @ Err(Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => return verdict,
            Err(refusal) if lacks_only_names(&refusal) || self.authorities.has_subject_and_key_of(shown) => {}
            verdict => return verdict,
        }
        Ok(ServerCertVerified::assertion())
    }

    usual_signatures!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// As `openssl req -x509` makes it.
    fn self_signed(key: &KeyPair, names: &[&str], change: impl Fn(&mut CertificateParams)) -> rcgen::Certificate {
        let mut about = CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
        about.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut about);
        about.self_signed(key).unwrap()
    }

    /// Whether `shown` is accepted from a client, and from the node `localhost`.
    fn accepted(listed: &rcgen::Certificate, shown: &rcgen::Certificate) -> [bool; 2] {
        let read = || TrustedAuthorities::read(listed.pem().as_bytes()).unwrap();
        let (clients, servers) = (read().for_clients(true).unwrap(), read().for_servers(ServerKind::Node).unwrap());
        let (name, now) = ("localhost".try_into().unwrap(), UnixTime::now());
        [
            clients.verify_client_cert(shown.der(), &[], now).is_ok(),
            servers.verify_server_cert(shown.der(), &[], &name, &[], now).is_ok(),
        ]
    }

    #[test]
    fn a_certificate_of_the_file_is_accepted_within_its_dates_purposes_and_names() {
        let key = KeyPair::generate().unwrap();
        let only_for = |purpose: ExtendedKeyUsagePurpose| {
            self_signed(&key, &[], |about| about.extended_key_usages = vec![purpose.clone()])
        };
        for (certificate, expected) in [
            (self_signed(&key, &[], |_| ()), [true, true]),
            (self_signed(&key, &["localhost"], |_| ()), [true, true]),
            (self_signed(&key, &[], |about| about.is_ca = IsCa::NoCa), [true, true]),
            (self_signed(&key, &["other.example"], |_| ()), [true, false]),
            (only_for(ExtendedKeyUsagePurpose::ClientAuth), [true, false]),
            (only_for(ExtendedKeyUsagePurpose::ServerAuth), [false, true]),
            (self_signed(&key, &[], |about| about.not_after = date_time_ymd(2000, 1, 1)), [false, false]),
            (self_signed(&key, &[], |about| about.not_before = date_time_ymd(4000, 1, 1)), [false, false]),
        ] {
            assert_eq!(accepted(&certificate, &certificate), expected, "{}", certificate.pem());
        }
    }

    #[test]
    fn a_certificate_that_only_resembles_one_of_the_file_is_refused() {
        let [key, other] = [0; 2].map(|_| KeyPair::generate().unwrap());
        let listed = self_signed(&key, &[], |_| ());
        assert_eq!(accepted(&listed, &self_signed(&other, &[], |_| ())), [false, false]);
        assert_eq!(accepted(&listed, &self_signed(&key, &["localhost"], |_| ())), [false, false]);
    }
}
