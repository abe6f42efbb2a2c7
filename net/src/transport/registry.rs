//! The transports that a node can choose from, by name.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use super::{Tcp, TransportFactory};

/// Most bytes in the name of a transport.
pub const MAX_NAME: usize = 32;

/// Transports by name. The default has those that are built in.
#[derive(Clone)]
pub struct TransportRegistry {
    factories: BTreeMap<&'static str, Arc<dyn TransportFactory>>,
}

// A node's configuration has these two traits, and holds a registry. Factories are only shared, as between threads.
impl UnwindSafe for TransportRegistry {}
impl RefUnwindSafe for TransportRegistry {}

impl Default for TransportRegistry {
    fn default() -> TransportRegistry {
        let mut registry = TransportRegistry { factories: BTreeMap::new() };
        registry.register(Tcp::default());
        #[cfg(feature = "quic")]
        for quic in [super::Quic::default(), super::Quic::cubic()] {
            registry.register(quic);
        }
        registry
    }
}

impl TransportRegistry {
    /// Adds a transport, in place of one with the same name.
    pub fn register(&mut self, factory: impl TransportFactory) {
        self.factories.insert(factory.name(), Arc::new(factory));
    }

    /// The transport with this name.
    pub fn get(&self, name: &str) -> Option<&dyn TransportFactory> {
        self.factories.get(name).map(|factory| &**factory)
    }

    /// All names, sorted.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.factories.keys().copied()
    }
}

impl fmt::Debug for TransportRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}
