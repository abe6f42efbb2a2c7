//! Reads a node's secret and certificate, and reads them again when the files change.
//!
//! ```text
//!   secret_file ─┬─▶ links, gossip           a thread looks at the files each second, never a core;
//!                └─▶ certificate ─┐          what does not fit changes nothing and is logged
//!   tls_cert, tls_key ────────────┼─▶ clients
//!   tls_client_ca ────────────────┘
//! ```
//!
//! Connections keep the keys that they began with; the cores check the certificates of their clients again. Nothing
//! here is ever logged but names of files.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use gridkv_net::seal::Seal;
use gridkv_net::text;
use gridkv_net::trust::certificate::{self, ClientTrust, VALID_FOR};
use gridkv_net::trust::client::TrustedServers;
use gridkv_net::trust::{ClusterSecret, MAX_SECRET_FILE, TlsKeySet, TlsKeys, TrustError, exposure, identity};

use crate::clients::ConnectionKeys;
use crate::config::{Config, TlsMode};
use crate::cores::inbox::CoreMessage;
use crate::cores::topology::Topology;
use crate::{ConfigError, Error};

/// How often the files are read.
const LOOK: Duration = Duration::from_secs(1);
/// A certificate that the node makes is replaced long before it ends.
const RENEW: Duration = VALID_FOR.checked_div(3).expect("3 is not 0");
/// Longest certificate or key file.
const MAX_PEM: u64 = 1 << 20;

/// What the files contain, as bytes: to notice a change.
#[derive(PartialEq, Eq)]
struct KeyFiles {
    secret: Option<Vec<u8>>,
    /// The certificate and its key.
    certificate: Option<(Vec<u8>, Vec<u8>)>,
    /// The authorities of clients.
    authorities: Option<Vec<u8>>,
}

/// The keys of a node, and where they came from.
pub(crate) struct NodeKeys {
    config: Arc<Config>,
    /// Names and addresses for the certificate.
    names: Vec<String>,
    files: KeyFiles,
    /// What was read last and did not fit, so that it is logged once.
    refused: Option<KeyFiles>,
    /// Whether a file could not be read last time.
    is_unreadable: bool,
    shared: ConnectionKeys,
    /// When the certificate was made, if the node made it.
    made: Instant,
}

/// Reads a file of at most `most` bytes.
fn read(setting: &'static str, path: &Path, most: u64) -> Result<Vec<u8>, ConfigError> {
    text::read_bytes(path, most).map_err(|error| wrong(setting, path, error.into()))
}

/// Refuses a secret that every user of the machine could replace, and warns of each file that every user can read.
fn check_modes(config: &Config) -> Result<(), ConfigError> {
    if let Some(path) = config.secret_file.as_deref().filter(|path| exposure::is_changeable(path)) {
        let problem = format!("every user of this machine can change {}", path.display());
        return Err(ConfigError::new("secret_file", problem).with_hint(format!("run `chmod 600 {}`", path.display())));
    }
    let files = [&config.secret_file, &config.tls_key].into_iter().flatten();
    files.filter_map(|path| exposure::warning(path)).for_each(|warning| tracing::warn!("{warning}"));
    Ok(())
}

fn wrong(setting: &'static str, path: &Path, error: TrustError) -> ConfigError {
    ConfigError::new(setting, format!("{}: {}", path.display(), error.problem)).with_hint(error.hint)
}

/// The cluster's secret, for a use before the node has its keys.
pub(super) fn read_secret(config: &Config) -> Result<Option<ClusterSecret>, ConfigError> {
    KeyFiles::read(config)?.secret(config)
}

impl KeyFiles {
    fn read(config: &Config) -> Result<KeyFiles, ConfigError> {
        let secret =
            config.secret_file.as_deref().map(|path| read("secret_file", path, MAX_SECRET_FILE)).transpose()?;
        let certificate = match (&config.tls_cert, &config.tls_key) {
            (Some(cert), Some(key)) => Some((read("tls_cert", cert, MAX_PEM)?, read("tls_key", key, MAX_PEM)?)),
            _ => None,
        };
        let authorities =
            config.tls_client_ca.as_deref().map(|path| read("tls_client_ca", path, MAX_PEM)).transpose()?;
        Ok(KeyFiles { secret, certificate, authorities })
    }

    fn secret(&self, config: &Config) -> Result<Option<ClusterSecret>, ConfigError> {
        let (Some(bytes), Some(path)) = (&self.secret, &config.secret_file) else { return Ok(None) };
        let secret = ClusterSecret::from_file(bytes);
        secret.map(Some).map_err(|error| wrong("secret_file", path, error))
    }

    fn warn_of_unread_words(&self) {
        if let Some(warning) = self.secret.as_deref().and_then(ClusterSecret::warning) {
            tracing::warn!("secret_file: {warning}");
        }
    }

    /// Whose certificates clients may show, if any.
    fn client_trust(&self, config: &Config) -> Result<Option<ClientTrust>, ConfigError> {
        let is_required = match config.client_certificates() {
            TlsMode::Off => return Ok(None),
            mode => mode == TlsMode::Required,
        };
        let authorities = match (self.authorities.as_ref().zip(config.tls_client_ca.as_ref()), self.secret(config)?) {
            (Some((pem, path)), _) => {
                TrustedServers::new(pem).map_err(|error| wrong("tls_client_ca", path, error))?;
                pem.clone()
            }
            (None, Some(secret)) => {
                let made = certificate::authorities(&secret);
                made.map_err(|error| ConfigError::new("tls_clients", error.problem).with_hint(error.hint))?.into_bytes()
            }
            (None, None) => return Ok(None),
        };
        Ok(Some(ClientTrust { authorities, is_required }))
    }

    /// The certificate for clients, if they may use TLS.
    fn for_clients(&self, config: &Config, names: &[String]) -> Result<Option<TlsKeySet>, ConfigError> {
        if config.tls_mode() == TlsMode::Off {
            return Ok(None);
        }
        let clients = self.client_trust(config)?;
        if let (Some((certificate, key)), Some(path), Some(key_path)) =
            (&self.certificate, &config.tls_cert, &config.tls_key)
        {
            identity::check_certificate(certificate).map_err(|error| wrong("tls_cert", path, error))?;
            identity::check_key(key).map_err(|error| wrong("tls_key", key_path, error))?;
            let keys = certificate::from_files(certificate, key, clients.as_ref());
            return keys.map(Some).map_err(|error| {
                let problem = format!("{} with {}: {}", path.display(), key_path.display(), error.problem);
                ConfigError::new("tls_cert", problem).with_hint(error.hint)
            });
        }
        let Some(secret) = self.secret(config)? else { return Ok(None) };
        let made = certificate::made_from(&secret, names, clients.as_ref(), SystemTime::now());
        made.map(Some).map_err(|error| ConfigError::new("tls_names", error.problem).with_hint(error.hint))
    }
}

/// The names and addresses by which clients may know this node.
fn names(config: &Config, listen: Option<SocketAddr>) -> Vec<String> {
    let advertised = config.cluster.as_ref().and_then(|cluster| cluster.advertise);
    let addresses =
        [listen, config.http, config.advertise_client, advertised, config.sentinel_listen, config.advertise_sentinel]
            .into_iter()
            .flatten();
    let own = addresses.map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_name =
        |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
    let fixed = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let all = fixed.into_iter().chain(own).chain(Some(host).filter(is_name)).chain(config.tls_names.iter().cloned());
    let once: BTreeSet<String> = all.chain(config.hostname().filter(is_name)).collect();
    once.into_iter().collect()
}

impl NodeKeys {
    /// Reads the files of a node whose clients connect to `listen`.
    ///
    /// # Errors
    /// The setting whose file is wrong.
    pub(crate) fn open(config: &Arc<Config>, listen: Option<SocketAddr>) -> Result<NodeKeys, Error> {
        check_modes(config)?;
        let (files, names) = (KeyFiles::read(config)?, names(config, listen));
        let secret = files.secret(config)?;
        files.warn_of_unread_words();
        let links = secret.map(|secret| secret.link_keys()).transpose();
        let links = links.map_err(|error| ConfigError::new("secret_file", error.problem).with_hint(error.hint))?;
        let shared = |keys: Option<TlsKeySet>| keys.map(|keys| Arc::new(TlsKeys::new(keys)));
        let shared = ConnectionKeys {
            links: shared(links),
            peers: config.peers,
            clients: shared(files.for_clients(config, &names)?),
            tls: config.tls_mode(),
        };
        let keys = NodeKeys {
            config: config.clone(),
            names,
            files,
            refused: None,
            is_unreadable: false,
            shared,
            made: Instant::now(),
        };
        // A node that could not start would be worse: not all clients look at the dates.
        if let Err(error) = keys.check_dates(&keys.files) {
            let hint = error.hint.as_deref().unwrap_or_default();
            tracing::error!(%error, hint, "clients cannot use TLS");
        }
        Ok(keys)
    }

    /// Whether clients refuse the operator's certificate because of its dates.
    fn check_dates(&self, files: &KeyFiles) -> Result<(), ConfigError> {
        let certificate = files.certificate.as_ref().zip(self.config.tls_cert.as_ref());
        let problem = certificate.and_then(|((certificate, _), path)| {
            Some(format!("{}: {}", path.display(), certificate::out_of_date(certificate, SystemTime::now())?))
        });
        match problem {
            None => Ok(()),
            Some(problem) => Err(ConfigError::new("tls_cert", problem)
                .with_hint("replace the file, or correct this machine's clock: clients refuse the certificate")),
        }
    }

    /// The keys for connections, shared by all cores.
    pub(crate) fn shared(&self) -> ConnectionKeys {
        self.shared.clone()
    }

    /// The secret of the cluster, if it has one.
    pub(crate) fn secret(&self) -> Option<ClusterSecret> {
        self.files.secret(&self.config).ok().flatten()
    }

    /// What seals this node's gossip, if it has a secret.
    pub(crate) fn seal(&self) -> Result<Option<Seal>, Error> {
        let secret = self.files.secret(&self.config)?;
        let seal = secret.map(|secret| Seal::new(&secret)).transpose();
        Ok(seal.map_err(|error| ConfigError::new("secret_file", error.problem).with_hint(error.hint))?)
    }

    /// Whether there is a file to look at.
    pub(crate) fn has_files(&self) -> bool {
        self.shared.links.is_some() || self.shared.clients.is_some()
    }

    /// Looks at the files until the node has ended.
    pub(crate) fn watch(keys: &Mutex<NodeKeys>, topology: &Topology, ended: &flume::Receiver<()>) {
        while let Err(flume::RecvTimeoutError::Timeout) = ended.recv_timeout(LOOK) {
            keys.lock().unwrap_or_else(PoisonError::into_inner).follow_files(topology);
        }
    }

    /// Looks at the files now, and logs again what is wrong with them. Returns whether their keys are in use.
    pub(crate) fn reload(&mut self, topology: &Topology) -> bool {
        (self.refused, self.is_unreadable) = (None, false);
        self.follow_files(topology)
    }

    fn follow_files(&mut self, topology: &Topology) -> bool {
        self.look(topology);
        let are_unusable = self.is_unreadable || self.refused.is_some();
        topology.lifecycle.set_keys_unusable(are_unusable);
        !are_unusable
    }

    fn look(&mut self, topology: &Topology) {
        let is_due = self.files.certificate.is_none() && self.made.elapsed() >= RENEW;
        let read = KeyFiles::read(&self.config);
        // A file that is just being replaced is there the next time.
        if let (Err(error), false) = (&read, std::mem::replace(&mut self.is_unreadable, read.is_err())) {
            tracing::warn!(%error, "the present keys stay in use, but this node could not start again");
        }
        let Ok(files) = read else { return };
        if files == self.files {
            self.refused = None;
        }
        if files == self.files && !is_due || self.refused.as_ref() == Some(&files) {
            return;
        }
        match self.take(&files, topology) {
            Ok(()) => {
                tracing::info!("new connections use the keys of the changed files");
                (self.files, self.refused, self.made) = (files, None, Instant::now());
            }
            Err(error) => {
                let hint = error.hint.as_deref().unwrap_or_default();
                tracing::error!(%error, hint, "the changed files cannot be used: the present keys stay in use");
                self.refused = Some(files);
            }
        }
    }

    /// Uses the keys of `files`, or changes nothing.
    fn take(&self, files: &KeyFiles, topology: &Topology) -> Result<(), ConfigError> {
        // A certificate that has expired since it was read does not keep the secret from changing.
        if files.certificate != self.files.certificate {
            self.check_dates(files)?;
        }
        let secret = files.secret(&self.config)?;
        files.warn_of_unread_words();
        let clients = files.for_clients(&self.config, &self.names)?;
        let links = secret.as_ref().map(ClusterSecret::link_keys).transpose();
        let links = links.map_err(|error| ConfigError::new("secret_file", error.problem).with_hint(error.hint))?;
        if let (Some(shared), Some(keys)) = (&self.shared.clients, clients) {
            shared.replace(keys);
        }
        if let (Some(shared), Some(keys)) = (&self.shared.links, links) {
            shared.replace(keys);
        }
        if let Some(secret) = secret.filter(|_| files.secret != self.files.secret) {
            if self.files.secret(&self.config)?.is_some_and(|before| !before.understands(&secret)) {
                tracing::warn!(
                    "the new secret file is not the next step of the one before: new links work only with nodes that \
                     have the same file, and TLS clients need its ca.crt; `admin status` says whether all nodes have it"
                );
            }
            let replace = CoreMessage::Run(Box::new(move |core| {
                core.state.borrow().settings.facts.secret.store(Some(Arc::new(secret.clone())));
                if let Some(control) = &mut *core.control.borrow_mut() {
                    control.replace_secret(&secret);
                }
            }));
            // This thread may wait for room, and a core that has ended needs no secret.
            if topology.inboxes[0].send_blocking(replace, None) {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::scratch::Scratch;

    fn open(config: Config) -> Result<NodeKeys, Error> {
        NodeKeys::open(&Arc::new(config), Some(SocketAddr::from(([10, 0, 0, 1], 7379))))
    }

    #[test]
    fn a_secret_gives_all_keys_and_a_file_that_others_can_change_none() {
        let folder = Scratch::new("secret");
        let text = ClusterSecret::random().unwrap().to_file();
        let secret = |name: &str, text: &str, mode| {
            let path = folder.file(name, &[text.as_bytes()]);
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("its mode");
            open(Config { secret_file: Some(path), ..Config::default() })
        };
        let keys = secret("good", &text, 0o600).unwrap();
        assert!(keys.shared.links.is_some() && keys.shared.clients.is_some() && keys.seal().unwrap().is_some());
        assert_eq!(keys.shared.tls, TlsMode::Optional);
        assert!(keys.names.iter().any(|name| name == "10.0.0.1"), "{:?}", keys.names);
        assert!(secret("readable", &text, 0o644).is_ok(), "Kubernetes mounts secrets so");
        for (name, text, mode) in [("open", text.as_str(), 0o666), ("password", "open sesame", 0o600)] {
            let error = secret(name, text, mode).map(|_| ()).unwrap_err();
            assert!(error.to_string().contains(name) && error.hint().is_some(), "{error:?}");
            assert!(!format!("{error:?}").contains("sesame"));
        }
        let missing = Config { secret_file: Some(folder.join("nothing")), ..Config::default() };
        assert!(open(missing).is_err());
        let keys = open(Config::default()).unwrap();
        assert!(!keys.has_files() && keys.seal().unwrap().is_none());
    }
}
