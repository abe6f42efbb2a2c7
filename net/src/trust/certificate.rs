//! What clients see: a certificate that each node makes for itself from the cluster's secret, or the operator's own.
//! And what clients show, if they log in with a certificate ([`ClientTrust`]).
//!
//! ```text
//!   secret ──▶ key of the authority ──▶ ca.crt, the same on every node and at every start: clients trust it
//!                      │ signs
//!                      ▼
//!              ├─▶ certificate of this node, for its names and addresses; a new key and 90 days each time
//!              └─▶ certificates of clients, for their users
//! ```
//!
//! All keys are of the curve P-256: .NET, netty and browsers know it; they refuse Ed25519 in certificates.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use p256::ecdsa::signature::Signer;
use p256::ecdsa::{DerSignature, SigningKey as P256Key};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair as LeafKey,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm, SigningKey,
    date_time_ymd,
};
use rustls::crypto::ring as provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::authorities::{SERVER_AUTH, TrustedAuthorities, check_dates, is_for};
use super::{ClusterSecret, SecretStage, TlsKeySet, TrustError, cryptography, identity, internal};

/// How long a certificate of a node is valid. The node makes another one long before.
pub const VALID_FOR: Duration = Duration::from_secs(90 * 24 * 3600);
/// A client whose clock is behind by less than this accepts a new certificate.
const BACKDATED: Duration = Duration::from_secs(24 * 3600);
/// How long a certificate of a client is valid. Whoever is to be shut out before loses the user, not the certificate.
const CLIENT_VALID_FOR: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Most names in a certificate.
pub const MAX_NAMES: usize = 100;

/// The part of a subject that names a user.
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The key of the authority. It signs without random numbers, so its certificate is the same everywhere.
struct Authority {
    key: P256Key,
    public: Vec<u8>,
}

impl PublicKeyData for Authority {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Authority {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: DerSignature = self.key.sign(message);
        Ok(signature.as_bytes().to_vec())
    }
}

impl Authority {
    fn all(secret: &ClusterSecret) -> Vec<Authority> {
        let key = |root: &super::KeyRoot| {
            // Of 2^32 numbers one is no key.
            let keys = (0..u8::MAX).filter_map(|at| P256Key::from_slice(&root.key::<32>(&[at])).ok());
            let key = keys.into_iter().next().expect("255 numbers in a row that are no keys do not occur");
            Authority { public: key.verifying_key().to_sec1_point(false).as_bytes().to_vec(), key }
        };
        secret.roots("ca").iter().map(key).collect()
    }

    fn about(&self) -> CertificateParams {
        let mut about = CertificateParams::default();
        about.distinguished_name.push(DnType::CommonName, "GridKV cluster");
        let digest = ring::digest::digest(&ring::digest::SHA256, &self.public);
        about.serial_number = Some(SerialNumber::from_slice(&digest.as_ref()[..8]));
        about.not_before = date_time_ymd(2025, 1, 1);
        // The secret decides who is trusted, not a date.
        about.not_after = date_time_ymd(2125, 1, 1);
        about.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        about.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        about
    }

    /// Makes a new key, and signs a certificate for it that has the names in `about`.
    fn issue(
        self,
        mut about: CertificateParams,
        purpose: ExtendedKeyUsagePurpose,
        now: SystemTime,
        valid_for: Duration,
    ) -> Result<(rcgen::Certificate, LeafKey), TrustError> {
        about.not_before = (now - BACKDATED).into();
        about.not_after = (now + valid_for).into();
        about.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        about.extended_key_usages = vec![purpose];
        about.use_authority_key_identifier_extension = true;
        let key = LeafKey::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|_| internal("a key"))?;
        let made = about.signed_by(&key, &Issuer::new(self.about(), self)).map_err(|_| internal("a certificate"))?;
        Ok((made, key))
    }
}

/// The certificates that clients must trust, as PEM: one for each line of the secret.
///
/// # Errors
/// None is known: all inputs are our own.
pub fn authorities(secret: &ClusterSecret) -> Result<String, TrustError> {
    let made = |authority: &Authority| authority.about().self_signed(authority).map(|made| made.pem());
    let made: Result<Vec<String>, _> = Authority::all(secret).iter().map(made).collect();
    made.map(|texts| texts.concat()).map_err(|_| internal("the certificate of the cluster"))
}

/// A certificate and its private key, as PEM.
pub struct ClientCertificate {
    /// The certificate.
    pub certificate: String,
    /// The key, which is secret.
    pub key: String,
}

/// A certificate with which a client logs in as `user`. Nodes accept it as long as they have the newest line of
/// `secret`.
///
/// # Errors
/// The system has no random numbers for a key.
pub fn for_client(secret: &ClusterSecret, user: &str, now: SystemTime) -> Result<ClientCertificate, TrustError> {
    let mut about = CertificateParams::default();
    about.distinguished_name.push(DnType::CommonName, user);
    let authority = Authority::all(secret).swap_remove(usize::from(secret.stage() == SecretStage::NextAdded));
    let (made, key) = authority.issue(about, ExtendedKeyUsagePurpose::ClientAuth, now, CLIENT_VALID_FOR)?;
    Ok(ClientCertificate { certificate: made.pem(), key: key.serialize_pem() })
}

/// The names of users in a client's certificate: its URIs, then its common name.
pub fn user_names(certificate: &[u8]) -> Vec<String> {
    let Ok(certificate) = Certificate::from_der(certificate) else { return Vec::new() };
    let (about, mut names) = (certificate.tbs_certificate(), Vec::new());
    if let Ok(Some((_, SubjectAltName(others)))) = about.get_extension::<SubjectAltName>() {
        names.extend(others.iter().filter_map(|name| match name {
            GeneralName::UniformResourceIdentifier(uri) => Some(uri.as_str().to_owned()),
            _ => None,
        }));
    }
    let mut common = about.subject().iter().filter(|part| part.oid == COMMON_NAME).map(|part| part.value.value());
    // Of several common names nobody knows which one counts.
    if let (Some(name), None) = (common.next(), common.next()) {
        names.extend(std::str::from_utf8(name).ok().map(str::to_owned));
    }
    names
}

/// Whose certificates clients may show.
pub struct ClientTrust {
    /// The authorities that sign them, as PEM.
    pub authorities: Vec<u8>,
    /// Whether clients must show one.
    pub is_required: bool,
}

/// A new certificate of this node for `names`: host names and addresses. Valid from `now`.
///
/// # Errors
/// A name that cannot be in a certificate.
pub fn made_from(
    secret: &ClusterSecret,
    names: &[String],
    clients: Option<&ClientTrust>,
    now: SystemTime,
) -> Result<TlsKeySet, TrustError> {
    let wrong = |_| {
        TrustError::new(
            format!("{} cannot all be in a certificate", names.join(", ")),
            "use host names without spaces, and addresses",
        )
    };
    let mut about = CertificateParams::new(names).map_err(wrong)?;
    about.distinguished_name.push(DnType::CommonName, "GridKV node");
    let authority = Authority::all(secret).swap_remove(0);
    let (made, key) = authority.issue(about, ExtendedKeyUsagePurpose::ServerAuth, now, VALID_FOR)?;
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(|_| internal("a key"))?;
    let shown = CertifiedKey::from_der(vec![made.der().clone()], key, &cryptography());
    keys(shown.map_err(|_| internal("a key"))?, clients)
}

/// Why clients refuse the server's certificate in a PEM file today, if it has expired or is not valid yet.
pub fn out_of_date(certificate: &[u8], now: SystemTime) -> Option<&'static str> {
    let der = identity::leaf(certificate)?;
    let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    match check_dates(Certificate::from_der(&der).ok()?.tbs_certificate(), now).err()? {
        CertificateError::Expired => Some("the certificate has expired"),
        _ => Some("the certificate is not valid yet"),
    }
}

/// The operator's own certificate, from the texts of two PEM files.
///
/// # Errors
/// The texts contain no certificate or no key, or these two do not belong together.
pub fn from_files(certificate: &[u8], key: &[u8], clients: Option<&ClientTrust>) -> Result<TlsKeySet, TrustError> {
    let shown = identity::from_files(certificate, key)?;
    if Certificate::from_der(&shown.cert[0]).is_ok_and(|own| !is_for(own.tbs_certificate(), SERVER_AUTH)) {
        let hint = "give a certificate for servers; a node with `secret_file` needs none, it makes its own";
        return Err(TrustError::new("the certificate is not for a server, so clients would refuse it", hint));
    }
    keys(shown, clients)
}

fn keys(shown: CertifiedKey, clients: Option<&ClientTrust>) -> Result<TlsKeySet, TrustError> {
    let judge =
        |clients: &ClientTrust| TrustedAuthorities::read(&clients.authorities)?.for_clients(clients.is_required);
    let judge = clients.map(judge).transpose()?;
    let mut server = ServerConfig::builder_with_provider(Arc::new(cryptography()))
        .with_safe_default_protocol_versions()
        .map_err(|_| internal("TLS"))?
        .with_client_cert_verifier(judge.clone().unwrap_or_else(WebPkiClientVerifier::no_client_auth))
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(shown)));
    // Clients that come again are spared half of the handshake. The tickets need no memory here.
    server.ticketer = provider::Ticketer::new().map_err(|_| internal("a key for tickets"))?;
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 1;
    server.ignore_client_order = true;
    // For `ring::records`.
    server.enable_secret_extraction = true;
    Ok(TlsKeySet { server: Some(Arc::new(server)), client: None, members: None, judge })
}

#[cfg(test)]
mod tests {
    use rustls::Error as TlsLibraryError;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::trust::client::TrustedServers;

    fn names() -> Vec<String> {
        ["localhost", "127.0.0.1", "::1", "node-1.example"].map(str::to_owned).to_vec()
    }

    #[test]
    fn the_certificate_of_a_cluster_is_always_the_same() {
        let secret = ClusterSecret::random().unwrap();
        let first = authorities(&secret).unwrap();
        assert_eq!(first, authorities(&secret).unwrap());
        assert_ne!(first, authorities(&ClusterSecret::random().unwrap()).unwrap());
        let both = secret.next().unwrap();
        assert!(authorities(&both).unwrap().starts_with(&first), "clients trust the old and the new one");
    }

    #[test]
    fn a_node_shows_a_certificate_that_clients_verify_by_name_and_address() {
        let secret = ClusterSecret::random().unwrap();
        let keys = made_from(&secret, &names(), None, SystemTime::now()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        let trusted = authorities(&secret).unwrap();
        roots.add(CertificateDer::from_pem_slice(trusted.as_bytes()).unwrap()).unwrap();
        let client = rustls::ClientConfig::builder_with_provider(Arc::new(cryptography()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let client = Arc::new(client);
        for name in names() {
            assert_eq!(meet(&client, &keys, &name), Ok(()), "{name}");
        }
        assert!(matches!(meet(&client, &keys, "node-2.example"), Err(TlsLibraryError::InvalidCertificate(_))));
        // One of a year ago, and one of next year.
        let now = SystemTime::now();
        for then in [now - 4 * VALID_FOR, now + 4 * VALID_FOR] {
            let keys = made_from(&secret, &names(), None, then).unwrap();
            assert!(matches!(meet(&client, &keys, "localhost"), Err(TlsLibraryError::InvalidCertificate(_))));
        }
    }

    /// A whole handshake. Returns the first error of either side.
    fn meet(client: &Arc<rustls::ClientConfig>, server: &TlsKeySet, name: &str) -> Result<(), TlsLibraryError> {
        let name = rustls::pki_types::ServerName::try_from(name.to_owned()).unwrap();
        let mut here = rustls::ClientConnection::new(client.clone(), name).unwrap();
        let mut there = rustls::ServerConnection::new(server.server.clone().unwrap()).unwrap();
        while here.is_handshaking() || there.is_handshaking() {
            let mut bytes = Vec::new();
            here.write_tls(&mut bytes).unwrap();
            there.read_tls(&mut &bytes[..]).unwrap();
            there.process_new_packets()?;
            bytes.clear();
            there.write_tls(&mut bytes).unwrap();
            here.read_tls(&mut &bytes[..]).unwrap();
            here.process_new_packets()?;
        }
        Ok(())
    }

    #[test]
    fn clients_show_a_certificate_of_their_authority_that_has_not_expired() {
        let [secret, other] = [0; 2].map(|_| ClusterSecret::random().unwrap());
        let trusted = authorities(&secret).unwrap();
        let now = SystemTime::now();
        let client = |shown: Option<(&ClusterSecret, SystemTime)>| {
            let made = shown.map(|(secret, then)| for_client(secret, "ann", then).unwrap());
            let servers = match made {
                None => TrustedServers::new(trusted.as_bytes()),
                Some(made) => TrustedServers::with_certificate(
                    trusted.as_bytes(),
                    made.certificate.as_bytes(),
                    made.key.as_bytes(),
                ),
            };
            servers.unwrap().keys().client.unwrap()
        };
        for is_required in [false, true] {
            let trust = ClientTrust { authorities: trusted.clone().into_bytes(), is_required };
            let server = made_from(&secret, &names(), Some(&trust), now).unwrap();
            let met = |shown| meet(&client(shown), &server, "localhost");
            assert_eq!(met(Some((&secret, now))), Ok(()));
            assert_eq!(met(None).is_ok(), !is_required);
            for wrong in [(&other, now), (&secret, now - 2 * CLIENT_VALID_FOR), (&secret, now + 2 * BACKDATED)] {
                assert!(matches!(met(Some(wrong)), Err(TlsLibraryError::InvalidCertificate(_))));
            }
        }
        let nobody = ClientTrust { authorities: Vec::new(), is_required: true };
        assert!(made_from(&secret, &names(), Some(&nobody), now).is_err());
    }

    #[test]
    fn a_certificate_names_users_by_its_uris_and_its_common_name() {
        let made = for_client(&ClusterSecret::random().unwrap(), "ann", SystemTime::now()).unwrap();
        let der = CertificateDer::from_pem_slice(made.certificate.as_bytes()).unwrap();
        assert_eq!(user_names(&der), ["ann"]);
        let key = LeafKey::generate().unwrap();
        let mut about = CertificateParams::new(["shop.example".to_owned()]).unwrap();
        let uri = "spiffe://example/shop";
        about.subject_alt_names.push(rcgen::SanType::URI(uri.try_into().unwrap()));
        let der = about.clone().self_signed(&key).unwrap().der().clone();
        assert_eq!(user_names(&der), [uri, "rcgen self signed cert"]);
        assert!(user_names(&der[..der.len() - 1]).is_empty() && user_names(b"").is_empty());
    }

    #[test]
    fn files_that_do_not_fit_are_refused() {
        let make = || {
            let key = LeafKey::generate().unwrap();
            let made = CertificateParams::new(names()).unwrap().self_signed(&key).unwrap();
            (made.pem(), key.serialize_pem())
        };
        let ((one, key), (_, other)) = (make(), make());
        assert!(from_files(one.as_bytes(), key.as_bytes(), None).is_ok());
        let error = |certificate: &str, key: &str| {
            from_files(certificate.as_bytes(), key.as_bytes(), None).map(|_| ()).unwrap_err().problem
        };
        assert!(error(&one, &other).contains("do not belong together"));
        assert!(error(&one[..one.len() / 2], &key).contains("line 1 is damaged"));
        assert!(error("", &key).contains("no certificate"));
        assert!(error(&one, &one).contains("no private key"));
        // The library makes certificates that are valid from 1975 to 4096.
        let year = |year: u64| SystemTime::UNIX_EPOCH + Duration::from_secs((year - 1970) * 365 * 24 * 3600);
        let problem = |then| out_of_date(one.as_bytes(), then);
        assert_eq!(problem(SystemTime::now()), None);
        assert!(problem(year(1971)).is_some_and(|problem| problem.contains("not valid yet")));
        assert!(problem(year(4200)).is_some_and(|problem| problem.contains("expired")));
    }

    #[test]
    fn a_certificate_of_a_client_is_refused_for_a_node() {
        let made = for_client(&ClusterSecret::random().unwrap(), "ann", SystemTime::now()).unwrap();
        let error = from_files(made.certificate.as_bytes(), made.key.as_bytes(), None).map(drop).unwrap_err();
        assert!(error.problem.contains("not for a server"), "{}", error.problem);
    }
}
