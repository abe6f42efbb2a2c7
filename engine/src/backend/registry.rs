//! The names of backends, and how each is made.

use super::{Backend, BackendConfig, BackendError, InMemory};

/// Makes a backend; called once on each core.
pub type MakeBackend = fn(&BackendConfig) -> Result<Box<dyn Backend>, BackendError>;

/// Backends by name.
#[derive(Clone, Debug)]
pub struct Registry {
    known: Vec<(String, MakeBackend)>,
}

/// Name of the default backend.
pub const DEFAULT_BACKEND: &str = "memory-sharded";

/// Name of the backend in memory that is kept on disk.
pub const FILE_BACKEND: &str = "file";

/// Name of the backend on disk that keeps only a part of the values in memory.
pub const TIERED_BACKEND: &str = "tiered";

/// Name of the same backend with files that do not outlast the node.
pub const SCRATCH_BACKEND: &str = "lsm-memory";

/// All names of backends that keep only a part of the values in memory.
pub const TIERED_NAMES: [&str; 3] = [TIERED_BACKEND, "lsm", SCRATCH_BACKEND];

impl Default for Registry {
    fn default() -> Registry {
        let mut registry = Registry { known: Vec::new() };
        registry.register(DEFAULT_BACKEND, |config| Ok(Box::new(InMemory::sharded(config))));
        registry.register("memory", |config| Ok(Box::new(InMemory::sharded(config))));
        registry.register("memory-single", |config| Ok(Box::new(InMemory::single(config))));
        registry.register(FILE_BACKEND, |config| Ok(Box::new(InMemory::journaled(config))));
        for name in TIERED_NAMES {
            registry.register(name, |config| Ok(Box::new(InMemory::tiered(config))));
        }
        registry
    }
}

impl Registry {
    /// Adds a backend, replacing one of the same name.
    pub fn register(&mut self, name: &str, make: MakeBackend) {
        self.known.retain(|(known, _)| known != name);
        self.known.push((name.to_owned(), make));
    }

    /// The names, in order of registration.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.known.iter().map(|(name, _)| name.as_str())
    }

    /// Makes the backend of that name.
    ///
    /// # Errors
    /// When the name is unknown (the error lists those that are), or the backend cannot start.
    pub fn make(&self, name: &str, config: &BackendConfig) -> Result<Box<dyn Backend>, BackendError> {
        match self.known.iter().find(|(known, _)| known == name) {
            Some((_, make)) => make(config),
            None => {
                let names: Vec<_> = self.names().collect();
                Err(BackendError(format!("'{name}' is unknown; there are {}", names.join(", "))))
            }
        }
    }
}
