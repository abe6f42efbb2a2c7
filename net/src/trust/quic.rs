//! The keys of links in the form that QUIC takes. They allow no resumption, and so no early data.

use std::io;
use std::sync::Arc;

use quinn_proto::crypto::Session;
use quinn_proto::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::AlertDescription::{BadCertificate, CertificateRequired, DecryptError, UnknownCA};
use rustls::pki_types::CertificateDer;

use super::TlsKeys;

fn not_for_links() -> io::Error {
    io::Error::other("these keys are not those of a cluster's secret")
}

impl TlsKeys {
    pub(crate) fn quic_server(&self) -> io::Result<Arc<QuicServerConfig>> {
        self.server().and_then(|keys| keys.try_into().ok()).map(Arc::new).ok_or_else(not_for_links)
    }

    pub(crate) fn quic_client(&self) -> io::Result<Arc<QuicClientConfig>> {
        self.client().and_then(|keys| keys.try_into().ok()).map(Arc::new).ok_or_else(not_for_links)
    }

    /// Whether the peer of a session has shown a key that is no longer accepted.
    pub(crate) fn has_dropped(&self, session: &dyn Session) -> bool {
        let shown = session.peer_identity().and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
        shown.is_some_and(|shown| shown.first().is_some_and(|key| !self.accepts(key)))
    }
}

/// Whether a handshake that ended with this code failed because of the key that one side has shown.
pub(crate) fn is_distrust(code: quinn_proto::TransportErrorCode) -> bool {
    let alerts = [UnknownCA, BadCertificate, CertificateRequired, DecryptError];
    alerts.into_iter().any(|alert| code == quinn_proto::TransportErrorCode::crypto(alert.into()))
}
